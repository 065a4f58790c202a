//! The serializer. It marks the names of fields, counts the `Some`s around a nil, and limits the
//! nesting. All else has the bytes that `rmp-serde` writes.

use std::{any::type_name, io::Write};

use serde::{
    Serialize, Serializer,
    de::value::Error,
    ser::{self, Error as _},
};

use super::{
    READABLE_MARK, SOME_NIL, VALUE_DEPTH_MAX,
    token::{self, Kind, Token, mix},
};
use crate::{BoxError, machine::TooDeep};

/// The most `Some`s and newtypes around a value, at all its levels together.
const WRAPPERS_MAX: usize = 4 * VALUE_DEPTH_MAX;
/// A stream gets the bytes in pieces of about this size.
const PIECE_BYTES: usize = 64 << 10;
/// The first capacity of the buffer, which holds most commands.
const FIRST_BYTES: usize = 128;
const FIRST_NAMES: usize = 8;

/// The levels at which the whole path to a field identifies it.
const PATH_LEVELS: usize = 16;

type Name = &'static str;

/// The way in which structs are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// As maps whose keys have the [mark](token) of a field.
    Marked,
    /// The same, with the text form of types such as `IpAddr`.
    Readable,
    /// As plain maps, which release 0.6.0 writes if a field is skipped.
    Unmarked,
    /// As arrays, which it writes otherwise.
    Positional,
}

/// Writes one value.
pub(super) struct Encoder<'w> {
    pub(super) bytes: Vec<u8>,
    /// Identifies each variant that was written, and each field with its path and with whether it
    /// was skipped, empty or of which kind. The numbers hold only in this process.
    pub(super) names: Vec<u64>,
    /// Whether it has written [`SOME_NIL`], which release 0.1.4 cannot decode.
    pub(super) has_extension: bool,
    /// Whether it has written a field, or an empty collection, which a struct may read too.
    pub(super) has_fields: bool,
    pub(super) has_skipped: bool,
    layout: Layout,
    stream: Option<&'w mut dyn Write>,
    collects_names: bool,
    notes_skips: bool,
    /// The offset of the value, until it has been given its stamp.
    unstamped: Option<usize>,
    /// Whether the next string is the tag of an enum.
    is_tag: bool,
    is_too_deep: bool,
    /// The arrays and maps around the value that is being written.
    depth: usize,
    /// Those of them whose header waits for their length.
    unmeasured: usize,
    /// The `Some`s and newtypes around it, and the `Some`s directly around it.
    wrappers: usize,
    somes: usize,
    /// The range of the last field's name in `bytes`.
    field: (usize, usize),
    /// Identifies the path to the value.
    place: u64,
    /// Identifies the type at each level around it.
    types: [u16; PATH_LEVELS],
}

impl<'w> Encoder<'w> {
    #[inline]
    pub(super) fn new(layout: Layout) -> Self {
        let mut bytes = Vec::with_capacity(FIRST_BYTES);
        if layout == Layout::Readable {
            bytes.extend(READABLE_MARK);
        }
        Self {
            unstamped: Some(bytes.len()),
            bytes,
            names: Vec::new(),
            has_extension: false,
            has_fields: false,
            has_skipped: false,
            layout,
            stream: None,
            collects_names: false,
            notes_skips: false,
            is_tag: false,
            is_too_deep: false,
            depth: 0,
            unmeasured: 0,
            wrappers: 0,
            somes: 0,
            field: (0, usize::MAX),
            place: 0,
            types: [0; PATH_LEVELS],
        }
    }

    pub(super) fn collecting_names(self) -> Self {
        Self { collects_names: true, names: Vec::with_capacity(FIRST_NAMES), ..self }
    }

    /// Tells a tally of each skipped field, in bytes that only it reads.
    pub(super) fn noting_skips(self, notes_skips: bool) -> Self {
        Self { notes_skips, ..self }
    }

    pub(super) fn streaming(self, to: &'w mut dyn Write) -> Self {
        Self { stream: Some(to), ..self }
    }

    /// Visits `value` down to the greatest depth that is encoded, and no further.
    #[inline]
    pub(super) fn write(mut self, value: &impl Serialize) -> Result<Self, BoxError> {
        let written = value.serialize(&mut self).and_then(|()| self.flush());
        if self.is_too_deep {
            return Err(TooDeep.into());
        }
        written?;
        Ok(self)
    }

    #[inline]
    fn flush(&mut self) -> Result<(), Error> {
        if let Some(at) = self.unstamped.take()
            && self.marks()
            && !token::is_marked(self.bytes.split_at(at).1)
        {
            token::stamp(&mut self.bytes, at);
        }
        if let Some(stream) = &mut self.stream {
            stream.write_all(&self.bytes).map_err(Error::custom)?;
            self.bytes.clear();
            self.field = (0, usize::MAX);
        }
        Ok(())
    }

