//! The deserializer's adapter: looks ahead for the extension that counts `Some`s around a nil.

use std::{
    cell::{Cell, RefCell},
    fmt,
    io::{self, Read},
    marker::PhantomData,
};

use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, Visitor};

use super::{READABLE_MARK, SOME_NIL, VALUE_DEPTH_MAX};
use crate::BoxError;

const NIL: u8 = 0xc0;
/// The marker of an extension with one byte of content.
const FIXEXT_1: u8 = 0xd4;

/// An extension or a unit struct counts as one more level.
pub(super) const LEVELS_MAX: usize = VALUE_DEPTH_MAX + 2;

/// Decodes a value of fewer than `levels` levels, which must be all of `from`.
pub(super) fn within<T: DeserializeOwned>(
    from: &mut dyn Read,
    levels: usize,
) -> Result<T, BoxError> {
    Input::new(from).decode(levels)
}

/// The same, and returns whether every struct that is written by position has all its fields.
pub(super) fn fills_all_fields<T: DeserializeOwned>(
    from: &mut dyn Read,
    levels: usize,
) -> Result<bool, BoxError> {
    let input = Input::new(from);
    input.decode::<T>(levels).map(|_| !input.lacks_field.get())
}

/// Decodes a state in any form, which must be all of `from`. Also returns the number of values
/// that its type has no field for.
pub(super) fn state_from_read<T: DeserializeOwned>(
    from: &mut dyn Read,
) -> Result<(T, u64), BoxError> {
    let mut input = Input::new(from);
    let [marker, version] = READABLE_MARK;
    if input.peek::<de::value::Error>(0)? == marker {
        if input.peek::<de::value::Error>(1)? != version {
            return Err("the state's form needs a later release of the library".into());
        }
        input.stream.get_mut().peeked.clear();
        input.is_readable = true;
    }
    Ok((input.decode(LEVELS_MAX)?, input.ignored.get()))
}

/// The stream, which the adapter shares with the deserializer.
struct Input<'r> {
    stream: RefCell<Lookahead<'r>>,
    is_readable: bool,
    ignored: Cell<u64>,
    lacks_field: Cell<bool>,
}

struct Lookahead<'r> {
    from: &'r mut dyn Read,
    peeked: Vec<u8>,
}

impl<'r> Input<'r> {
    fn new(from: &'r mut dyn Read) -> Self {
        let stream = RefCell::new(Lookahead { from, peeked: Vec::new() });
        Self { stream, is_readable: false, ignored: Cell::new(0), lacks_field: Cell::new(false) }
    }

    fn decode<T: DeserializeOwned>(&self, levels: usize) -> Result<T, BoxError> {
        let mut deserializer = rmp_serde::Deserializer::new(self);
        deserializer.set_max_depth(levels);
        let value = T::deserialize(self.wrap(&mut deserializer))?;
        if deserializer.into_inner().read(&mut [0])? > 0 {
            return Err("more bytes follow the value".into());
        }
        Ok(value)
    }

    fn wrap<T>(&self, inner: T) -> Adapter<'_, 'r, T> {
        Adapter { inner, input: self, is_struct: false }
    }

    fn wrap_fields<T>(&self, inner: T) -> Adapter<'_, 'r, T> {
        Adapter { inner, input: self, is_struct: true }
    }

    fn peek<E: de::Error>(&self, offset: usize) -> Result<u8, E> {
        let Lookahead { from, peeked } = &mut *self.stream.borrow_mut();
        loop {
            if let Some(byte) = peeked.get(offset) {
                return Ok(*byte);
            }
            let mut byte = [0];
            from.read_exact(&mut byte).map_err(E::custom)?;
            peeked.extend(byte);
        }
    }

    /// Consumes the next value if it is a nil, with or without `Some`s around it.
    fn take_nil<E: de::Error>(&self) -> Result<Option<Nil<E>>, E> {
        let somes = match self.peek::<E>(0)? {
            NIL => 0,
            FIXEXT_1 if self.peek::<E>(1)? == SOME_NIL => self.peek::<E>(2)?,
            _ => return Ok(None),
        };
        self.stream.borrow_mut().peeked.clear();
        Ok(Some(Nil { somes, is_readable: self.is_readable, error: PhantomData }))
    }
}

impl Read for &Input<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let Lookahead { from, peeked } = &mut *self.stream.borrow_mut();
        if peeked.is_empty() {
            return from.read(to);
        }
        let count = peeked.as_slice().read(to)?;
        peeked.drain(..count);
        Ok(count)
    }
}

type Name = &'static str;
type Names = &'static [Name];

/// The deserializer of a nil inside of `Some`s.
struct Nil<E> {
    somes: u8,
    is_readable: bool,
    error: PhantomData<E>,
}

impl<'de, E: de::Error> Deserializer<'de> for Nil<E> {
    type Error = E;

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit
        unit_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, E> {
        if self.somes == 0 { visitor.visit_unit() } else { self.deserialize_option(visitor) }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, E> {
        match self.somes.checked_sub(1) {
            Some(somes) => visitor.visit_some(Self { somes, ..self }),
            None => visitor.visit_none(),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: Name, to: V) -> Result<V::Value, E> {
        to.visit_newtype_struct(self)
    }

    fn is_human_readable(&self) -> bool {
        self.is_readable
    }
}

/// Wraps a deserializer, and everything through which serde reaches a nested one.
struct Adapter<'a, 'r, T> {
    inner: T,
    input: &'a Input<'r>,
    /// Whether it visits or yields the fields of a struct.
    is_struct: bool,
}

macro_rules! forward_leaves {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, T::Error> {
            self.inner.$method(visitor)
        }
    )*};
}

