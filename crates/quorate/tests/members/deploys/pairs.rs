//! Draws pairs of releases that rename, reorder, add and remove fields. The later one keeps every
//! value that the earlier one wrote, or fails; and so does the earlier one after a rollback.
//!
//! Types cannot be drawn, so [`Record`] reads and writes as serde's derived code does, with the
//! fields of the thread's current release. The derived wrappers around it are real.

use std::{cell::RefCell, collections::BTreeMap, fmt};

use quorate::{Codec, simulation::snapshot_bytes};
use quorate_random::SplitMix64;
use quorate_test_support::cases;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{IgnoredAny, MapAccess, Visitor},
    ser::SerializeStruct,
};

use super::super::*;

const NAMES: [&str; 8] =
    ["a", "b", "c", "d", "e", "f", "g", "a_name_of_more_than_thirty_two_bytes"];
/// The name that the programs list as dropped.
const LISTED: &str = "g";
const DEFAULT: [u8; 1] = [9];

#[derive(Clone, Copy, Debug)]
struct Field {
    /// Stays the same through a rename.
    id: usize,
    name: &'static str,
    alias: Option<&'static str>,
    skips_none: bool,
    /// Whether it gets [`DEFAULT`] if the input lacks it.
    has_default: bool,
}

thread_local! {
    static RELEASE: RefCell<(Vec<Field>, &'static [&'static str])> = RefCell::default();
}

fn enter(fields: &[Field]) {
    let names = fields.iter().flat_map(|it| [Some(it.name), it.alias]).flatten();
    RELEASE.set((fields.to_vec(), names.collect::<Vec<_>>().leak()));
}

/// The values that are not `None`, by the id of their field.
#[derive(Clone, Debug, Default, PartialEq)]
struct Record(BTreeMap<usize, Vec<u8>>);

impl Serialize for Record {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut fields = RELEASE.with_borrow(|it| it.0.clone());
        fields.retain(|it| !it.skips_none || self.0.contains_key(&it.id));
        let mut to = to.serialize_struct("Record", fields.len())?;
        fields.iter().try_for_each(|it| to.serialize_field(it.name, &self.0.get(&it.id)))?;
        to.end()
    }
}

impl<'de> Deserialize<'de> for Record {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_struct("Record", RELEASE.with_borrow(|it| it.1), Self::default())
    }
}