    #[inline]
    fn marks(&self) -> bool {
        matches!(self.layout, Layout::Marked | Layout::Readable)
    }

    fn too_deep(&mut self) -> Error {
        self.is_too_deep = true;
        Error::custom(TooDeep)
    }

    /// Writes the content of a `Some` or a newtype. These take no level, but do take stack.
    fn wrapped<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        if self.wrappers >= WRAPPERS_MAX {
            return Err(self.too_deep());
        }
        self.wrappers += 1;
        let written = value.serialize(&mut *self);
        self.wrappers -= 1;
        written
    }

    /// Gives the string from `start` on the mark of a field.
    fn mark(&mut self, start: usize, is_set: bool) {
        let end = self.bytes.len();
        let string = self.bytes.get(start..).map(token::next);
        if let Some(Ok((Token::Text(name) | Token::Field { name, .. }, _))) = string {
            let length = name.len();
            token::write_prefix(&mut self.bytes, length, 1 + u8::from(is_set));
            self.bytes.extend_from_within(end - length..end);
            self.bytes.drain(start..end);
            self.field = (start, self.bytes.len());
        }
    }

    fn note(&mut self, name: u64) {
        if self.collects_names && !self.names.contains(&name) {
            self.names.push(name);
        }
    }

    /// Notes a variant, and returns the number that identifies it.
    fn variant(&mut self, name: Name, variant: Name) -> u64 {
        let own = mix(id(name), id(variant));
        self.note(mix(self.place, own));
        own
    }

    /// The path from which the parts of the type `name` go on, which takes the last `levels`. It
    /// begins anew where a type contains itself, so that a command type has few paths.
    fn base(&mut self, name: Option<Name>, levels: usize) -> u64 {
        let Some(types) = self.types.get_mut(..self.depth) else { return 0 };
        let (outer, own) = types.split_at_mut(self.depth - levels);
        let number = name.map_or(0, |it| (id(it) >> 48) as u16 | 1);
        own.fill(number);
        if name.is_some() && outer.contains(&number) { 0 } else { self.place }
    }

    /// Begins an array or a map, inside the map of its `variant` if it has one.
    #[inline]
    fn begin<'a>(
        &'a mut self,
        name: Name,
        variant: Option<Name>,
        is_map: bool,
        length: Option<usize>,
    ) -> Result<Parts<'a, 'w>, Error> {
        let levels = 1 + usize::from(variant.is_some());
        self.depth += levels;
        if self.depth > VALUE_DEPTH_MAX {
            return Err(self.too_deep());
        }
        self.has_fields |= length.is_none_or(|it| it == 0);
        let outer = self.place;
        let is_type = !name.is_empty() || is_map && length.is_none();
        let base = if self.collects_names { self.base(is_type.then_some(name), levels) } else { 0 };
        let mut own = id(name);
        if let Some(variant) = variant {
            token::write_header(&mut self.bytes, true, 1);
            own = self.variant(name, variant);
            token::write_text(&mut self.bytes, variant);
        }
        match length {
            Some(length) => token::write_header(&mut self.bytes, is_map, length),
            None => self.unmeasured += 1,
        }
        // A `Some` that is the first part must not be taken for the field's own.
        self.field = (0, usize::MAX);
        let header_at = length.is_none().then_some(self.bytes.len());
        let encoder = self;
        Ok(Parts {
            encoder,
            levels,
            is_map,
            header_at,
            count: 0,
            outer,
            base,
            own,
            key: None,
            key_at: 0,
        })
    }

    fn insert_header(&mut self, at: usize, is_map: bool, length: usize) {
        let mut header = Vec::new();
        token::write_header(&mut header, is_map, length);
        self.bytes.splice(at..at, header);
        self.unmeasured -= 1;
    }

    #[inline]
    fn leaf(&mut self) -> rmp_serde::Serializer<&mut Vec<u8>> {
        rmp_serde::Serializer::new(&mut self.bytes)
    }
}

/// Identifies a name by its address, which costs less than a hash.
#[inline]
fn id(name: Name) -> u64 {
    mix(name.as_ptr().addr() as u64, name.len() as u64)
}

/// Serde's derived code passes names and tags as `str`, and a program's strings as other types.
fn is_name<T: ?Sized>() -> bool {
    type_name::<T>() == type_name::<str>()
}

