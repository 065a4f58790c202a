//! One release writes a value of type `A`, and another reads it as `B`.

use std::collections::{BTreeMap, BTreeSet, HashSet};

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
        struct Both { #[serde(alias = "active")] on: bool, #[serde(default = "yes")] new: bool }
        struct Disabled { #[serde(default)] disabled: bool }
    }
    let value = Active { active: false };
    assert!(!reads_anywhere::<Enabled>(&value) && reads_anywhere::<Disabled>(&value));
    assert!(reads_anywhere::<Both>(&value));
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
        #[serde(untagged)] enum Wider { Set { key: u8, to: Option<u8> }, Delete { key: u8 } }
        #[serde(untagged)] enum Name { Text(String), Known(Later) }
    }
    assert!(!reads::<Old>(&New::Set { key: 1, to: 0 }));
    assert!(MessagePack::encode_for_log(&Shadowed::Set { key: 1, to: None }, false).is_err());
    assert!(MessagePack::encode_for_log(&Wider::Delete { key: 1 }, false).is_err());
    assert!(!reads::<Holder<Name>>(&Holder { held: Later::Paid }));
    // The stream is counted in pieces, which the enums' offsets must survive.
    let mut long: Vec<_> = (0..20_000).map(|_| Holder { held: None }).collect();
    long.push(Holder { held: Some(New::Set { key: 1, to: 0 }) });
    assert!(!reads::<Vec<Holder<Option<Old>>>>(&long));
}

#[test]
fn reordered_untagged_enum_does_not_turn_an_integer_into_a_float() {
    types! {
        #[serde(untagged)] #[derive(Debug, PartialEq)] enum Old { Integer(i64), Float(f64) }
        #[serde(untagged)] enum New { Float(f64), Integer(i64) }
    }
    for number in [0, 5, -5, i32::MIN.into(), 1 << 32, (1 << 60) + 1] {
        let value = Old::Integer(number);
        let command = MessagePack::encode_for_log(&value, false).unwrap().bytes;
        assert_eq!(MessagePack::encode(&value).unwrap(), command);
        assert_eq!(decode::<Old>(&command).unwrap(), value);
        assert_eq!(rmp_serde::from_slice::<Old>(&command).unwrap(), value);
        assert!(decode::<New>(&command).is_err());
        assert!(!reads::<Vec<New>>(&[&value]) && !reads::<Vec<New>>(&[&value; 16]));
        assert!(!reads::<Result<New, ()>>(&Ok::<_, ()>(&value)));
        assert!(!reads_anywhere::<Holder<New>>(&Holder { held: &value }));

        // The number of an earlier release is read as that release read it, with a notice.
        decode::<New>(&rmp_serde::to_vec(&value).unwrap()).unwrap();
        assert!(dropping::take_loss());
        assert!(MessagePack::encode_for_log(&New::Integer(number), false).is_err());
        dropping::take_loss();
    }
}

#[test]
fn new_type_keeps_the_value_or_fails() {
    fn reads_as<B: Serialize + DeserializeOwned>(held: impl Serialize) -> bool {
        let is_read = reads::<(B,)>(&(&held,));
        assert_eq!(reads_anywhere::<Holder<B>>(&Holder { held }), is_read);
        is_read
    }
    assert!(reads_as::<f32>(1.5_f64) && reads_as::<f64>(0.1_f32) && reads_as::<u64>(5_u8));
    assert!(!reads_as::<f32>(0.1_f64) && !reads_as::<f64>(5) && !reads_as::<f32>(5));
    assert!(reads_as::<BTreeSet<u8>>([2, 1]) && !reads_as::<BTreeSet<u8>>([0, 1, 0]));
    assert!(reads_as::<HashSet<BTreeSet<u8>>>([[1], [2]]));
    assert!(!reads_as::<HashSet<BTreeSet<u8>>>([[1], [1]]));
    assert!(!reads_as::<Limits>((5,)) && reads_as::<Limits>(BTreeMap::from([("max", 5)])));
    assert!(!reads_as::<Limits>(BTreeMap::from([("min", 5)])));
    decode::<BTreeSet<u8>>(&rmp_serde::to_vec(&[1, 1]).unwrap()).unwrap();
    assert!(dropping::take_loss());
}

