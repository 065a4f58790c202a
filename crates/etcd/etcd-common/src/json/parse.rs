//! From JSON to an encoded message, as lenient as Go's `protojson` with `DiscardUnknown`.

use std::fmt;

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use prost::encoding::{WireType, encode_key, encode_varint};
use quorate_etcd_proto::schema::{Field, FieldKind, MessageType};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_allow_trailing_bits(true)
    .with_decode_padding_mode(DecodePaddingMode::Indifferent);
const STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LENIENT);
const URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT);

/// The maximum number of characters of a bad value shown in an error.
const SHOWN_MAX: usize = 64;
/// Below 2^53, a floating-point number represents every integer exactly.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// Encodes the object at the start of `json` as a `message`.
///
/// # Errors
/// The parse error, with line and column. More than 128 levels of nesting are an error.
pub fn parse(message: &'static MessageType, json: &[u8]) -> serde_json::Result<Vec<u8>> {
    serde_json::Deserializer::from_slice(json).deserialize_map(Object(message))
}

/// Parses an object and returns it encoded.
struct Object(&'static MessageType);

impl<'de> Visitor<'de> for Object {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object of type {}", self.0.name)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Vec<u8>, A::Error> {
        let mut out = Vec::new();
        let mut numbers = Vec::new();
        let mut oneofs = Vec::new();
        while let Some(name) = map.next_key::<String>()? {
            let is_named = |field: &&Field| field.name == name || field.json_name == name;
            let Some(field) = self.0.fields.iter().find(is_named) else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            if numbers.contains(&field.number) {
                return Err(Error::custom(format!("duplicate field {name:?}")));
            }
            numbers.push(field.number);
            let before = out.len();
            map.next_value_seed(FieldValue { field, is_element: false, out: &mut out })?;
            if let Some(oneof) = field.oneof.filter(|_| out.len() > before) {
                if oneofs.contains(&oneof) {
                    return Err(Error::custom(format!("the oneof of {name:?} is already set")));
                }
                oneofs.push(oneof);
            }
        }
        Ok(out)
    }
}

/// Reads the value of a field, or one element of its list, and appends it to `out`.
struct FieldValue<'a> {
    field: &'static Field,
    is_element: bool,
    out: &'a mut Vec<u8>,
}

impl FieldValue<'_> {
    /// The type of the single value that is expected; `None`: a list is.
    fn kind(&self) -> Option<FieldKind> {
        (self.is_element || !self.field.is_repeated).then_some(self.field.kind)
    }

    fn invalid<E: Error>(&self, value: impl fmt::Display) -> E {
        E::custom(format!("invalid value for field {}: {value}", self.field.name))
    }

    fn put_varint(&mut self, value: u64) {
        encode_key(self.field.number, WireType::Varint, self.out);
        encode_varint(value, self.out);
    }

    fn put_bytes(&mut self, bytes: &[u8]) {
        encode_key(self.field.number, WireType::LengthDelimited, self.out);
        encode_varint(bytes.len() as u64, self.out);
        self.out.extend_from_slice(bytes);
    }

    /// `None`: the field can't hold it.
    fn put_integer(&mut self, value: i128) -> Option<()> {
        self.put_varint(match self.kind()? {
            FieldKind::Int32 | FieldKind::Enum(_) => {
                i64::from(i32::try_from(value).ok()?).cast_unsigned()
            }
            FieldKind::Int64 => i64::try_from(value).ok()?.cast_unsigned(),
            FieldKind::Uint32 => u32::try_from(value).ok()?.into(),
            FieldKind::Uint64 => u64::try_from(value).ok()?,
            FieldKind::Bool | FieldKind::String | FieldKind::Bytes | FieldKind::Message(_) => {
                return None;
            }
        });
        Some(())
    }

    /// `None`: the field can't hold it.
    fn put_text(&mut self, text: &str) -> Option<()> {
        match self.kind()? {
            FieldKind::String => self.put_bytes(text.as_bytes()),
            FieldKind::Bytes => self.put_bytes(&from_base64(text)?),
            // An unknown name is dropped, as an unknown field is.
            FieldKind::Enum(values) => {
                if let Some((_, number)) = values.iter().find(|(name, _)| *name == text) {
                    self.put_integer((*number).into())?;
                }
            }
            FieldKind::Int32 | FieldKind::Int64 | FieldKind::Uint32 | FieldKind::Uint64 => {
                let number: serde_json::Number = text.parse().ok()?;
                self.put_integer(number.as_i128().or_else(|| whole(number.as_f64()?))?)?;
            }
            FieldKind::Bool | FieldKind::Message(_) => return None,
        }
        Some(())
    }
}

impl<'de> DeserializeSeed<'de> for FieldValue<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for FieldValue<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a value for field {}", self.field.name)
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        if self.is_element { Err(self.invalid("null")) } else { Ok(()) }
    }

    fn visit_bool<E: Error>(mut self, value: bool) -> Result<(), E> {
        let Some(FieldKind::Bool) = self.kind() else { return Err(self.invalid(value)) };
        self.put_varint(value.into());
        Ok(())
    }

    fn visit_i64<E: Error>(mut self, value: i64) -> Result<(), E> {
        self.put_integer(value.into()).ok_or_else(|| self.invalid(value))
    }

    fn visit_u64<E: Error>(mut self, value: u64) -> Result<(), E> {
        self.put_integer(value.into()).ok_or_else(|| self.invalid(value))
    }

    fn visit_f64<E: Error>(mut self, value: f64) -> Result<(), E> {
        whole(value).and_then(|whole| self.put_integer(whole)).ok_or_else(|| self.invalid(value))
    }

    fn visit_str<E: Error>(mut self, text: &str) -> Result<(), E> {
        self.put_text(text).ok_or_else(|| self.invalid(format!("\"{text:.SHOWN_MAX$}\"")))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        if self.kind().is_some() {
            return Err(self.invalid("a list"));
        }
        let Self { field, out, .. } = self;
        while list.next_element_seed(FieldValue { field, is_element: true, out })?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, map: A) -> Result<(), A::Error> {
        let Some(FieldKind::Message(message)) = self.kind() else {
            return Err(self.invalid("an object"));
        };
        self.put_bytes(&Object(message).visit_map(map)?);
        Ok(())
    }
}

/// `1e3` and `10.0` are whole numbers.
#[expect(clippy::cast_possible_truncation, reason = "it is whole, and small enough")]
fn whole(value: f64) -> Option<i128> {
    (value.fract() == 0.0 && value.abs() < EXACT_MAX).then_some(value as i128)
}

/// Either alphabet, with padding or without, in one line or several.
fn from_base64(text: &str) -> Option<Vec<u8>> {
    let lines = || text.replace(['\r', '\n'], "");
    let decoded = STANDARD.decode(text).or_else(|_| STANDARD.decode(lines()));
    decoded.or_else(|_| URL_SAFE.decode(lines())).ok()
}