macro_rules! forward_compounds {
    ($wrap:ident: $($method:ident($($name:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: $type,)* to: V) -> Result<V::Value, T::Error> {
            self.inner.$method($($name,)* self.input.$wrap(to))
        }
    )*};
}

impl<'de, T: Deserializer<'de>> Deserializer<'de> for Adapter<'_, '_, T> {
    type Error = T::Error;

    forward_leaves! {
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_f32 deserialize_f64 deserialize_bool deserialize_char deserialize_str
        deserialize_string deserialize_bytes deserialize_byte_buf deserialize_unit
        deserialize_identifier
    }

    forward_compounds! {
        wrap: deserialize_seq() deserialize_map() deserialize_tuple(len: usize)
        deserialize_unit_struct(name: Name) deserialize_tuple_struct(name: Name, len: usize)
        deserialize_enum(name: Name, variants: Names)
    }

    forward_compounds! { wrap_fields: deserialize_struct(name: Name, fields: Names) }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, T::Error> {
        match self.input.take_nil::<T::Error>()? {
            Some(nil) => nil.deserialize_any(visitor),
            None => self.inner.deserialize_any(self.input.wrap(visitor)),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, T::Error> {
        self.input.ignored.set(self.input.ignored.get() + 1);
        self.inner.deserialize_ignored_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, T::Error> {
        match self.input.take_nil::<T::Error>()? {
            Some(nil) => nil.deserialize_option(visitor),
            None => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: Name,
        visitor: V,
    ) -> Result<V::Value, T::Error> {
        if name == rmp_serde::MSGPACK_EXT_STRUCT_NAME {
            return self.inner.deserialize_newtype_struct(name, visitor);
        }
        visitor.visit_newtype_struct(self)
    }

    fn is_human_readable(&self) -> bool {
        self.input.is_readable
    }
}

macro_rules! forward_visits {
    ($($method:ident($($value:ident: $type:ty)?))*) => {$(
        fn $method<E: de::Error>(self, $($value: $type)?) -> Result<T::Value, E> {
            self.inner.$method($($value)?)
        }
    )*};
}

impl<'de, T: Visitor<'de>> Visitor<'de> for Adapter<'_, '_, T> {
    type Value = T::Value;

    forward_visits! {
        visit_i8(v: i8) visit_i16(v: i16) visit_i32(v: i32) visit_i64(v: i64) visit_f32(v: f32)
        visit_u8(v: u8) visit_u16(v: u16) visit_u32(v: u32) visit_u64(v: u64) visit_f64(v: f64)
        visit_bool(v: bool) visit_str(v: &str) visit_bytes(v: &[u8]) visit_unit()
    }

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    /// A program's own extension, whose content is not `MessagePack`.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<T::Value, D::Error> {
        self.inner.visit_newtype_struct(from)
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, access: A) -> Result<T::Value, A::Error> {
        self.inner.visit_seq(Adapter { is_struct: self.is_struct, ..self.input.wrap(access) })
    }

    fn visit_map<A: de::MapAccess<'de>>(self, access: A) -> Result<T::Value, A::Error> {
        self.inner.visit_map(self.input.wrap(access))
    }

    fn visit_enum<A: de::EnumAccess<'de>>(self, access: A) -> Result<T::Value, A::Error> {
        self.inner.visit_enum(self.input.wrap(access))
    }
}

impl<'de, T: DeserializeSeed<'de>> DeserializeSeed<'de> for Adapter<'_, '_, T> {
    type Value = T::Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<T::Value, D::Error> {
        self.inner.deserialize(self.input.wrap(from))
    }
}

impl<'de, T: de::SeqAccess<'de>> de::SeqAccess<'de> for Adapter<'_, '_, T> {
    type Error = T::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, T::Error> {
        let element = self.inner.next_element_seed(self.input.wrap(seed))?;
        if element.is_none() && self.is_struct {
            self.input.lacks_field.set(true);
        }
        Ok(element)
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, T: de::MapAccess<'de>> de::MapAccess<'de> for Adapter<'_, '_, T> {
    type Error = T::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, T::Error> {
        self.inner.next_key_seed(self.input.wrap(seed))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, T::Error> {
        self.inner.next_value_seed(self.input.wrap(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'a, 'r, 'de, T: de::EnumAccess<'de>> de::EnumAccess<'de> for Adapter<'a, 'r, T> {
    type Error = T::Error;
    type Variant = Adapter<'a, 'r, T::Variant>;

    /// The seed is not wrapped: the deserializer may have consumed the name's marker already.
    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), T::Error> {
        let (name, content) = self.inner.variant_seed(seed)?;
        Ok((name, self.input.wrap(content)))
    }
}

impl<'de, T: de::VariantAccess<'de>> de::VariantAccess<'de> for Adapter<'_, '_, T> {
    type Error = T::Error;

    forward_compounds! { wrap: tuple_variant(len: usize) }
    forward_compounds! { wrap_fields: struct_variant(fields: Names) }

    fn unit_variant(self) -> Result<(), T::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, T::Error> {
        self.inner.newtype_variant_seed(self.input.wrap(seed))
    }
}
