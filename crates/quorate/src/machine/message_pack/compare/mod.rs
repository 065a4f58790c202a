//! Compares two values by hashes of all that `Serialize` shows of them, in constant memory.
//!
//! The order of a map's entries never counts. Serde shows a set as a sequence, and a program may
//! collect a `HashMap` into a temporary `Vec` to serialize it. So the order of a sequence counts
//! only if that is a `Vec` or `VecDeque` which the value itself stores. In doubt it does not count,
//! since a sound state must not be refused.

use std::{
    any::type_name,
    cell::{Cell, RefCell},
    collections::VecDeque,
    hint::black_box,
    ptr,
};

use serde::{Serialize, Serializer, de::value::Error, ser};

use crate::machine::{ContentHashes, Unreadable};

type Name = &'static str;

/// How often a state that differs is read again. Each reading of a map of two entries has the same
/// order as the first with a chance of one in two.
const REREADS_MAX: usize = 6;

/// Checks that `copy`, which was read back, is the same as `original`. A field does not count if it
/// also differs between two readings, which `reread` gives: its `Serialize` then shows the order of
/// a `HashMap` or the time, and a difference proves nothing.
pub(super) fn compare<T: Serialize>(
    original: &T,
    copy: &T,
    mut reread: impl FnMut() -> Option<T>,
) -> Result<(), Unreadable> {
    // A type's compact form may show what its text form leaves out, and the other way round.
    for is_readable in [false, true] {
        let first = Summary::of(original, is_readable);
        let second = Summary::of(copy, is_readable);
        let mut changed = first.differences(&second);
        for _ in 0..REREADS_MAX {
            let Some(again) = (!changed.is_empty()).then(&mut reread).flatten() else { break };
            let unstable = second.differences(&Summary::of(&again, is_readable));
            changed.retain(|field| !unstable.contains(field));
        }
        if let Some(field) = changed.first() {
            let place = field.map(|name| format!("the state's field `{name}`"));
            return Err(Unreadable::Changed(place.unwrap_or_else(|| "the state".into())));
        }
        if !first.has_text_form {
            break;
        }
    }
    Ok(())
}

/// The hashes of `value`; `None` if it cannot be serialized.
pub(super) fn content_hashes<T: Serialize>(value: &T) -> Option<ContentHashes> {
    let Summary { hash, collections, .. } = Summary::of(value, false);
    Some(ContentHashes { whole: hash?, collections })
}

/// The outcome of a [`Pass`].
struct Summary {
    /// `None` if the value cannot be serialized in this form.
    hash: Option<u64>,
    collections: u64,
    has_text_form: bool,
    fields: Vec<(Name, u64)>,
}

impl Summary {
    /// It is not inlined, so that the pass lies on the stack between the value and its temporaries.
    #[inline(never)]
    fn of<T: Serialize>(value: &T, is_readable: bool) -> Self {
        let pass = Pass { is_readable, ..Pass::default() };
        let hash = pass.hash(value);
        let collections = pass.collections.get();
        let has_text_form = pass.has_text_form.get();
        Self { hash, collections, has_text_form, fields: pass.fields.into_inner() }
    }

    /// The fields that differ in `other`. `None` stands for a value in which no field does.
    fn differences(&self, other: &Self) -> Vec<Option<Name>> {
        if self.hash == other.hash {
            return Vec::new();
        }
        let both = self.fields.iter().chain(&other.fields);
        let changed = both.filter(|it| !self.fields.contains(it) || !other.fields.contains(it));
        let names: Vec<_> = changed.map(|(name, _)| Some(*name)).collect();
        if names.is_empty() { vec![None] } else { names }
    }
}

/// One pass over a value.
#[derive(Default)]
struct Pass {
    is_readable: bool,
    /// Whether some type has asked for `is_readable`.
    has_text_form: Cell<bool>,
    /// The sum of the hashes of all lists, sets and maps.
    collections: Cell<u64>,
    /// The hash of each field of the outermost struct.
    fields: RefCell<Vec<(Name, u64)>>,
}

impl Pass {
    #[inline(never)]
    fn hash<T: Serialize>(&self, value: &T) -> Option<u64> {
        let name = type_name::<T>();
        value.serialize(Hasher { pass: self, name, is_stored: true, is_root: true }).ok()
    }

    /// Whether `address` is on the stack between this pass and this call.
    #[inline(never)]
    fn is_temporary(&self, address: usize) -> bool {
        let innermost = 0_u8;
        let innermost = ptr::from_ref(black_box(&innermost)).addr();
        let outermost = ptr::from_ref(self).addr();
        (innermost.min(outermost)..outermost.max(innermost)).contains(&address)
    }
}

