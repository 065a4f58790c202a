//! The serializer's adapter: counts the `Some`s around a nil and the levels of nesting, and
//! notices skipped fields.

use std::{
    cell::Cell,
    io::{self, Write},
};

use serde::{Serialize, Serializer, ser};

use super::{READABLE_MARK, SOME_NIL, VALUE_DEPTH_MAX};
use crate::{
    BoxError,
    machine::{Form, TooDeep},
};

/// The most `Some`s and newtypes around a value, at all its levels together.
const WRAPPERS_MAX: usize = 4 * VALUE_DEPTH_MAX;

/// An encoded value.
pub(crate) struct Encoded {
    pub(crate) bytes: Vec<u8>,
    /// Whether it holds [`SOME_NIL`], which earlier releases cannot decode.
    pub(crate) has_extension: bool,
    pub(crate) depth: usize,
}

/// Encodes by position, unless `is_named` or a field is skipped.
pub(crate) fn to_vec(value: &impl Serialize, is_named: bool) -> Result<Encoded, BoxError> {
    let seen = Seen { needs_names: is_named.into(), ..Seen::default() };
    let mut bytes = Vec::new();
    pass(&mut bytes, value, &seen)?;
    if seen.needs_names.get() && !is_named {
        bytes.clear();
        pass(&mut bytes, value, &seen)?;
    }
    Ok(Encoded { bytes, has_extension: seen.extension.get(), depth: seen.deepest.get() })
}

/// What a pass over a value has found out. A stream cannot be taken back, so skipped fields must be
/// known before it begins.
pub(crate) struct Survey {
    needs_names: bool,
}

impl Survey {
    /// Visits `value` down to the greatest depth that is encoded, and no further.
    pub(crate) fn of(value: &impl Serialize) -> Result<Self, BoxError> {
        let seen = Seen::default();
        pass(&mut io::sink(), value, &seen).map(|()| Self { needs_names: seen.needs_names.get() })
    }

    /// Writes the value, or a clone of it.
    pub(crate) fn write(
        &self,
        to: &mut dyn Write,
        value: &impl Serialize,
        form: Form,
    ) -> Result<(), BoxError> {
        let is_readable = form == Form::Readable;
        if is_readable {
            to.write_all(&READABLE_MARK)?;
        }
        let needs_names = Cell::new(self.needs_names || form != Form::Positional);
        pass(to, value, &Seen { needs_names, is_readable, ..Seen::default() })
    }
}

fn pass<W: Write + ?Sized>(
    to: &mut W,
    value: &impl Serialize,
    seen: &Seen,
) -> Result<(), BoxError> {
    let written = if seen.needs_names.get() {
        rmp_serde::encode::write_named(to, &seen.wrap(value, 0))
    } else {
        rmp_serde::encode::write(to, &seen.wrap(value, 0))
    };
    if seen.deepest.get() > VALUE_DEPTH_MAX { Err(TooDeep.into()) } else { Ok(written?) }
}

/// The findings of a pass over a value.
#[derive(Default)]
struct Seen {
    /// Set by a skipped field, since the next one would take its position.
    needs_names: Cell<bool>,
    is_readable: bool,
    extension: Cell<bool>,
    deepest: Cell<usize>,
    /// The `Some`s and newtypes around the value that is being written.
    wrappers: Cell<usize>,
}

impl Seen {
    fn wrap<T>(&self, inner: T, depth: usize) -> Adapter<'_, T> {
        Adapter { inner, seen: self, somes: 0, depth }
    }

    /// Runs `write` inside a `Some` or a newtype. These take no level, but do take stack.
    fn within_wrapper<T, E: ser::Error>(
        &self,
        write: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        let outside = self.wrappers.replace(self.wrappers.get() + 1);
        let written = if outside < WRAPPERS_MAX { write() } else { Err(self.too_deep()) };
        self.wrappers.set(outside);
        written
    }

    fn too_deep<E: ser::Error>(&self) -> E {
        self.deepest.set(usize::MAX);
        E::custom(TooDeep)
    }

    fn descend_to<E: ser::Error>(&self, depth: usize) -> Result<usize, E> {
        self.deepest.set(self.deepest.get().max(depth));
        if depth > VALUE_DEPTH_MAX { Err(E::custom(TooDeep)) } else { Ok(depth) }
    }
}

/// Wraps a value, a serializer, or the serializer of a compound value.
struct Adapter<'a, T> {
    inner: T,
    seen: &'a Seen,
    /// The number of `Some`s directly around the value.
    somes: usize,
    /// The number of arrays and maps around it.
    depth: usize,
}

impl<T: Serialize + ?Sized> Serialize for Adapter<'_, &T> {
    fn serialize<S: Serializer>(&self, inner: S) -> Result<S::Ok, S::Error> {
        self.inner.serialize(Adapter {
            inner,
            seen: self.seen,
            somes: self.somes,
            depth: self.depth,
        })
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
    ($($method:ident($($name:ident: $type:ty),*) -> $compound:ident $levels:literal)*) => {$(
        type $compound = Adapter<'a, S::$compound>;

        fn $method(self, $($name: $type),*) -> Result<Self::$compound, S::Error> {
            let depth = self.seen.descend_to::<S::Error>(self.depth + $levels)?;
            Ok(self.seen.wrap(self.inner.$method($($name),*)?, depth))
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
        serialize_seq(len: Option<usize>) -> SerializeSeq 1
        serialize_map(len: Option<usize>) -> SerializeMap 1
        serialize_tuple(len: usize) -> SerializeTuple 1
        serialize_struct(name: Name, len: usize) -> SerializeStruct 1
        serialize_tuple_struct(name: Name, len: usize) -> SerializeTupleStruct 1
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize)
            -> SerializeTupleVariant 2
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize)
            -> SerializeStructVariant 2
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.seen.within_wrapper(|| value.serialize(Self { somes: self.somes + 1, ..self }))
    }

    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        self.serialize_unit()
    }

    fn serialize_unit(self) -> Result<S::Ok, S::Error> {
        if self.somes == 0 {
            return self.inner.serialize_unit();
        }
        self.seen.extension.set(true);
        let too_deep = |_| self.seen.too_deep::<S::Error>();
        let content = (SOME_NIL.cast_signed(), Count(self.somes.try_into().map_err(too_deep)?));
        self.inner.serialize_newtype_struct(rmp_serde::MSGPACK_EXT_STRUCT_NAME, &content)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let value = Adapter { inner: value, seen: self.seen, somes: self.somes, depth: self.depth };
        self.seen.within_wrapper(|| self.inner.serialize_newtype_struct(name, &value))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        index: u32,
        variant: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let depth = self.seen.descend_to::<S::Error>(self.depth + 1)?;
        self.inner.serialize_newtype_variant(name, index, variant, &self.seen.wrap(value, depth))
    }

    fn is_human_readable(&self) -> bool {
        self.seen.is_readable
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
                self.inner.$method($($key,)? &self.seen.wrap(value, self.depth))
            })*

            $(fn $skip(&mut self, _: Name) -> Result<(), S::Error> {
                self.seen.needs_names.set(true);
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
