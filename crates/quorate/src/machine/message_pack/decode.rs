//! The deserializer's adapter. It looks ahead for the extension that counts `Some`s around a nil,
//! and tells the [`Input`] of each value that the type ignores.

use std::{any::type_name, borrow::Cow, fmt, marker::PhantomData};

use serde::de::{self, DeserializeSeed, Deserializer, Visitor, value::StrDeserializer};

use super::{
    FIXEXT_1, SOME_NIL,
    input::{Input, Name, Names, Window},
    token::{self, Short},
};

const NIL: u8 = 0xc0;
const F32: u8 = 0xca;
const F64: u8 = 0xcb;

impl<'r> Input<'r> {
    pub(super) fn wrap<T>(&self, inner: T) -> Adapter<'_, 'r, T> {
        Adapter { inner, input: self, role: Role::Other }
    }

    /// Gives `visitor` the next value if it is a string, without the copy that `rmp-serde` makes.
    /// For any other value it calls `otherwise`.
    #[inline]
    fn visit_text<V: Visitor<'r>, E: de::Error>(
        &self,
        visitor: V,
        otherwise: impl FnOnce(V) -> Result<V::Value, E>,
    ) -> Result<V::Value, E> {
        fn text(bytes: &[u8], at: usize) -> Option<(&str, usize)> {
            let (text, length) = token::string(bytes.get(at..)?)?;
            Some((str::from_utf8(text).ok()?, length))
        }
        let mut window = self.window.borrow_mut();
        let Window { bytes, at, .. } = &mut *window;
        // Serde's buffer copies only a string that is not borrowed.
        if let Cow::Borrowed(bytes) = *bytes
            && let Some((text, length)) = text(bytes, *at)
        {
            *at += length;
            return visitor.visit_borrowed_str(text);
        } else if let Cow::Owned(bytes) = bytes
            && let Some((text, length)) = text(bytes, *at)
        {
            *at += length;
            return visitor.visit_str(text);
        }
        drop(window);
        otherwise(visitor)
    }

    /// Consumes the next value if it is a nil, with or without `Some`s around it.
    #[inline]
    fn take_nil<E: de::Error>(&self) -> Result<Option<Nil<E>>, E> {
        let window = &mut *self.window.borrow_mut();
        let found = window.peek(|bytes| match *bytes {
            [NIL, ..] => Ok(Some((0, 1))),
            [FIXEXT_1, SOME_NIL, somes, ..] => Ok(Some((somes, 3))),
            [] | [FIXEXT_1] | [FIXEXT_1, SOME_NIL] => Err(Short),
            _ => Ok(None),
        });
        Ok(found.map_err(E::custom)?.map(|(somes, length)| {
            window.at += length;
            Nil { somes, is_readable: self.is_readable, error: PhantomData }
        }))
    }
}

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
pub(super) struct Adapter<'a, 'r, T> {
    inner: T,
    input: &'a Input<'r>,
    role: Role,
}

/// The kind of value that an adapter visits, or whose parts it yields.
#[derive(Clone, Copy)]
enum Role {
    /// A struct with these fields, and the position of the one that is likely to come next.
    Struct(Names, usize),
    /// A value of a type that serde does not know yet, and so may put into its buffer.
    Any,
    /// A set, which drops an item that it has already.
    Set,
    /// A map, which drops the value of a key that comes again.
    Map,
    Other,
}

impl Role {
    /// That of a sequence of type `T`.
    fn of_sequence<T>() -> Self {
        let name = type_name::<T>();
        let is_set = !name.starts_with("alloc::vec::")
            && name.split('<').next().is_some_and(|it| it.ends_with("Set"));
        if is_set { Self::Set } else { Self::Other }
    }
}

/// Wraps the seed of a struct's key.
struct Key<'a, 'r, T> {
    seed: T,
    input: &'a Input<'r>,
    fields: Names,
    next: &'a mut usize,
}

impl<'de, T: DeserializeSeed<'de>> DeserializeSeed<'de> for Key<'_, 'de, T> {
    type Value = T::Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<T::Value, D::Error> {
        match self.input.take_key(self.fields, self.next).map_err(de::Error::custom)? {
            Some(name) => self.seed.deserialize(StrDeserializer::new(name)),
            None => self.seed.deserialize(from),
        }
    }
}

macro_rules! forward_leaves {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, T::Error> {
            self.inner.$method(visitor)
        }
    )*};
}

macro_rules! forward_compounds {
    ($($method:ident($($name:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: $type,)* to: V) -> Result<V::Value, T::Error> {
            self.inner.$method($($name,)* self.input.wrap(to))
        }
    )*};
}