#[test]
fn field_does_not_move_to_another_variant() {
    types! {
        enum Old { A { max: u64 }, B {} }
        enum New { A {}, B { #[serde(default = "hundred")] max: u64 } }
        #[serde(tag = "t")] enum OldTagged { A { max: u64 }, B {} }
        #[serde(tag = "t")] enum NewTagged { A {}, B { #[serde(default = "hundred")] max: u64 } }
    }
    assert!(!reads::<Vec<New>>(&[Old::A { max: 5 }, Old::B {}, Old::B {}]));
    assert!(!reads::<Vec<NewTagged>>(&[OldTagged::A { max: 5 }, OldTagged::B {}]));
}

#[test]
fn fields_may_change_places_with_an_enum() {
    types! {
        struct Old { state: Later, max: u64 }
        struct New { max: u64, state: Later }
    }
    assert!(reads_anywhere::<New>(&Old { state: Later::Paid, max: 5 }));
    assert!(reads_anywhere::<Old>(&New { state: Later::Paid, max: 5 }));
}

#[test]
fn long_name_of_a_variant_is_not_taken_for_a_field() {
    types! {
        #[derive(PartialEq, Eq, PartialOrd, Ord)] enum Long { AVariantWithANameOfThirtyTwoBytes }
    }
    let keys = Holder { held: BTreeMap::from([(Long::AVariantWithANameOfThirtyTwoBytes, 1)]) };
    assert!(!reads_anywhere::<Holder<BTreeMap<Lenient, u8>>>(&keys));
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
fn skipped_field_hides_no_change_of_another_value() {
    types! {
        struct Rounding {
            #[serde(default, skip_serializing_if = "Option::is_none")] held: Option<f32>,
        }
        struct Set {
            #[serde(default, skip_serializing_if = "BTreeSet::is_empty")] held: BTreeSet<u8>,
        }
    }
    for (number, is_read) in [(0.5, true), (0.1, false)] {
        let list = [None, Some(number)].map(|held: Option<f64>| Holder { held });
        assert_eq!(reads::<Vec<Rounding>>(&list), is_read);
    }
    for (items, is_read) in [(vec![1, 2], true), (vec![1, 1], false)] {
        assert_eq!(reads::<Vec<Set>>(&[vec![], items].map(|held| Holder { held })), is_read);
    }
}

#[test]
fn alias_merges_no_entries_of_a_map() {
    types! {
        #[derive(PartialEq, Eq, PartialOrd, Ord)] enum Merged { #[serde(alias = "Paid")] Open }
    }
    let both = BTreeMap::from([(Later::Open, 7), (Later::Paid, 5)]);
    assert!(!reads_anywhere::<Holder<BTreeMap<Merged, u8>>>(&Holder { held: &both }));
    assert!(reads_anywhere::<Holder<BTreeMap<Aliased, u8>>>(&Holder { held: &both }));
    decode::<BTreeMap<Merged, u8>>(&rmp_serde::to_vec(&both).unwrap()).unwrap();
    assert!(dropping::take_loss());
    let pairs = BTreeMap::from([((1, Later::Open), 7), ((1, Later::Paid), 5)]);
    assert!(!reads::<BTreeMap<(u8, Merged), u8>>(&pairs));
    let followed = (&both, Later::Paid, Later::Paid);
    decode::<(BTreeMap<Later, u8>, Later, Later)>(&rmp_serde::to_vec(&followed).unwrap()).unwrap();
    assert!(!dropping::take_loss());
}

#[test]
fn empty_list_is_not_written_for_an_untagged_enum_that_reads_it_as_a_struct() {
    types! {
        struct Filter { #[serde(default, skip_serializing_if = "Option::is_none")] max: Option<u8> }
        #[serde(untagged)] enum Filters { One(Filter), Many(Vec<Filter>) }
    }
    for (many, is_written) in [(vec![], false), (vec![Filter { max: Some(1) }], true)] {
        let value = Filters::Many(many);
        assert_eq!(MessagePack::encode_for_log(&value, false).is_ok(), is_written);
        assert_eq!(MessagePack::encode(&value).is_ok(), is_written);
        assert_eq!(MessagePack::encode(&vec![value]).is_ok(), is_written);
    }
    let none = Vec::<Filter>::new();
    assert!(!reads::<Filters>(&none) && !reads::<Holder<Filters>>(&Holder { held: none }));
}

#[test]
fn unknown_variant_with_an_empty_value_does_not_become_the_other_one() {
    types! {
        enum Expiring { Expire(Option<u8>) }
    }
    assert!(!reads::<Lenient>(&Expiring::Expire(None)));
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
