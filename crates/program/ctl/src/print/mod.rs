//! The five output formats, and the parts that responses have in common.
//!
//! `json` and `table` support the formats of those names.

mod generic;
pub(crate) mod json;
mod table;
pub(crate) mod units;

use std::{
    fmt::{self, Write as _},
    io::{self, Write as _},
};

use prost::Message;
use quorate_cli_common::{
    CliError, go,
    terminal::{self, Screen},
};
use quorate_etcd_proto::{
    etcdserverpb::{LeaseRevokeResponse, ResponseHeader},
    mvccpb::KeyValue,
};
use serde::Serialize;
use time::{UtcDateTime, macros::format_description};

pub use self::generic::{PdListing, Shown, plain};
pub use self::table::Table;
use crate::{args::coded, exit};

/// An output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Plain text.
    Simple,
    /// One JSON object per line, with byte strings in base64.
    Json,
    /// One field per line.
    Fields,
    /// A table. Only some responses support it.
    Table,
    /// The server's protobuf message, if the response is one.
    Protobuf,
}

/// Parses the name of an output format.
///
/// # Errors
/// The name is unknown.
pub(crate) fn format_named(name: &str) -> Result<Format, CliError> {
    match name {
        "simple" => Ok(Format::Simple),
        "json" => Ok(Format::Json),
        "fields" => Ok(Format::Fields),
        "table" => Ok(Format::Table),
        "protobuf" => Ok(Format::Protobuf),
        _ if terminal::stands_in_for_etcd() => {
            Err(coded(exit::FEATURE, "unsupported output format"))
        }
        _ => Err(coded(exit::FEATURE, format!("unsupported output format {name:?}"))),
    }
}

/// A response that can be printed in each output format.
pub trait Answer {
    /// Writes the `simple` format.
    fn simple(&self, out: &mut Lines);
    /// Writes the `fields` format.
    fn fields(&self, out: &mut Lines);
    /// The value for the `json` format.
    fn json(&self) -> impl Serialize;
    /// The `table` format, if it is supported.
    fn table(&self) -> Option<Table> {
        None
    }
    /// The `protobuf` format, if it is supported.
    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }
}

/// Unix milliseconds in the form of RFC 3339.
pub fn shown_time(time_ms: u64) -> String {
    let form =
        format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");
    let time = UtcDateTime::from_unix_timestamp_nanos(i128::from(time_ms) * 1_000_000).ok();
    time.and_then(|time| time.format(form).ok()).unwrap_or_else(|| format!("{time_ms} ms"))
}

/// A key or a name as one word of a line: as it is, or quoted if it could be misread.
pub fn shown_text(bytes: &[u8]) -> String {
    let quoted = go::quoted_visibly(bytes);
    let inner = quoted.get(1..quoted.len().saturating_sub(1)).unwrap_or_default();
    let is_plain = inner.as_bytes() == bytes && !inner.contains(' ') && !inner.starts_with('(');
    if is_plain && !bytes.is_empty() { inner.to_owned() } else { quoted }
}

/// A response that has only a header.
#[derive(Debug)]
pub struct Done {
    /// The line that the `simple` format prints.
    pub text: String,
    /// The response's header, for the other formats.
    pub header: Option<ResponseHeader>,
}

impl Answer for Done {
    fn simple(&self, out: &mut Lines) {
        out.line(&self.text);
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.header.as_ref());
    }

    fn json(&self) -> impl Serialize {
        json::with_header(self.header.as_ref(), ())
    }

    /// All such messages are encoded alike.
    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(LeaseRevokeResponse { header: self.header }.encode_to_vec())
    }
}

/// Buffered output.
#[derive(Debug, Default)]
pub struct Lines {
    bytes: Vec<u8>,
    hex: bool,
}

impl Lines {
    /// An empty buffer. With `hex`, byte strings are written in hexadecimal.
    pub fn new(hex: bool) -> Self {
        Self { bytes: Vec::new(), hex }
    }

    /// Adds a line.
    pub fn line(&mut self, text: impl fmt::Display) {
        // Writing to memory does not fail.
        let _ = writeln!(self.bytes, "{text}");
    }

