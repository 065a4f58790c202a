//! Random states, built from serde's attributes and from common types.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use bytes::Bytes;
use quorate_random::SplitMix64;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

type Inner = Box<Shape>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[allow(clippy::option_option, reason = "nested options are under test")]
pub(super) enum Shape {
    #[default]
    Empty,
    Unit(()),
    Options(Option<Option<Option<()>>>),
    Numbers(u8, i64, char, bool),
    Floats(Float, f32),
    Text(String),
    Bytes(#[serde(with = "as_bytes")] Bytes),
    Addresses(IpAddr, SocketAddr),
    Duration(Duration),
    Json(Option<Value>),
    Sets(HashSet<u64>, BTreeSet<String>),
    List(Vec<Self>, VecDeque<u8>),
    Map(HashMap<(u8, Option<bool>), Self>),
    Pairs(#[serde(with = "as_pairs")] HashMap<u64, u8>),
    Internal(Internal),
    Adjacent(Adjacent),
    Untagged(Untagged),
    Flattened(Flattened),
    Skipping(Skipping),
    Renamed(Renamed),
    Transparent(Transparent),
    /// Serde cannot buffer these, as it does for `flatten`, `tag` and `untagged`.
    Unbuffered(i128, u128, Marker),
    Lossy(Lossy),
}

/// Equal to itself, even if it is a NaN.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Float(f64);

impl PartialEq for Float {
    fn eq(&self, other: &Self) -> bool {
        self.0.to_bits() == other.0.to_bits()
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Marker;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
pub(super) enum Internal {
    Unit,
    Newtype(Renamed),
    Struct { inner: Inner },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", content = "value")]
pub(super) enum Adjacent {
    Unit,
    Newtype(Inner),
    Tuple(u8, Inner),
    Struct { inner: Inner },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Untagged {
    Number(u64),
    Text(String),
    Struct { inner: Inner },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Flattened {
    own: u8,
    #[serde(flatten)]
    rest: BTreeMap<String, Shape>,
}

/// The fields that serde never writes keep their default values.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Skipping {
    #[serde(skip)]
    skipped: u8,
    #[serde(skip_serializing)]
    unwritten: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    optional: Option<u8>,
    number: u8,
    inner: Inner,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename = "Other", rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Renamed {
    two_words: u8,
    #[serde(rename = "content", alias = "earlier")]
    inner: Inner,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Transparent(Inner);

/// Values that serde itself does not bring back.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Lossy {
    Ambiguous(Ambiguous),
    Unread {
        #[serde(skip_deserializing)]
        number: u8,
    },
    Required {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        list: Vec<u8>,
    },
    Unwritable(Unwritable),
    Panics(#[serde(deserialize_with = "panics")] u8),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Ambiguous {
    Narrow(u8),
    Wide(u64),
}

/// A number has no room for a tag.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
pub(super) enum Unwritable {
    Number(u8),
}

fn panics<'de, D: Deserializer<'de>>(_: D) -> Result<u8, D::Error> {
    std::panic::resume_unwind(Box::new("as it was told to"))
}

mod as_bytes {
    use super::*;

    pub(super) fn serialize<S: Serializer>(bytes: &Bytes, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(bytes)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
        std::ffi::CString::deserialize(from).map(|text| text.into_bytes().into())
    }
}

mod as_pairs {
    use super::*;

    type Map = HashMap<u64, u8>;

    pub(super) fn serialize<S: Serializer>(map: &Map, to: S) -> Result<S::Ok, S::Error> {
        map.clone().into_iter().collect::<Vec<_>>().serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Map, D::Error> {
        Vec::deserialize(from).map(Map::from_iter)
    }
}

/// Draws shapes, and notes whether serde can bring them back.
pub(super) struct Drawing {
    random: SplitMix64,
    pub(super) may_be_refused: bool,
}

impl Drawing {
    pub(super) fn new(seed: u64) -> Self {
        Self { random: SplitMix64::mixed(seed), may_be_refused: false }
    }

    fn byte(&mut self) -> u8 {
        self.random.one_of([0, 1, 0x51, 0xc0, 0xc1, 0xd4, 0xff])
    }

    fn number(&mut self) -> u64 {
        self.random.below(u64::MAX) >> self.random.below(64)
    }

    fn some<T, C: FromIterator<T>>(&mut self, mut item: impl FnMut(&mut Self) -> T) -> C {
        (0..self.random.below(5)).map(|_| item(self)).collect()
    }

    /// A shape of at most `depth` levels.
    pub(super) fn shape(&mut self, depth: u32, is_buffered: bool) -> Shape {
        if depth == 0 {
            return self.leaf(is_buffered);
        }
        let inner = |this: &mut Self| Box::new(this.shape(depth - 1, is_buffered));
        let buffered = |this: &mut Self| Box::new(this.shape(depth - 1, true));
        let number = self.byte();
        match self.random.below(17) {
            0 => Shape::List(self.some(|it| *inner(it)), self.some(Self::byte)),
            1 => Shape::Map(self.some(|it| ((it.byte(), Some(true)), *inner(it)))),
            2 => Shape::Internal(Internal::Unit),
            3 => {
                let inner = buffered(self);
                Shape::Internal(Internal::Newtype(Renamed { two_words: number, inner }))
            }
            4 => Shape::Internal(Internal::Struct { inner: buffered(self) }),
            5 => Shape::Adjacent(Adjacent::Unit),
            6 => Shape::Adjacent(Adjacent::Newtype(inner(self))),
            7 => Shape::Adjacent(Adjacent::Tuple(number, inner(self))),
            8 => Shape::Adjacent(Adjacent::Struct { inner: inner(self) }),
            9 => Shape::Untagged(Untagged::Number(self.number())),
            10 => Shape::Untagged(Untagged::Text(number.to_string())),
            11 => Shape::Untagged(Untagged::Struct { inner: buffered(self) }),
            12 => {
                let rest = self.some(|it| (it.byte().to_string(), *buffered(it)));
                Shape::Flattened(Flattened { own: number, rest })
            }
            13 => {
                let optional = self.random.one_in(2).then_some(7);
                let inner = inner(self);
                Shape::Skipping(Skipping { optional, number, inner, ..Skipping::default() })
            }
            14 => Shape::Renamed(Renamed { two_words: number, inner: inner(self) }),
            15 => Shape::Transparent(Transparent(inner(self))),
            _ => self.leaf(is_buffered),
        }
    }

    fn leaf(&mut self, is_buffered: bool) -> Shape {
        let byte = self.byte();
        let number = self.number();
        match self.random.below(14) {
            0 => Shape::Empty,
            1 => Shape::Unit(()),
            2 => Shape::Options(self.random.one_of([
                None,
                Some(None),
                Some(Some(None)),
                Some(Some(Some(()))),
            ])),
            3 => Shape::Numbers(byte, !number.cast_signed(), byte.into(), byte > 1),
            4 => {
                let float = self.random.one_of([f64::NAN, -0.0, f64::INFINITY, 0.1, 1.0]);
                Shape::Floats(Float(float), byte.into())
            }
            5 => Shape::Text(self.some(|it| char::from(it.byte()))),
            6 => Shape::Bytes(self.some(|it| it.byte().max(1))),
            7 => {
                let host = IpAddr::from([byte; 16]);
                Shape::Addresses([byte; 4].into(), (host, byte.into()).into())
            }
            8 => Shape::Duration(Duration::from_nanos(number)),
            9 => {
                let values = [Value::Null, json!({"a": [null, -1, 1.5, number], "b": {}})];
                Shape::Json(self.random.pick(values))
            }
            10 => Shape::Sets(self.some(Self::number), self.some(|it| it.byte().to_string())),
            11 => Shape::Pairs(self.some(|it| (it.number(), it.byte()))),
            12 => {
                self.may_be_refused |= is_buffered;
                Shape::Unbuffered(i128::MIN + i128::from(number), u128::MAX, Marker)
            }
            _ => {
                self.may_be_refused = true;
                let all = [
                    Lossy::Ambiguous(Ambiguous::Wide(byte.into())),
                    Lossy::Unread { number: byte },
                    Lossy::Required { list: Vec::new() },
                    Lossy::Unwritable(Unwritable::Number(byte)),
                    Lossy::Panics(byte),
                ];
                Shape::Lossy(self.random.pick(all).unwrap())
            }
        }
    }
}
