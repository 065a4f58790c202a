//! From an encoded message to JSON, piece by piece: of a large message no more than one value is
//! held.
//!
//! The message must be encoded as this server encodes: no unknown fields, and the elements of a
//! list in a row.

use std::ops::Range;

use base64::{Engine, engine::general_purpose::STANDARD};
use prost::encoding::{WireType, decode_varint};
use quorate_etcd_proto::schema::{Field, FieldKind, MessageType};
use serde_json::Value;

/// The JSON dialect to print. All dialects leave out default values and write bytes in base64.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonDialect {
    /// Protobuf's mapping with the declared names, as etcd's gateway writes it: `range_end`.
    Declared,
    /// Protobuf's mapping with names in lower camel case: `rangeEnd`.
    CamelCase,
    /// Go's `encoding/json` on the generated structs, as etcdctl writes it: declared names, and
    /// plain numbers for 64-bit integers and enumerations.
    Go,
}

/// Go keeps a `oneof` in a field of its own. This is the only response message that has one.
const GO_ONEOF_MESSAGE: &str = "etcdserverpb.ResponseOp";

/// The bytes do not match their message type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("byte {offset} is not part of a {message}")]
pub struct PrintError {
    message: &'static str,
    offset: usize,
}

/// A whole `message` as JSON.
///
/// # Errors
/// `encoded` is no such message.
pub fn print(
    message: &'static MessageType,
    encoded: &[u8],
    dialect: JsonDialect,
) -> Result<String, PrintError> {
    let mut out = String::new();
    let mut printer = Printer::begin(message, encoded.len(), dialect, &mut out);
    let offset = printer.feed(encoded, &mut out)?;
    if printer.is_done() { Ok(out) } else { Err(PrintError { message: message.name, offset }) }
}

/// Prints one message.
#[derive(Debug)]
pub struct Printer {
    dialect: JsonDialect,
    /// The number of bytes consumed.
    offset: usize,
    /// The objects that are begun, the innermost last.
    open: Vec<OpenObject>,
}

#[derive(Debug)]
struct OpenObject {
    message: &'static MessageType,
    /// The offset after its last byte.
    end: usize,
    /// The field that was printed last.
    last: Option<&'static Field>,
    /// The text that ends it.
    closing: &'static str,
}

impl Printer {
    /// Begins a `message` of `length` bytes.
    pub fn begin(
        message: &'static MessageType,
        length: usize,
        dialect: JsonDialect,
        out: &mut String,
    ) -> Self {
        Self { dialect, offset: 0, open: vec![OpenObject::begin(message, 0..length, dialect, out)] }
    }

    /// Whether all of it is printed.
    pub fn is_done(&self) -> bool {
        self.open.is_empty()
    }

    /// Prints the complete values at the start of `input`, and returns the number of bytes
    /// consumed. The caller must feed the rest again.
    pub fn feed(&mut self, mut input: &[u8], out: &mut String) -> Result<usize, PrintError> {
        let began = self.offset;
        loop {
            while let Some(ended) = self.open.pop_if(|object| object.end == self.offset) {
                ended.end_list(out);
                out.push_str(ended.closing);
            }
            let Some(rest) = self.field(input, out)? else { return Ok(self.offset - began) };
            self.offset += input.len() - rest.len();
            input = rest;
        }
    }