/// Adds `part` to `hash`, with the finalizer of `SplitMix64`. `SipHash` would take several times as
/// long for each of a state's numbers.
fn mix(hash: u64, part: u64) -> u64 {
    let mixed = (hash ^ 0x9e37_79b9_7f4a_7c15).wrapping_mul(0xd134_2543_de82_ef95) ^ part;
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

fn mix_bytes(hash: u64, bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let hash = words.iter().fold(hash, |hash, word| mix(hash, u64::from_le_bytes(*word)));
    let rest = rest.iter().fold(1, |word, byte| (word << 8) + u64::from(*byte));
    mix(hash, rest)
}

/// The types of serde's data model. They are hashed too: an untagged enum that comes back as
/// another variant often differs in nothing else.
#[derive(Clone, Copy)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Bool,
    Char,
    Str,
    Bytes,
    None,
    Some,
    Unit,
    Newtype,
    Seq,
    Tuple,
    Map,
    Struct,
}

impl Kind {
    fn of(self, bytes: &[u8]) -> u64 {
        mix_bytes(self as u64, bytes)
    }

    fn named(self, name: Name, variant: Name) -> u64 {
        mix_bytes(self.of(name.as_bytes()), variant.as_bytes())
    }
}

/// The serializer of one value, whose result is its hash.
#[derive(Clone, Copy)]
struct Hasher<'a> {
    pass: &'a Pass,
    /// The value's Rust type.
    name: Name,
    /// Whether the value is part of the state, and was not made by some `serialize`.
    is_stored: bool,
    is_root: bool,
}

impl<'a> Hasher<'a> {
    /// The hash of a field of this value.
    fn field<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        let is_stored = self.is_stored && !self.pass.is_temporary(ptr::from_ref(value).addr());
        value.serialize(Self { name: type_name::<T>(), is_stored, is_root: false, ..self })
    }

    /// The hash of an item of a collection, which is a reference if the state stores it.
    fn item<T: Serialize>(self, item: &T) -> Result<u64, Error> {
        let name = if self.is_stored { referent::<T>() } else { None };
        let is_stored = name.is_some();
        item.serialize(Self { name: name.unwrap_or_default(), is_stored, is_root: false, ..self })
    }

    /// The serializer of the items of `I`, which are stored only if this value is that collection.
    /// A slice may be a view of a temporary one.
    fn collection<I>(self) -> Self {
        let is_same = self.is_stored && referent::<I>() == Some(self.name);
        Self { is_stored: is_same && !self.name.starts_with('['), ..self }
    }

    fn is_list(self) -> bool {
        let generic = |name: Name| name.split('<').next();
        let lists = [type_name::<Vec<()>>(), type_name::<VecDeque<()>>()];
        self.is_stored && lists.map(generic).contains(&generic(self.name))
    }

    fn ordered(self, hash: u64) -> Parts<'a> {
        Parts { hasher: self, is_ordered: true, hash, key: 0 }
    }

    fn unordered(self, kind: Kind) -> Parts<'a> {
        Parts { is_ordered: false, ..self.ordered(kind.of(&[])) }
    }
}

fn referent<T>() -> Option<Name> {
    type_name::<T>().strip_prefix('&')
}

/// The serializer of a compound value.
struct Parts<'a> {
    hasher: Hasher<'a>,
    is_ordered: bool,
    hash: u64,
    /// The hash of the key whose value comes next.
    key: u64,
}

impl Parts<'_> {
    fn add(&mut self, part: u64) {
        self.hash =
            if self.is_ordered { mix(self.hash, part) } else { self.hash.wrapping_add(part) };
    }

    fn finish_collection(self) -> u64 {
        let sum = &self.hasher.pass.collections;
        let hash = self.finish();
        sum.set(sum.get().wrapping_add(hash));
        hash
    }

    /// Mixes once more, or the sums of nested sets would run into one another.
    fn finish(self) -> u64 {
        mix(self.hash, 0)
    }
}

macro_rules! numbers {
    ($($method:ident($type:ty) $kind:ident)*) => {$(
        fn $method(self, value: $type) -> Result<u64, Error> {
            Ok(Kind::$kind.of(&value.to_le_bytes()))
        }
    )*};
}

impl<'a> Serializer for Hasher<'a> {
    type Error = Error;
    type Ok = u64;
    type SerializeMap = Parts<'a>;
    type SerializeSeq = Parts<'a>;
    type SerializeStruct = Parts<'a>;
    type SerializeStructVariant = Parts<'a>;
    type SerializeTuple = Parts<'a>;
    type SerializeTupleStruct = Parts<'a>;
    type SerializeTupleVariant = Parts<'a>;

    numbers! {
        serialize_i8(i8) Signed serialize_i16(i16) Signed serialize_i32(i32) Signed
        serialize_i64(i64) Signed serialize_i128(i128) Signed
        serialize_u8(u8) Unsigned serialize_u16(u16) Unsigned serialize_u32(u32) Unsigned
        serialize_u64(u64) Unsigned serialize_u128(u128) Unsigned
        serialize_f32(f32) Float serialize_f64(f64) Float
    }