/// Writes the parts of an array or a map.
pub(super) struct Parts<'a, 'w> {
    encoder: &'a mut Encoder<'w>,
    levels: usize,
    is_map: bool,
    /// The offset for the header, if the length was not given.
    header_at: Option<usize>,
    count: usize,
    /// The encoder's `place` outside.
    outer: u64,
    /// The path from which those of the parts go on.
    base: u64,
    /// Identifies the type and the variant.
    own: u64,
    /// Identifies the key of a map that was just written, if it names a field.
    key: Option<u64>,
    /// The offset of that key, or of the name of a struct's field.
    key_at: usize,
}

impl Parts<'_, '_> {
    fn part<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.encoder.somes = 0;
        value.serialize(&mut *self.encoder)
    }

    #[inline]
    fn element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.part(value)?;
        self.count += 1;
        let Encoder { bytes, unmeasured, stream, .. } = &self.encoder;
        let is_due = stream.is_some() && bytes.len() >= PIECE_BYTES && *unmeasured == 0;
        if is_due { self.encoder.flush() } else { Ok(()) }
    }

    /// Writes a part of a tuple.
    fn position<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.encoder.place = mix(mix(self.base, self.own), self.count as u64);
        self.element(value)
    }

    /// Writes the value of the field that `key` identifies.
    #[inline]
    fn value<T: Serialize + ?Sized>(&mut self, key: u64, value: &T) -> Result<(), Error> {
        let is_tag = is_name::<T>() && (self.count == 0 || self.header_at.is_some());
        self.encoder.has_fields = true;
        self.encoder.is_tag = is_tag && self.encoder.marks();
        let place = mix(mix(self.base, self.own), key);
        self.encoder.place = place;
        self.element(value)?;
        if self.encoder.collects_names {
            self.note_field(place, is_tag);
        }
        Ok(())
    }

    /// Notes the field at `place`, which was just written.
    fn note_field(&mut self, place: u64, is_tag: bool) {
        let written = self.encoder.bytes.split_at(self.key_at).1;
        let mut state = 0;
        if is_tag {
            // The variants of this enum may have fields of the same names.
            self.own = mix(self.own, token::hash(written));
            state = self.own;
        } else if token::is_empty(written).is_ok_and(|it| !it) {
            let name = token::string(written).map_or(0, |(_, length)| length);
            state = 3 + Kind::of(written.split_at(name).1) as u64;
        }
        self.encoder.note(mix(mix(self.outer, place), state));
    }

    #[inline]
    fn field<T: Serialize + ?Sized>(&mut self, key: Name, value: &T) -> Result<(), Error> {
        let Encoder { bytes, layout, field, .. } = &mut *self.encoder;
        let start = bytes.len();
        match layout {
            Layout::Positional => {}
            Layout::Unmarked => token::write_text(bytes, key),
            Layout::Marked | Layout::Readable => {
                token::write_field(bytes, key.as_bytes(), false);
                *field = (start, bytes.len());
            }
        }
        self.key_at = start;
        self.value(id(key), value)
    }

    #[inline]
    fn finish(self) {
        self.encoder.depth -= self.levels;
        self.encoder.place = self.outer;
        if let Some(at) = self.header_at {
            self.encoder.insert_header(at, self.is_map, self.count);
        }
    }
}

macro_rules! leaves {
    ($($method:ident($type:ty))*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<(), Error> {
            self.leaf().$method(value).map_err(Error::custom)
        }
    )*};
}

impl<'a, 'w> Serializer for &'a mut Encoder<'w> {
    type Error = Error;
    type Ok = ();
    type SerializeMap = Parts<'a, 'w>;
    type SerializeSeq = Parts<'a, 'w>;
    type SerializeStruct = Parts<'a, 'w>;
    type SerializeStructVariant = Parts<'a, 'w>;
    type SerializeTuple = Parts<'a, 'w>;
    type SerializeTupleStruct = Parts<'a, 'w>;
    type SerializeTupleVariant = Parts<'a, 'w>;

    leaves! {
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_i128(i128) serialize_u128(u128) serialize_f32(f32) serialize_f64(f64)
        serialize_bool(bool) serialize_char(char) serialize_bytes(&[u8]) serialize_unit_struct(Name)
    }