    /// Prints one value, or opens one object, and returns the remaining input. `None`: the input is
    /// incomplete.
    fn field<'a>(
        &mut self,
        input: &'a [u8],
        out: &mut String,
    ) -> Result<Option<&'a [u8]>, PrintError> {
        let Some(object) = self.open.last_mut() else { return Ok(None) };
        let bad = PrintError { message: object.message.name, offset: self.offset };
        let mut rest = input;
        let Ok(key) = decode_varint(&mut rest) else { return Ok(None) };
        let Ok(number) = decode_varint(&mut rest) else { return Ok(None) };
        let mut fields = object.message.fields.iter();
        let field = fields.find(|field| u64::from(field.number) == key >> 3).ok_or(bad)?;
        if key & 7 == WireType::Varint as u64 {
            object.begin_value(field, self.dialect, out);
            out.push_str(&scalar(field.kind, number, self.dialect).ok_or(bad)?);
            return Ok(Some(rest));
        }
        let length = usize::try_from(number).map_err(|_| bad)?;
        let end = length.saturating_add(self.offset + input.len() - rest.len());
        if key & 7 != WireType::LengthDelimited as u64 || end > object.end {
            return Err(bad);
        }
        if let FieldKind::Message(message) = field.kind {
            object.begin_value(field, self.dialect, out);
            self.open.push(OpenObject::begin(message, end - length..end, self.dialect, out));
            return Ok(Some(rest));
        }
        let Some((content, rest)) = rest.split_at_checked(length) else { return Ok(None) };
        object.begin_value(field, self.dialect, out);
        delimited(field.kind, content, self.dialect, out).ok_or(bad)?;
        Ok(Some(rest))
    }
}

impl OpenObject {
    /// Prints the start of the `message` that is encoded at these `offsets`.
    fn begin(
        message: &'static MessageType,
        offsets: Range<usize>,
        dialect: JsonDialect,
        out: &mut String,
    ) -> Self {
        let has_wrapper = dialect == JsonDialect::Go && message.name == GO_ONEOF_MESSAGE;
        let (opening, closing) = match (has_wrapper, offsets.is_empty()) {
            (false, _) => ("{", "}"),
            (true, false) => (r#"{"Response":{"#, "}}"),
            (true, true) => (r#"{"Response":null"#, "}"),
        };
        out.push_str(opening);
        Self { message, end: offsets.end, last: None, closing }
    }

    /// Prints the separators and the name between the last value and a value of `field`.
    fn begin_value(&mut self, field: &'static Field, dialect: JsonDialect, out: &mut String) {
        if let Some(last) = self.last {
            if last.number == field.number && field.is_repeated {
                return out.push(',');
            }
            self.end_list(out);
            out.push(',');
        }
        let name = if dialect == JsonDialect::CamelCase { field.json_name } else { field.name };
        out.extend(["\"", name, if field.is_repeated { "\":[" } else { "\":" }]);
        self.last = Some(field);
    }

    fn end_list(&self, out: &mut String) {
        if self.last.is_some_and(|last| last.is_repeated) {
            out.push(']');
        }
    }
}

/// Prints bytes, a string, or packed numbers.
fn delimited(
    kind: FieldKind,
    mut content: &[u8],
    dialect: JsonDialect,
    out: &mut String,
) -> Option<()> {
    if let FieldKind::Bytes = kind {
        out.push('"');
        STANDARD.encode_string(content, out);
        out.push('"');
    } else if let FieldKind::String = kind {
        out.push_str(&Value::from(str::from_utf8(content).ok()?).to_string());
    } else {
        while !content.is_empty() {
            out.push_str(&scalar(kind, decode_varint(&mut content).ok()?, dialect)?);
            out.extend((!content.is_empty()).then_some(','));
        }
    }
    Some(())
}

fn scalar(kind: FieldKind, varint: u64, dialect: JsonDialect) -> Option<String> {
    let signed = varint.cast_signed();
    Some(match kind {
        FieldKind::Bool => (varint != 0).to_string(),
        FieldKind::Int32 | FieldKind::Uint32 => signed.to_string(),
        FieldKind::Int64 | FieldKind::Enum(_) if dialect == JsonDialect::Go => signed.to_string(),
        FieldKind::Uint64 if dialect == JsonDialect::Go => varint.to_string(),
        FieldKind::Int64 => format!("\"{signed}\""),
        FieldKind::Uint64 => format!("\"{varint}\""),
        FieldKind::Enum(values) => {
            let known = values.iter().find(|(_, number)| i64::from(*number) == signed);
            known.map_or_else(|| signed.to_string(), |(name, _)| format!("\"{name}\""))
        }
        FieldKind::String | FieldKind::Bytes | FieldKind::Message(_) => return None,
    })
}
