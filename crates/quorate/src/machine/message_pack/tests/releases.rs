//! One release writes a value of type `A`, and another reads it as `B`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Codec, DeserializeOwned, Flat, MessagePack, Tagged, decode, dropping, reads};

macro_rules! types {
    ($($item:item)*) => { $(#[derive(Serialize, Deserialize)] $item)* };
}

fn yes() -> bool {
    true
}

fn hundred() -> u64 {
    100
}

/// Whether `B` reads `value`, which must be the same inside of serde's buffer.
fn reads_anywhere<B: Serialize + DeserializeOwned>(value: &impl Serialize) -> bool {
    let is_read = reads::<B>(value);
    assert_eq!(reads::<Tagged<B>>(&Tagged::Only(value)), is_read);
    assert_eq!(reads::<Flat<B>>(&Flat { inner: value }), is_read);
    is_read
}

types! {
    struct Holder<T> { held: T }
    struct Limits { #[serde(default = "hundred")] max: u64 }
    struct Bare {}
    #[derive(PartialEq, Eq, PartialOrd, Ord)] enum Later { Open, Paid }
    #[derive(PartialEq, Eq, PartialOrd, Ord)] enum Lenient { Open, #[serde(other)] Unknown }
    #[derive(PartialEq, Eq, PartialOrd, Ord)] enum Aliased { Open, #[serde(alias = "Paid")] Done }
}

impl Default for Limits {
    fn default() -> Self {
        Self { max: hundred() }
    }
}

#[test]
fn default_does_not_replace_an_empty_value() {
    types! {
        struct Active { active: bool }
        struct Enabled { #[serde(default = "yes")] enabled: bool }
        struct Disabled { #[serde(default)] disabled: bool }
    }
    let value = Active { active: false };
    assert!(!reads_anywhere::<Enabled>(&value) && reads_anywhere::<Disabled>(&value));
    assert!(dropping::allowing(&["active"], || reads_anywhere::<Enabled>(&value)));
}

#[test]
fn default_is_not_taken_for_an_alias() {
    types! {
        struct Renamed { #[serde(default)] quota: Limits }
        struct WithAlias { #[serde(default, alias = "held")] quota: Limits }
        struct Outside { max: u64, held: Bare }
    }
    for max in [0, 5] {
        let value = Holder { held: Limits { max } };
        assert!(!reads_anywhere::<Renamed>(&value) && reads_anywhere::<WithAlias>(&value));
    }
    assert!(!reads_anywhere::<Holder<Limits>>(&Outside { max: 5, held: Bare {} }));
}

#[test]
fn unknown_variant_does_not_become_the_other_one() {
    types! {
        #[serde(tag = "t")] enum A { New }
        #[serde(tag = "t")] enum B { Old, #[serde(other)] Other }
        #[serde(tag = "t")] enum C { #[serde(alias = "New")] Newer }
    }
    assert!(reads::<Lenient>(&Later::Open) && !reads::<Lenient>(&Later::Paid));
    assert!(!reads::<B>(&A::New) && reads::<C>(&A::New));
    let value = Holder { held: Later::Paid };
    assert!(!reads_anywhere::<Holder<Lenient>>(&value));
    assert!(reads_anywhere::<Holder<Aliased>>(&value) && reads_anywhere::<Holder<String>>(&value));
    for number in [0, 1] {
        let keys = Holder { held: BTreeMap::from([(Later::Paid, number)]) };
        assert!(!reads_anywhere::<Holder<BTreeMap<Lenient, u8>>>(&keys));
        assert!(reads_anywhere::<Holder<BTreeMap<Aliased, u8>>>(&keys));
    }
    decode::<Lenient>(&rmp_serde::to_vec(&Later::Paid).unwrap()).unwrap();
    assert!(dropping::take_loss());
}

#[test]
fn untagged_value_keeps_its_variant() {
    types! {
        #[serde(untagged)] enum Old { Delete { key: u8 } }
        #[serde(untagged)] enum New { Set { key: u8, to: u8 }, Delete { key: u8 } }
        #[serde(untagged)] enum Shadowed { Delete { key: u8 }, Set { key: u8, to: Option<u8> } }
        #[serde(untagged)] enum Number { Float(f64), Integer(u64) }
    }
    assert!(decode::<Old>(&MessagePack::encode(&New::Set { key: 1, to: 0 }).unwrap()).is_err());
    assert!(MessagePack::encode_for_log(&Shadowed::Set { key: 1, to: None }, false).is_err());
    let number = |held: u64| reads::<Holder<Number>>(&Holder { held });
    let odd = (1 << 60) + 1;
    assert!(number(1 << 60) && !number(odd));
    assert!(MessagePack::encode_for_log(&Number::Integer(odd), false).is_err());
    // A bare number has no mark, so an earlier release may have written it.
    dropping::take_loss();
    decode::<Number>(&MessagePack::encode(&odd).unwrap()).unwrap();
    assert!(dropping::take_loss());
}

#[test]
fn release_may_begin_to_skip_a_default() {
    types! {
        struct A { held: Bare, on: bool }
        struct B {
            held: Bare,
            #[serde(default = "yes", skip_serializing_if = "Clone::clone")]
            on: bool,
        }
    }
    assert!(reads::<Tagged<B>>(&Tagged::Only(A { held: Bare {}, on: true })));
}

#[test]
fn names_tell_paths_and_kinds_apart() {
    fn is_new<T: Serialize + DeserializeOwned>(seen: &T, next: &T) -> bool {
        let names = |it| MessagePack::encode_for_log(it, false).unwrap().names;
        names(next).iter().any(|it| !names(seen).contains(it))
    }
    types! {
        #[serde(untagged)] enum Any { Number(u8), Text(String) }
        enum Tree { Leaf, Fork(Box<Self>, Box<Self>) }
    }
    let held = |held: u8| Holder { held };
    assert!(is_new(&(held(1), held(0)), &(held(0), held(1))));
    assert!(is_new(&Any::Number(1), &Any::Text("a".into())));
    assert!(!is_new(&Any::Number(1), &Any::Number(2)));
    let chain =
        |depth| (0..depth).fold(Tree::Leaf, |it, _| Tree::Fork(it.into(), Tree::Leaf.into()));
    assert!(!is_new(&chain(4), &chain(6)));
}