    #[inline]
    fn serialize_str(self, text: &str) -> Result<(), Error> {
        if std::mem::take(&mut self.is_tag) && !text.is_empty() {
            token::write_variant(&mut self.bytes, text);
        } else {
            token::write_text(&mut self.bytes, text);
        }
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        let (start, end) = self.field;
        if end == self.bytes.len() && self.somes == 0 {
            self.mark(start, true);
        }
        self.somes += 1;
        self.wrapped(value)
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_unit(self) -> Result<(), Error> {
        if self.somes == 0 {
            return self.leaf().serialize_unit().map_err(Error::custom);
        }
        self.has_extension = true;
        let somes = u8::try_from(self.somes).map_err(|_| self.too_deep())?;
        self.bytes.extend([super::FIXEXT_1, SOME_NIL, somes]);
        Ok(())
    }

    fn serialize_unit_variant(self, name: Name, _: u32, variant: Name) -> Result<(), Error> {
        self.variant(name, variant);
        self.is_tag = self.marks();
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<(), Error> {
        if name == rmp_serde::MSGPACK_EXT_STRUCT_NAME {
            return self.leaf().serialize_newtype_struct(name, value).map_err(Error::custom);
        }
        self.wrapped(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Result<(), Error> {
        let mut parts = self.begin(name, None, true, Some(1))?;
        parts.encoder.place = mix(parts.base, parts.encoder.variant(name, variant));
        token::write_text(&mut parts.encoder.bytes, variant);
        parts.part(value).map(|()| parts.finish())
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Parts<'a, 'w>, Error> {
        self.begin("", None, false, length)
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Parts<'a, 'w>, Error> {
        self.begin("", None, true, length)
    }

    fn serialize_tuple(self, length: usize) -> Result<Parts<'a, 'w>, Error> {
        self.begin("", None, false, Some(length))
    }

    fn serialize_tuple_struct(self, name: Name, length: usize) -> Result<Parts<'a, 'w>, Error> {
        self.begin(name, None, false, Some(length))
    }

    fn serialize_tuple_variant(
        self,
        name: Name,
        _: u32,
        variant: Name,
        length: usize,
    ) -> Result<Parts<'a, 'w>, Error> {
        self.begin(name, Some(variant), false, Some(length))
    }

    #[inline]
    fn serialize_struct(self, name: Name, length: usize) -> Result<Parts<'a, 'w>, Error> {
        self.begin(name, None, self.layout != Layout::Positional, Some(length))
    }

    fn serialize_struct_variant(
        self,
        name: Name,
        _: u32,
        variant: Name,
        length: usize,
    ) -> Result<Parts<'a, 'w>, Error> {
        self.begin(name, Some(variant), self.layout != Layout::Positional, Some(length))
    }

    fn is_human_readable(&self) -> bool {
        self.layout == Layout::Readable
    }
}

macro_rules! compounds {
    ($($compound:ident::$method:ident { $($body:tt)* })*) => {$(
        impl ser::$compound for Parts<'_, '_> {
            type Error = Error;
            type Ok = ();

            compounds!(@$method $($body)*);

            #[inline]
            fn end(self) -> Result<(), Error> {
                self.finish();
                Ok(())
            }
        }
    )*};
    (@$method:ident each $write:ident) => {
        fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
            self.$write(value)
        }
    };
    (@$method:ident fields) => {
        #[inline]
        fn $method<T: Serialize + ?Sized>(&mut self, key: Name, value: &T) -> Result<(), Error> {
            self.field(key, value)
        }

        fn skip_field(&mut self, key: Name) -> Result<(), Error> {
            self.encoder.has_skipped = true;
            if self.encoder.notes_skips {
                token::write_skipped(&mut self.encoder.bytes, self.encoder.depth, key);
            }
            self.encoder.note(mix(mix(self.outer, mix(self.own, id(key))), 2));
            Ok(())
        }
    };
}

compounds! {
    SerializeSeq::serialize_element { each element }
    SerializeTuple::serialize_element { each position }
    SerializeTupleStruct::serialize_field { each position }
    SerializeTupleVariant::serialize_field { each position }
    SerializeStruct::serialize_field { fields }
    SerializeStructVariant::serialize_field { fields }
}

/// A struct with a flattened field is a map of unknown length.
impl ser::SerializeMap for Parts<'_, '_> {
    type Error = Error;
    type Ok = ();

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        let start = self.encoder.bytes.len();
        self.part(key)?;
        self.key = None;
        // No flush moves these keys: one is a single string, and the other's header waits.
        if self.encoder.marks() && (is_name::<T>() || self.header_at.is_some()) {
            // The key of a flattened map is data, so it counts whatever its value is.
            if !token::is_variant(self.encoder.bytes.split_at(start).1) {
                self.encoder.mark(start, !is_name::<T>());
            }
            let name = self.encoder.bytes.split_at(start).1;
            self.key_at = start;
            self.key = Some(if is_name::<T>() { token::hash(name) } else { 0 });
        }
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        match self.key {
            Some(key) => self.value(key, value),
            None => self.element(value),
        }
    }

    fn end(self) -> Result<(), Error> {
        self.finish();
        Ok(())
    }
}
