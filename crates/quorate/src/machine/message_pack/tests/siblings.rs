//! A tally adds up the structs at one path. These tests put different structs at the same path.

use std::collections::HashMap;

use quorate_random::SplitMix64;
use serde::{Deserialize, Serialize, Serializer, ser::SerializeMap};
use serde_json::{Value, json};

use super::{Codec, DeserializeOwned, Flat, MessagePack, Tagged, decode, reads};

#[derive(Serialize, Deserialize)]
struct Without {}

#[derive(Serialize, Deserialize)]
struct With {
    note: Option<u8>,
}

#[derive(Serialize, Deserialize)]
struct Skipping {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<u8>,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Item<R, D> {
    Room(R),
    Desk(D),
}

/// The kind and the note of each item.
fn notes(items: &impl Serialize) -> Vec<(Value, Value)> {
    let Value::Array(items) = json!(items) else { panic!() };
    items.iter().map(|it| (it["kind"].clone(), it["note"].clone())).collect()
}

/// Lets a release with these variants read every list of up to three items from both writers.
fn check<R, D>(is_known: [bool; 2])
where
    R: Serialize + DeserializeOwned,
    D: Serialize + DeserializeOwned,
{
    for mut number in 1..7_usize.pow(3) {
        let mut items = Vec::new();
        let mut must_read = true;
        while number > 0 {
            if let Some(digit) = (number % 7).checked_sub(1) {
                let note = [None, Some(0), Some(3)][digit % 3];
                items.push(json!({ "kind": (["Room", "Desk"][digit / 3]), "note": note }));
                must_read &= note.is_none() || is_known[digit / 3];
            }
            number /= 7;
        }
        let plain = Vec::<Item<With, With>>::deserialize(json!(items)).unwrap();
        let skipping = Vec::<Item<Skipping, Skipping>>::deserialize(json!(items)).unwrap();
        for bytes in [MessagePack::encode(&plain), MessagePack::encode(&skipping)] {
            let read = decode::<Vec<Item<R, D>>>(&bytes.unwrap()).ok();
            assert_eq!(read.as_ref().map(notes), must_read.then(|| notes(&items)), "{items:?}");
        }
    }
}

#[test]
fn variant_keeps_its_field_or_fails_whatever_its_sibling_does() {
    check::<Skipping, Without>([true, false]);
    check::<With, Without>([true, false]);
    check::<Without, Skipping>([false, true]);
    check::<With, Skipping>([true, true]);
    check::<Skipping, Skipping>([true, true]);
}

#[test]
fn untagged_variant_does_not_skip_for_its_sibling() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Spot<D> {
        Room {
            room: u8,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            note: Option<u8>,
        },
        Desk {
            desk: u8,
            #[serde(flatten)]
            rest: D,
        },
    }
    let desk = Spot::Desk { desk: 1, rest: With { note: Some(3) } };
    let list = [Spot::Room { room: 1, note: None }, desk];
    assert!(reads::<Vec<Spot<With>>>(&list) && !reads::<Vec<Spot<Without>>>(&list));
}

#[test]
fn order_of_a_map_decides_nothing() {
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
    enum Day {
        Mon,
        Tue,
        Wed,
    }
    const DAYS: [Day; 3] = [Day::Mon, Day::Tue, Day::Wed];
    let random = &mut SplitMix64::new(1);
    for _ in 0..20 {
        let mut week = || -> HashMap<_, _> {
            (0..3).map(|_| (DAYS[random.index(3)], DAYS[random.index(3)])).collect()
        };
        let weeks: Vec<_> = (0..30).map(|_| week()).collect();
        assert!(reads::<(Tagged<With>, Vec<HashMap<Day, Day>>)>(&(
            Tagged::Only(Without {}),
            &weeks
        )));
        let named = |week: &HashMap<Day, Day>| Flat {
            inner: week.iter().map(|(day, it)| (format!("{day:?}"), *it)).collect(),
        };
        let named: Vec<Flat<HashMap<String, Day>>> = weeks.iter().map(named).collect();
        assert!(reads::<Vec<Flat<HashMap<String, Day>>>>(&named));
    }
}

#[test]
fn order_decides_nothing_in_a_map_that_looks_like_a_tagged_struct() {
    #[derive(Deserialize)]
    struct Labels(HashMap<String, String>);
    impl Serialize for Labels {
        fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            let mut to = to.serialize_map(Some(self.0.len()))?;
            self.0
                .iter()
                .try_for_each(|(key, it)| to.serialize_entry(key.as_str(), it.as_str()))?;
            to.end()
        }
    }
    let random = &mut SplitMix64::new(1);
    let mut word = || random.one_of(["a", "b", "c"]).to_owned();
    for _ in 0..200 {
        let labels = |_| Labels((0..3).map(|_| (word(), word())).collect());
        let all: Vec<_> = (0..4).map(labels).collect();
        assert!(reads::<(Tagged<With>, Vec<Labels>)>(&(Tagged::Only(With { note: None }), all)));
    }
}

#[test]
fn variant_keeps_its_field_at_any_depth() {
    #[derive(Serialize, Deserialize)]
    struct Tree<D> {
        items: Vec<Item<Skipping, D>>,
        inner: Option<Box<Self>>,
    }
    let room = || Item::Room(Skipping { note: None });
    let desk = Item::Desk(Skipping { note: Some(3) });
    let mut tree = Tree { items: vec![room(), room(), desk], inner: None };
    for _ in 0..14 {
        assert!(reads::<Tree<With>>(&tree) && !reads::<Tree<Without>>(&tree));
        tree = Tree { items: vec![room()], inner: Some(tree.into()) };
    }
}