    /// Adds a line that holds a byte string, as it is or in hexadecimal.
    pub fn bytes(&mut self, bytes: &[u8]) {
        if self.hex {
            let mut text = String::new();
            for byte in bytes {
                let _ = write!(text, "\\x{byte:02x}");
            }
            self.line(text);
        } else {
            self.bytes.extend_from_slice(bytes);
            self.bytes.push(b'\n');
        }
    }

    /// Adds a field.
    pub fn field(&mut self, name: &str, value: impl fmt::Display) {
        self.line(format_args!("\"{name}\" : {value}"));
    }

    /// Adds a field that holds text.
    pub fn quoted(&mut self, name: &str, value: &[u8]) {
        self.field(name, go::quoted(value));
    }

    /// Adds a field that holds a list of strings.
    pub fn names(&mut self, name: &str, values: &[String]) {
        let quoted = values.iter().map(|value| go::quoted(value.as_bytes()));
        self.line(quoted.fold(format!("\"{name}\" :"), |line, value| line + " " + &value));
    }

    /// Adds a field that holds a cluster or member id.
    pub fn id(&mut self, name: &str, id: u64) {
        if self.hex { self.field(name, format_args!("{id:x}")) } else { self.field(name, id) }
    }

    /// Adds a field that holds a lease's id.
    pub(crate) fn lease(&mut self, name: &str, id: i64) {
        if self.hex { self.field(name, format_args!("{id:016x}")) } else { self.field(name, id) }
    }

    /// Adds the fields of a header.
    pub fn header(&mut self, header: Option<&ResponseHeader>) {
        let header = header.copied().unwrap_or_default();
        self.id("ClusterID", header.cluster_id);
        self.id("MemberID", header.member_id);
        if header.revision > 0 {
            self.field("Revision", header.revision);
        }
        self.field("RaftTerm", header.raft_term);
    }

    /// Adds the fields of a key-value pair, with `prefix` before their names.
    pub(crate) fn key_value(&mut self, prefix: &str, kv: &KeyValue) {
        self.quoted(&format!("{prefix}Key"), &kv.key);
        self.field(&format!("{prefix}CreateRevision"), kv.create_revision);
        self.field(&format!("{prefix}ModRevision"), kv.mod_revision);
        self.field(&format!("{prefix}Version"), kv.version);
        self.quoted(&format!("{prefix}Value"), &kv.value);
        self.lease(&format!("{prefix}Lease"), kv.lease);
    }

    /// Adds a key and its value, a line each.
    pub(crate) fn pair(&mut self, kv: &KeyValue) {
        self.bytes(&kv.key);
        self.bytes(&kv.value);
    }

    /// Writes everything to standard output.
    ///
    /// # Errors
    /// The write fails.
    pub fn flush(&mut self) -> io::Result<()> {
        let mut out = io::stdout().lock();
        out.write_all(&self.bytes)?;
        self.bytes.clear();
        out.flush()
    }
}

/// Writes `answer` to standard output.
///
/// # Errors
/// The response does not support the format, or the write fails.
pub fn show(format: Format, hex: bool, answer: &impl Answer) -> Result<(), CliError> {
    Ok(render(format, hex, answer)?.flush()?)
}

/// Writes `answer` to memory.
///
/// # Errors
/// The response does not support the format.
fn render(format: Format, hex: bool, answer: &impl Answer) -> Result<Lines, CliError> {
    let mut out = Lines::new(hex);
    let unsupported = |name| coded(exit::FEATURE, format!("{name} not supported as output format"));
    match format {
        Format::Simple => answer.simple(&mut out),
        Format::Fields => answer.fields(&mut out),
        Format::Json => out.line(json_text(&answer.json())?),
        Format::Table => out.line(
            answer.table().ok_or_else(|| unsupported("table"))?.draw(Screen::of(&io::stdout())),
        ),
        Format::Protobuf => out.bytes = answer.protobuf().ok_or_else(|| unsupported("protobuf"))?,
    }
    Ok(out)
}

/// Serializes JSON as Go does, which escapes `<`, `>` and `&`.
fn json_text(value: &impl Serialize) -> Result<String, CliError> {
    let text = serde_json::to_string(value).map_err(anyhow::Error::from)?;
    Ok(text.replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026"))
}

#[cfg(test)]
mod tests;
