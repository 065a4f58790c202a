//! Encodes the server's header blocks.
//!
//! Only the two fields of every successful gRPC response enter the client's table, so nothing is
//! ever evicted, and no secret is compressed together with a client's text.

use http::{HeaderMap, StatusCode, header};

use super::{FIRST_DYNAMIC_INDEX, TABLE_BYTES};
use crate::server::http2::request::is_of_http1;

const CONTENT_TYPE: (&str, &str) = ("content-type", "application/grpc");
const SUCCESS: (&str, &str) = ("grpc-status", "0");
/// The index of `:status: 200` in the static table.
const STATUS_OK_INDEX: usize = 8;

/// The encoding state of one connection.
#[derive(Debug, Default)]
pub(in crate::server::http2) struct Encoder {
    /// The fields in the client's table, newest first.
    indexed: Vec<(&'static str, &'static str)>,
    table: ClientTable,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ClientTable {
    #[default]
    Used,
    /// The client has lowered its limit: the next block empties the table.
    Shrunk,
    Unused,
}

impl Encoder {
    /// Follows the client's `SETTINGS_HEADER_TABLE_SIZE`.
    pub(in crate::server::http2) fn limit_table(&mut self, bytes: u32) {
        if (bytes as usize) < TABLE_BYTES && self.table == ClientTable::Used {
            self.table = ClientTable::Shrunk;
            self.indexed.clear();
        }
    }

    /// Appends the head of a gRPC response without metadata.
    pub(in crate::server::http2) fn grpc_head(&mut self, out: &mut Vec<u8>) {
        self.begin(Some(StatusCode::OK), out);
        self.common(CONTENT_TYPE, out);
    }

    /// Appends the trailers of a successful call.
    pub(in crate::server::http2) fn success(&mut self, out: &mut Vec<u8>) {
        self.begin(None, out);
        self.common(SUCCESS, out);
    }

    /// Appends any head, or without a status any trailers.
    pub(in crate::server::http2) fn block(
        &mut self,
        status: Option<StatusCode>,
        headers: &HeaderMap,
        out: &mut Vec<u8>,
    ) {
        self.begin(status, out);
        for (name, value) in headers {
            let field = (name.as_str(), value.as_bytes());
            let is_field = |it: &(&str, &str)| field == (it.0, it.1.as_bytes());
            if let Some(common) = [CONTENT_TYPE, SUCCESS].into_iter().find(is_field) {
                self.common(common, out);
            } else if !is_of_http1(name) && name != header::TE {
                literal(0x00, field.0, field.1, out);
            }
        }
    }

    fn begin(&mut self, status: Option<StatusCode>, out: &mut Vec<u8>) {
        if self.table == ClientTable::Shrunk {
            self.table = ClientTable::Unused;
            integer(0x20, 5, 0, out);
        }
        match status {
            None => {}
            Some(StatusCode::OK) => integer(0x80, 7, STATUS_OK_INDEX, out),
            Some(other) => literal(0x00, ":status", other.as_str().as_bytes(), out),
        }
    }

    fn common(&mut self, field: (&'static str, &'static str), out: &mut Vec<u8>) {
        if let Some(age) = self.indexed.iter().position(|it| *it == field) {
            integer(0x80, 7, FIRST_DYNAMIC_INDEX + age, out);
        } else if self.table == ClientTable::Used {
            self.indexed.insert(0, field);
            literal(0x40, field.0, field.1.as_bytes(), out);
        } else {
            literal(0x00, field.0, field.1.as_bytes(), out);
        }
    }
}

fn literal(kind: u8, name: &str, value: &[u8], out: &mut Vec<u8>) {
    out.push(kind);
    for text in [name.as_bytes(), value] {
        integer(0x00, 7, text.len(), out);
        out.extend_from_slice(text);
    }
}

/// Appends an integer whose first byte has `kind` in its high bits, and `bits` bits for the value.
fn integer(kind: u8, bits: u32, value: usize, out: &mut Vec<u8>) {
    let low_byte = |value: usize| value.to_le_bytes()[0];
    let max = (1_usize << bits) - 1;
    out.push(kind | low_byte(value.min(max)));
    let Some(mut rest) = value.checked_sub(max) else { return };
    while rest >= 0x80 {
        out.push(0x80 | low_byte(rest));
        rest >>= 7;
    }
    out.push(low_byte(rest));
}