    fn serialize_bool(self, value: bool) -> Result<u64, Error> {
        Ok(Kind::Bool.of(&[value.into()]))
    }

    fn serialize_char(self, value: char) -> Result<u64, Error> {
        Ok(Kind::Char.of(&u32::from(value).to_le_bytes()))
    }

    fn serialize_str(self, value: &str) -> Result<u64, Error> {
        Ok(Kind::Str.of(value.as_bytes()))
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<u64, Error> {
        Ok(Kind::Bytes.of(value))
    }

    fn serialize_none(self) -> Result<u64, Error> {
        Ok(Kind::None.of(&[]))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        Ok(mix(Kind::Some.of(&[]), self.field(value)?))
    }

    fn serialize_unit(self) -> Result<u64, Error> {
        self.serialize_unit_struct("")
    }

    fn serialize_unit_struct(self, name: Name) -> Result<u64, Error> {
        self.serialize_unit_variant(name, 0, "")
    }

    fn serialize_unit_variant(self, name: Name, _: u32, variant: Name) -> Result<u64, Error> {
        Ok(Kind::Unit.named(name, variant))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<u64, Error> {
        self.serialize_newtype_variant(name, 0, "", value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Result<u64, Error> {
        Ok(mix(Kind::Newtype.named(name, variant), self.field(value)?))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Parts<'a>, Error> {
        Ok(Self { is_stored: false, ..self }.unordered(Kind::Seq))
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<u64, Error> {
        let this = self.collection::<I>();
        let mut parts = Parts { is_ordered: this.is_list(), ..this.unordered(Kind::Seq) };
        for item in items {
            parts.add(this.item(&item)?);
        }
        Ok(parts.finish_collection())
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Parts<'a>, Error> {
        Ok(Self { is_stored: false, ..self }.unordered(Kind::Map))
    }

    fn collect_map<K: Serialize, V: Serialize, I: IntoIterator<Item = (K, V)>>(
        self,
        entries: I,
    ) -> Result<u64, Error> {
        let this = self.collection::<I>();
        let mut parts = this.unordered(Kind::Map);
        for (key, value) in entries {
            parts.add(mix(this.item(&key)?, this.item(&value)?));
        }
        Ok(parts.finish_collection())
    }

    fn serialize_tuple(self, length: usize) -> Result<Parts<'a>, Error> {
        self.serialize_tuple_struct("", length)
    }

    fn serialize_tuple_struct(self, name: Name, length: usize) -> Result<Parts<'a>, Error> {
        self.serialize_tuple_variant(name, 0, "", length)
    }

    fn serialize_tuple_variant(
        self,
        name: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> Result<Parts<'a>, Error> {
        Ok(self.ordered(Kind::Tuple.named(name, variant)))
    }

    fn serialize_struct(self, name: Name, length: usize) -> Result<Parts<'a>, Error> {
        self.serialize_struct_variant(name, 0, "", length)
    }

    fn serialize_struct_variant(
        self,
        name: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> Result<Parts<'a>, Error> {
        Ok(self.ordered(Kind::Struct.named(name, variant)))
    }

    fn is_human_readable(&self) -> bool {
        self.pass.has_text_form.set(true);
        self.pass.is_readable
    }
}

macro_rules! compounds {
    ($($compound:ident::$method:ident($($key:ident)?))*) => {$(
        impl ser::$compound for Parts<'_> {
            type Error = Error;
            type Ok = u64;

            fn $method<T>(&mut self, $($key: Name,)? value: &T) -> Result<(), Error>
            where
                T: Serialize + ?Sized,
            {
                let hash = self.hasher.field(value)?;
                $(
                    if self.hasher.is_root {
                        self.hasher.pass.fields.borrow_mut().push(($key, hash));
                    }
                    let hash = mix_bytes(hash, $key.as_bytes());
                )?
                self.add(hash);
                Ok(())
            }

            fn end(self) -> Result<u64, Error> {
                Ok(self.finish())
            }
        }
    )*};
}

compounds! {
    SerializeSeq::serialize_element() SerializeTuple::serialize_element()
    SerializeTupleStruct::serialize_field() SerializeTupleVariant::serialize_field()
    SerializeStruct::serialize_field(key) SerializeStructVariant::serialize_field(key)
}

impl ser::SerializeMap for Parts<'_> {
    type Error = Error;
    type Ok = u64;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = self.hasher.field(key)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(mix(self.key, self.hasher.field(value)?));
        Ok(())
    }

    fn end(self) -> Result<u64, Error> {
        Ok(self.finish())
    }
}

#[cfg(test)]
mod tests;