impl<'de, T: Deserializer<'de>> Deserializer<'de> for Adapter<'_, 'de, T> {
    type Error = T::Error;

    forward_leaves! {
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_bool deserialize_char deserialize_bytes deserialize_byte_buf deserialize_unit
    }

    forward_compounds! {
        deserialize_tuple(len: usize) deserialize_unit_struct(name: Name)
        deserialize_tuple_struct(name: Name, len: usize)
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, T::Error> {
        self.input.expect_marker(&[F32]);
        self.inner.deserialize_f32(visitor)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, T::Error> {
        self.input.expect_marker(&[F32, F64]);
        self.inner.deserialize_f64(visitor)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, T::Error> {
        let role = Role::of_sequence::<V::Value>();
        self.inner.deserialize_seq(Adapter { role, ..self.input.wrap(visitor) })
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, T::Error> {
        let visitor = Adapter { role: Role::Map, ..self.input.wrap(visitor) };
        self.inner.deserialize_map(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: Name,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, T::Error> {
        let key_name = self.input.expect_variant(variants);
        let variant = self.inner.deserialize_enum(name, variants, self.input.wrap(visitor))?;
        if let Some(key_name) = key_name {
            self.input.note_key(variants, key_name, &variant);
        }
        Ok(variant)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: Name,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, T::Error> {
        let visitor = Adapter { role: Role::Struct(fields, 0), ..self.input.wrap(visitor) };
        self.inner.deserialize_struct(name, fields, visitor)
    }

    /// The key of a struct with a flattened field, which declares none of its names.
    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, T::Error> {
        let input = self.input;
        input.has_hidden.set(true);
        let key = self.deserialize_str(visitor);
        input.flat_key_end.set(Some(input.window.borrow().offset()));
        key
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, T::Error> {
        self.input.visit_text(visitor, |visitor| self.inner.deserialize_str(visitor))
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, T::Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, T::Error> {
        let Self { inner, input, .. } = self;
        let was_buffering = input.is_buffering.replace(true);
        if !was_buffering {
            input.expect_any::<V>();
        }
        let value = input.visit_text(visitor, |visitor| match input.take_nil::<T::Error>()? {
            Some(nil) => nil.deserialize_any(visitor),
            None => inner.deserialize_any(Adapter { role: Role::Any, ..input.wrap(visitor) }),
        });
        input.is_buffering.set(was_buffering);
        value
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, T::Error> {
        self.input.ignore();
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

impl<'de, T: Visitor<'de>> Visitor<'de> for Adapter<'_, 'de, T> {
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
        let Self { inner, input, role } = self;
        let visit = || inner.visit_seq(Adapter { inner: access, input, role });
        match role {
            Role::Set => return input.expect_distinct(visit),
            Role::Struct(..) => input.note_unnamed(),
            Role::Any | Role::Map | Role::Other => {}
        }
        visit()
    }

    fn visit_map<A: de::MapAccess<'de>>(self, access: A) -> Result<T::Value, A::Error> {
        if matches!(self.role, Role::Any) {
            self.input.has_hidden.set(true);
        }
        self.inner.visit_map(Adapter { role: self.role, ..self.input.wrap(access) })
    }

    fn visit_enum<A: de::EnumAccess<'de>>(self, access: A) -> Result<T::Value, A::Error> {
        self.inner.visit_enum(self.input.wrap(access))
    }
}

impl<'de, T: DeserializeSeed<'de>> DeserializeSeed<'de> for Adapter<'_, 'de, T> {
    type Value = T::Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<T::Value, D::Error> {
        self.inner.deserialize(self.input.wrap(from))
    }
}

impl<'de, T: de::SeqAccess<'de>> de::SeqAccess<'de> for Adapter<'_, 'de, T> {
    type Error = T::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, T::Error> {
        if matches!(self.role, Role::Set) && self.inner.size_hint() != Some(0) {
            self.input.note_item().map_err(de::Error::custom)?;
        }
        let element = self.inner.next_element_seed(self.input.wrap(seed))?;
        if element.is_none() && matches!(self.role, Role::Struct(..)) {
            self.input.lacks_field.set(true);
        }
        Ok(element)
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, T: de::MapAccess<'de>> de::MapAccess<'de> for Adapter<'_, 'de, T> {
    type Error = T::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, T::Error> {
        let input = self.input;
        match &mut self.role {
            Role::Struct(fields, next) => {
                self.inner.next_key_seed(Key { seed, input, fields, next })
            }
            Role::Map => {
                let was_in_key = input.is_in_key.replace(true);
                let key = self.inner.next_key_seed(input.wrap(seed));
                input.is_in_key.set(was_in_key);
                key
            }
            Role::Any | Role::Set | Role::Other => self.inner.next_key_seed(input.wrap(seed)),
        }
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, T::Error> {
        self.inner.next_value_seed(self.input.wrap(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'a, 'de, T: de::EnumAccess<'de>> de::EnumAccess<'de> for Adapter<'a, 'de, T> {
    type Error = T::Error;
    type Variant = Adapter<'a, 'de, T::Variant>;

    /// The seed is not wrapped: the deserializer may have consumed the name's marker already.
    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), T::Error> {
        let (name, content) = self.inner.variant_seed(seed)?;
        Ok((name, self.input.wrap(content)))
    }
}

impl<'de, T: de::VariantAccess<'de>> de::VariantAccess<'de> for Adapter<'_, 'de, T> {
    type Error = T::Error;

    forward_compounds! { tuple_variant(len: usize) }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, to: V) -> Result<V::Value, T::Error> {
        let visitor = Adapter { role: Role::Struct(fields, 0), ..self.input.wrap(to) };
        self.inner.struct_variant(fields, visitor)
    }

    fn unit_variant(self) -> Result<(), T::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, T::Error> {
        self.inner.newtype_variant_seed(self.input.wrap(seed))
    }
}
