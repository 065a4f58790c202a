//! Draws pairs of releases that rename, reorder, add and remove the variants of an enum. Each reads
//! every value of the other as the variant that wrote it, or fails.
//!
//! Types cannot be drawn, so [`Choice`] reads and writes as serde's derived code does, with the
//! variants of the thread's current release. The untagged enum that tries them is derived.

use std::{cell::RefCell, fmt, mem::discriminant};

use quorate::{Codec, Hosted, simulation::snapshot_bytes};
use quorate_random::SplitMix64;
use quorate_test_support::cases;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{DeserializeOwned, DeserializeSeed, EnumAccess, Error as _, VariantAccess, Visitor},
    ser::SerializeStruct,
};
use serde_json::Value;

use super::super::*;

const NAMES: [&str; 7] = ["A", "B", "C", "D", "E", "F", "ANameOfMoreThanThirtyTwoBytesInAll"];

/// The content of a variant, whose type stays the same through a rename.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(untagged)]
enum Content {
    Unit,
    Integer(u64),
    Float(f64),
    Text(char),
    Key(Key),
    Pair(Pair),
    /// That of `#[serde(other)]`, which no writer uses.
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Key {
    key: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Pair {
    key: u64,
    to: u64,
}

fn contents(number: u64) -> [Content; 6] {
    [
        Content::Unit,
        Content::Integer(number),
        Content::Float(if number == 0 { 0.0 } else { 0.1 }),
        Content::Text('a'),
        Content::Key(Key { key: number }),
        Content::Pair(Pair { key: 1, to: number }),
    ]
}

impl Content {
    fn is_like(self, other: Self) -> bool {
        discriminant(&self) == discriminant(&other)
    }

    /// Whether an untagged variant of this type takes `value`.
    fn takes(self, value: Self) -> bool {
        self.is_like(value)
            || matches!(
                (self, value),
                (Self::Float(_), Self::Integer(_)) | (Self::Key(_), Self::Pair(_))
            )
    }
}

impl<'de> DeserializeSeed<'de> for Content {
    type Value = Self;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Self, D::Error> {
        match self {
            Self::Unit | Self::Other => <()>::deserialize(from).map(|()| self),
            Self::Integer(_) => u64::deserialize(from).map(Self::Integer),
            Self::Float(_) => f64::deserialize(from).map(Self::Float),
            Self::Text(_) => char::deserialize(from).map(Self::Text),
            Self::Key(_) => Key::deserialize(from).map(Self::Key),
            Self::Pair(_) => Pair::deserialize(from).map(Self::Pair),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Variant {
    content: Content,
    name: &'static str,
    alias: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Tag {
    #[default]
    External,
    Internal,
    None,
}

#[derive(Clone, Debug, Default)]
struct Release {
    tag: Tag,
    variants: Vec<Variant>,
    has_other: bool,
}

impl Release {
    fn name_of(&self, content: Content) -> &'static str {
        self.variants.iter().find(|it| it.content.is_like(content)).map_or("Other", |it| it.name)
    }

    fn named(&self, name: &str) -> Option<Content> {
        let variant = self.variants.iter().find(|it| it.name == name || it.alias == Some(name));
        variant.map(|it| it.content).or(self.has_other.then_some(Content::Other))
    }

    /// Whether it must read this value of `writer`. Beside `#[serde(other)]` an alias may fail.
    fn knows(&self, writer: &Self, value: Content) -> bool {
        let name = writer.name_of(value);
        let mut variants = self.variants.iter();
        let variant = match self.tag {
            Tag::None => variants.find(|it| it.content.takes(value)),
            Tag::External | Tag::Internal => {
                variants.find(|it| it.name == name || it.alias == Some(name) && !self.has_other)
            }
        };
        variant.is_some_and(|it| it.content.is_like(value))
    }
}

thread_local! {
    static RELEASE: RefCell<Release> = RefCell::default();
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Choice(Content);

impl Serialize for Choice {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let (tag, name) = RELEASE.with_borrow(|it| (it.tag, it.name_of(self.0)));
        match (tag, self.0) {
            (Tag::External, Content::Unit | Content::Other) => {
                to.serialize_unit_variant("Choice", 0, name)
            }
            (Tag::External, content) => to.serialize_newtype_variant("Choice", 0, name, &content),
            (Tag::Internal, content) => {
                let mut to = to.serialize_struct("Choice", 2)?;
                to.serialize_field("type", name)?;
                to.serialize_field("content", &content)?;
                to.end()
            }
            (Tag::None, content) => content.serialize(to),
        }
    }
}

impl<'de> Deserialize<'de> for Choice {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let release = RELEASE.with_borrow(Clone::clone);
        let content = match release.tag {
            Tag::External => {
                let names = release.variants.iter().flat_map(|it| [Some(it.name), it.alias]);
                from.deserialize_enum("Choice", names.flatten().collect::<Vec<_>>().leak(), release)
            }
            Tag::Internal => {
                let buffer = Value::deserialize(from)?;
                match release.named(buffer["type"].as_str().unwrap()) {
                    Some(Content::Other) => Ok(Content::Other),
                    Some(it) => it.deserialize(&buffer["content"]).map_err(D::Error::custom),
                    None => Err(D::Error::custom("unknown variant")),
                }
            }
            Tag::None => Untagged::deserialize(from).map(|it| match it {
                Untagged::A(At(it))
                | Untagged::B(At(it))
                | Untagged::C(At(it))
                | Untagged::D(At(it))
                | Untagged::E(At(it))
                | Untagged::F(At(it)) => it,
            }),
        };
        content.map(Self)
    }
}

impl<'de> Visitor<'de> for Release {
    type Value = Content;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a variant")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, from: A) -> Result<Content, A::Error> {
        let (name, from) = from.variant::<String>()?;
        let content = self.named(&name).ok_or_else(|| A::Error::custom("unknown variant"))?;
        if matches!(content, Content::Unit | Content::Other) {
            return from.unit_variant().map(|()| content);
        }
        from.newtype_variant_seed(content)
    }
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Untagged {
    A(At<0>),
    B(At<1>),
    C(At<2>),
    D(At<3>),
    E(At<4>),
    F(At<5>),
}

/// The content of the release's variant at position `N`.
struct At<const N: usize>(Content);

impl<'de, const N: usize> Deserialize<'de> for At<N> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let variant = RELEASE.with_borrow(|it| it.variants.get(N).copied());
        variant.ok_or_else(|| D::Error::custom("no variant"))?.content.deserialize(from).map(Self)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Buffered {
    Only { list: Vec<Choice> },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Program<T>(T);

impl<T: Clone + Serialize + DeserializeOwned + Send + Sync + 'static> Machine for Program<T> {
    type Command = T;
    type Answer = ();
    type Codec = MessagePack;
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<T>) -> Result<Vec<()>, BoxError> {
        Ok(batch.map(|_, _| ()))
    }
}

fn take<T>(random: &mut SplitMix64, from: &mut Vec<T>) -> T {
    from.swap_remove(random.below(from.len() as u64).try_into().unwrap())
}

/// Draws a release, and the next one. No name and no content is used for two variants.
fn releases(random: &mut SplitMix64) -> [Release; 2] {
    let mut names = NAMES.to_vec();
    let mut unused = contents(0).to_vec();
    let mut new = |random: &mut SplitMix64, content: Option<Content>| Variant {
        content: content.unwrap_or_else(|| take(random, &mut unused)),
        name: take(random, &mut names),
        alias: None,
    };
    let earlier: Vec<_> = (0..4).map(|_| new(random, None)).collect();
    let mut later = earlier.clone();
    for _ in 0..random.one_of([1, 2]) {
        let at = random.below(later.len() as u64).try_into().unwrap();
        let Variant { content, name, alias } = later[at];
        match random.below(6) {
            0 => later[at] = new(random, Some(content)),
            1 => later[at] = Variant { alias: alias.or(Some(name)), ..new(random, Some(content)) },
            2 => later.swap(0, at),
            3 => later.reverse(),
            4 => later.insert(at, new(random, None)),
            _ => _ = later.remove(at),
        }
    }
    let tag = random.one_of([Tag::External, Tag::Internal, Tag::None]);
    [earlier, later].map(|variants| Release { tag, variants, has_other: random.one_in(3) })
}

/// The value that `reader` gets from a command of `writer`, and from its snapshot.
fn carry<T>(value: &T, writer: &Release, reader: &Release) -> [Option<T>; 2]
where
    T: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    RELEASE.set(writer.clone());
    let command = Hosted::<Program<T>>::encode(value).ok();
    let mut state = Program(vec![value.clone()]);
    let snapshot = snapshot_bytes(state.snapshot().unwrap()).ok();
    RELEASE.set(reader.clone());
    let restored = snapshot.and_then(|it| state.restore(&mut &*it, LogPosition::default()).ok());
    [command.and_then(|it| MessagePack::decode(&it).ok()), restored.and_then(|()| state.0.pop())]
}

/// Returns whether `reader` has failed.
fn check(random: &mut SplitMix64, writer: &Release, reader: &Release, seed: u64) -> bool {
    let shape = random.below(3);
    let mut list = Vec::new();
    for _ in 0..if shape == 0 { 1 } else { random.one_of([1, 2, 3]) } {
        let own = random.pick(&writer.variants).unwrap().content;
        // In serde's buffer, nothing tells an untagged enum from a struct, which may drop a zero.
        let is_hidden = shape == 2 && writer.tag == Tag::None && matches!(own, Content::Pair(_));
        let number = random.one_of([u64::from(is_hidden), 5, (1 << 60) + 1]);
        list.extend(contents(number).into_iter().filter(|it| it.is_like(own)).map(Choice));
    }
    let read = match shape {
        0 => carry(&list[0], writer, reader).map(|it| it.map(|only| vec![only])),
        1 => carry(&list, writer, reader),
        _ => carry(&Buffered::Only { list: list.clone() }, writer, reader)
            .map(|it| it.map(|Buffered::Only { list }| list)),
    };
    let is_known = list.iter().all(|it| writer.knows(writer, it.0) && reader.knows(writer, it.0));
    let is_right = |read: &Option<_>| read.as_ref().map_or(!is_known, |it| *it == list);
    assert!(
        read.iter().all(is_right),
        "seed {seed}, shape {shape}: {list:?} is {read:?}, from {writer:?} to {reader:?}"
    );
    read[0].is_none()
}

#[test]
fn pair_of_releases_keeps_every_variant_or_fails() {
    let seeds = cases(1_000, 100_000);
    let mut failures = 0;
    for seed in 0..seeds {
        let random = &mut SplitMix64::mixed(seed);
        let [earlier, later] = releases(random);
        failures += u64::from(check(random, &earlier, &later, seed));
        failures += u64::from(check(random, &later, &earlier, seed));
    }
    assert!((seeds / 8..seeds).contains(&failures), "{failures} have failed");
}