impl<'de> Visitor<'de> for Record {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a record")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut from: A) -> Result<Self, A::Error> {
        let fields = RELEASE.with_borrow(|it| it.0.clone());
        self.0.extend(fields.iter().filter(|it| it.has_default).map(|it| (it.id, DEFAULT.into())));
        while let Some(name) = from.next_key::<String>()? {
            match fields.iter().find(|it| it.name == name || it.alias == Some(&name)) {
                Some(it) => {
                    self.0.remove(&it.id);
                    self.0.extend(from.next_value::<Option<_>>()?.map(|value| (it.id, value)));
                }
                None => _ = from.next_value::<IgnoredAny>()?,
            }
        }
        Ok(self)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Plain(Record),
    Nested { list: Vec<Option<Record>> },
    Map(BTreeMap<u8, Tuple>),
    Flattened(Flattened),
    Internal(Internal),
    Adjacent(Adjacent),
    Untagged(Untagged),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Tuple(u8, Record);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Flattened {
    own: u8,
    #[serde(flatten)]
    record: Record,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Internal {
    Newtype(Record),
    Struct { record: Record },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", content = "value")]
enum Adjacent {
    Struct { record: Record },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Number(u8),
    Record(Record),
}

const SHAPES: [fn(Record) -> Shape; 8] = [
    Shape::Plain,
    |it| Shape::Nested { list: vec![None, Some(it.clone()), Some(it)] },
    |it| Shape::Map([(0, Tuple(0, it))].into()),
    |record| Shape::Flattened(Flattened { own: 1, record }),
    |it| Shape::Internal(Internal::Newtype(it)),
    |record| Shape::Internal(Internal::Struct { record }),
    |record| Shape::Adjacent(Adjacent::Struct { record }),
    |it| Shape::Untagged(Untagged::Record(it)),
];

impl Machine for Shape {
    type Command = Self;
    type Answer = Self;
    type Codec = MessagePack;
    type Snapshot = Self;

    const DROPPED_FIELDS: &[&str] = &[LISTED];

    fn apply(&mut self, batch: Batch<Self>) -> Result<Vec<Self>, BoxError> {
        Ok(batch.map(|_, shape| shape))
    }
}

/// Draws a release, and the next one. No name is used for two fields, and the later release gives
/// no field the listed one.
fn releases(random: &mut SplitMix64) -> [Vec<Field>; 2] {
    let mut names = NAMES.to_vec();
    let mut drawn = 0;
    let mut new = |random: &mut SplitMix64, id| {
        drawn += 1;
        names.retain(|name| drawn <= 4 || *name != LISTED);
        let name = names.swap_remove(random.below(names.len() as u64).try_into().unwrap());
        let skips_none = random.one_in(2);
        let has_default = !skips_none && name != LISTED && random.one_in(2);
        Field { id, name, alias: None, skips_none, has_default }
    };
    let earlier: Vec<_> = (0..4).map(|id| new(random, id)).collect();
    let mut later = earlier.clone();
    for id in (4..).take(random.one_of([1, 2, 3])) {
        let at = random.below(later.len() as u64).try_into().unwrap();
        let Field { id: own, name, alias, .. } = later[at];
        match random.below(5) {
            0 => later[at] = new(random, own),
            1 => {
                later[at] = Field {
                    alias: alias.or(Some(name)).filter(|it| *it != LISTED),
                    ..new(random, own)
                }
            }
            2 => later.swap(0, at),
            3 => later.insert(at, new(random, id)),
            _ => _ = later.remove(at),
        }
    }
    [earlier, later]
}

/// Checks that `reader` gets every value of `writer`, and fails just if it cannot. Returns whether
/// it has failed.
fn check(random: &mut SplitMix64, writer: &[Field], reader: &[Field], seed: u64) -> bool {
    let values = [None, Some(vec![]), Some(vec![0]), Some(vec![1, 2])];
    let values = writer.iter().filter_map(|it| Some((it.id, random.pick(values.clone())??)));
    let mut record = Record(values.collect());
    let shape = random.pick(SHAPES).unwrap();
    let mut state = shape(record.clone());
    enter(writer);
    let command = MessagePack::encode(&state).unwrap();
    let snapshot = snapshot_bytes(state.snapshot().unwrap()).unwrap();

    let reads = |field: &Field, name| field.name == name || field.alias == Some(name);
    let written = writer.iter().filter(|it| !it.skips_none || record.0.contains_key(&it.id));
    let written: Vec<_> = written.collect();
    let is_missing = |field: &Field| !written.iter().any(|it| reads(field, it.name));
    let filled: Vec<_> = reader.iter().filter(|it| it.has_default && is_missing(it)).collect();
    let unread = written.iter().filter(|it| !reader.iter().any(|field| reads(field, it.name)));
    // A `None` counts too if a default may have taken its place.
    let lost = unread.filter(|it| record.0.remove(&it.id).is_some() || !filled.is_empty());
    let lost: Vec<_> = lost.collect();
    record.0.extend(filled.iter().map(|it| (it.id, DEFAULT.into())));
    let context = format!("seed {seed}: {state:?} from {writer:?} to {reader:?}");
    let right = shape(record);
    enter(reader);
    let decoded: Option<Shape> = MessagePack::decode(&command).ok();
    assert_eq!(decoded.as_ref(), lost.is_empty().then_some(&right), "{context}");
    let restored = state.restore(&mut &*snapshot, LogPosition::default()).ok().map(|()| state);
    assert_eq!(restored, lost.iter().all(|it| it.name == LISTED).then_some(right), "{context}");
    decoded.is_none()
}

#[test]
fn pair_of_releases_keeps_every_value_or_fails() {
    let seeds = cases(2_000, 100_000);
    let mut failures = 0;
    for seed in 0..seeds {
        let random = &mut SplitMix64::mixed(seed);
        let [earlier, later] = releases(random);
        failures += u64::from(check(random, &earlier, &later, seed));
        failures += u64::from(check(random, &later, &earlier, seed));
    }
    assert!((seeds / 4..seeds * 7 / 4).contains(&failures), "{failures} have failed");
}
