//! The serializer's adapter: counts the `Some`s around a nil, and notices skipped fields.

use std::{
    cell::Cell,
    io::{self, Write},
};

use serde::{Serialize, Serializer, ser};

use super::SOME_NIL;
use crate::BoxError;

/// An encoded value.
pub(crate) struct Encoded {
    pub(crate) bytes: Vec<u8>,
    /// Whether it holds [`SOME_NIL`], which earlier releases cannot decode.
    pub(crate) has_extension: bool,
}

pub(crate) fn to_vec(value: &impl Serialize) -> Result<Encoded, BoxError> {
    let (seen, mut bytes) = (Seen::default(), Vec::new());
    pass(&mut bytes, value, &seen)?;
    if seen.skipped_field.get() {
        bytes.clear();
        pass(&mut bytes, value, &seen)?;
    }
    Ok(Encoded { bytes, has_extension: seen.extension.get() })
}

/// A stream cannot be taken back, so a first pass only looks for skipped fields.
pub(crate) fn write(to: &mut dyn Write, value: &impl Serialize) -> Result<(), BoxError> {
    let seen = Seen::default();
    pass(&mut io::sink(), value, &seen)?;
    pass(to, value, &seen)
}

fn pass<W: Write + ?Sized>(
    to: &mut W,
    value: &impl Serialize,
    seen: &Seen,
) -> Result<(), BoxError> {
    if seen.skipped_field.get() {
        Ok(rmp_serde::encode::write_named(to, &seen.wrap(value))?)
    } else {
        Ok(rmp_serde::encode::write(to, &seen.wrap(value))?)
    }
}

/// The findings of a pass over a value.
#[derive(Default)]
struct Seen {
    skipped_field: Cell<bool>,
    extension: Cell<bool>,
}

impl Seen {
    fn wrap<T>(&self, inner: T) -> Adapter<'_, T> {
        Adapter { inner, seen: self, somes: 0 }
    }
}

/// Wraps a value, a serializer, or the serializer of a compound value.
struct Adapter<'a, T> {
    inner: T,
    seen: &'a Seen,
    /// The number of `Some`s directly around the value.
    somes: usize,
}

impl<T: Serialize + ?Sized> Serialize for Adapter<'_, &T> {
    fn serialize<S: Serializer>(&self, inner: S) -> Result<S::Ok, S::Error> {
        self.inner.serialize(Adapter { inner, seen: self.seen, somes: self.somes })
    }
}

/// The content of the extension, which must be serialized as bytes.
struct Count(u8);

impl Serialize for Count {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&[self.0])
    }
}

type Name = &'static str;

macro_rules! forward_leaves {
    ($($method:ident($($name:ident: $type:ty),*))*) => {$(
        fn $method(self, $($name: $type),*) -> Result<S::Ok, S::Error> {
            self.inner.$method($($name),*)
        }
    )*};
}

macro_rules! forward_compounds {
    ($($method:ident($($name:ident: $type:ty),*) -> $compound:ident)*) => {$(
        type $compound = Adapter<'a, S::$compound>;

        fn $method(self, $($name: $type),*) -> Result<Self::$compound, S::Error> {
            Ok(self.seen.wrap(self.inner.$method($($name),*)?))
        }
    )*};
}

impl<'a, S: Serializer> Serializer for Adapter<'a, S> {
    type Error = S::Error;
    type Ok = S::Ok;

    forward_leaves! {
        serialize_i8(v: i8) serialize_i16(v: i16) serialize_i32(v: i32) serialize_i64(v: i64)
        serialize_u8(v: u8) serialize_u16(v: u16) serialize_u32(v: u32) serialize_u64(v: u64)
        serialize_i128(v: i128) serialize_u128(v: u128) serialize_f32(v: f32) serialize_f64(v: f64)
        serialize_bool(v: bool) serialize_char(v: char) serialize_str(v: &str)
        serialize_bytes(v: &[u8]) serialize_unit_struct(name: Name)
        serialize_unit_variant(name: Name, index: u32, variant: Name)
    }

    forward_compounds! {
        serialize_seq(len: Option<usize>) -> SerializeSeq
        serialize_map(len: Option<usize>) -> SerializeMap
        serialize_tuple(len: usize) -> SerializeTuple
        serialize_struct(name: Name, len: usize) -> SerializeStruct
        serialize_tuple_struct(name: Name, len: usize) -> SerializeTupleStruct
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize)
            -> SerializeTupleVariant
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize)
            -> SerializeStructVariant
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        value.serialize(Self { somes: self.somes + 1, ..self })
    }

    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        self.serialize_unit()
    }

    fn serialize_unit(self) -> Result<S::Ok, S::Error> {
        if self.somes == 0 {
            return self.inner.serialize_unit();
        }
        self.seen.extension.set(true);
        let too_deep = |_| ser::Error::custom("more than 255 `Some`s are nested");
        let content = (SOME_NIL.cast_signed(), Count(self.somes.try_into().map_err(too_deep)?));
        self.inner.serialize_newtype_struct(rmp_serde::MSGPACK_EXT_STRUCT_NAME, &content)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let value = Adapter { inner: value, seen: self.seen, somes: self.somes };
        self.inner.serialize_newtype_struct(name, &value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        index: u32,
        variant: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        self.inner.serialize_newtype_variant(name, index, variant, &self.seen.wrap(value))
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

macro_rules! compound {
    ($compound:ident: $($method:ident($($key:ident)?)),* $(; $skip:ident)?) => {
        impl<S: ser::$compound> ser::$compound for Adapter<'_, S> {
            type Error = S::Error;
            type Ok = S::Ok;

            $(fn $method<T>(&mut self, $($key: Name,)? value: &T) -> Result<(), S::Error>
            where
                T: Serialize + ?Sized,
            {
                self.inner.$method($($key,)? &self.seen.wrap(value))
            })*

            $(fn $skip(&mut self, _: Name) -> Result<(), S::Error> {
                self.seen.skipped_field.set(true);
                Ok(())
            })?

            fn end(self) -> Result<S::Ok, S::Error> {
                self.inner.end()
            }
        }
    };
}

compound!(SerializeSeq: serialize_element());
compound!(SerializeTuple: serialize_element());
compound!(SerializeTupleStruct: serialize_field());
compound!(SerializeTupleVariant: serialize_field());
compound!(SerializeMap: serialize_key(), serialize_value());
compound!(SerializeStruct: serialize_field(key); skip_field);
compound!(SerializeStructVariant: serialize_field(key); skip_field);
