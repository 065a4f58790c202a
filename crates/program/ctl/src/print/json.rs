//! JSON as etcdctl prints it: fields in their order, default values left out, bytes in base64.
//!
//! A [`message`] of etcd's API goes through the schema-driven printer of `quorate-etcd-api`. The
//! types here are for output that differs from the message: a flattened header, or hexadecimal ids.

use prost::Message;
use quorate_etcd_common::json::{self, JsonDialect};
use quorate_etcd_proto::{etcdserverpb::ResponseHeader, schema};
use serde::{Serialize, Serializer, ser::Error};
use serde_json::value::RawValue;

/// A protobuf message that serializes as Go's `encoding/json` would write it.
#[derive(Debug)]
pub(crate) struct MessageJson {
    name: &'static str,
    encoded: Vec<u8>,
}

/// Wraps `message` for JSON. `name` is its qualified type name, such as `etcdserverpb.PutResponse`.
pub(crate) fn message(name: &'static str, message: &impl Message) -> MessageJson {
    MessageJson { name, encoded: message.encode_to_vec() }
}

impl Serialize for MessageJson {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let unknown = || S::Error::custom(format_args!("no message is named {}", self.name));
        let message = schema::message(self.name).ok_or_else(unknown)?;
        let text =
            json::print(message, &self.encoded, JsonDialect::Go).map_err(S::Error::custom)?;
        RawValue::from_string(text).map_err(S::Error::custom)?.serialize(serializer)
    }
}

/// Whether a value is the default, which Go omits.
pub(crate) fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A response's header.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Header {
    #[serde(skip_serializing_if = "is_zero")]
    cluster_id: Id,
    #[serde(skip_serializing_if = "is_zero")]
    member_id: Id,
    #[serde(skip_serializing_if = "is_zero")]
    revision: i64,
    #[serde(skip_serializing_if = "is_zero")]
    raft_term: u64,
}

/// A cluster or member id. `--hex` makes it hexadecimal in responses about members, and affects no
/// other JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub(crate) enum Id {
    Number(u64),
    Hex(String),
}

impl Id {
    /// An id, in hexadecimal if `hex` is set.
    pub(crate) fn new(id: u64, hex: bool) -> Self {
        if hex { Self::Hex(format!("{id:x}")) } else { Self::Number(id) }
    }
}

impl Default for Id {
    fn default() -> Self {
        Self::Number(0)
    }
}

/// The header of a response.
pub(crate) fn header(header: Option<&ResponseHeader>) -> Option<Header> {
    header_in(header, false)
}

/// The header of a response, with hexadecimal ids if `hex` is set.
pub(crate) fn header_in(header: Option<&ResponseHeader>, hex: bool) -> Option<Header> {
    header.map(|header| Header {
        cluster_id: Id::new(header.cluster_id, hex),
        member_id: Id::new(header.member_id, hex),
        revision: header.revision,
        raft_term: header.raft_term,
    })
}

/// A header, followed by the fields of `own`.
#[derive(Debug, Serialize)]
pub(crate) struct WithHeader<T> {
    #[serde(skip_serializing_if = "Option::is_none")]
    header: Option<Header>,
    #[serde(flatten)]
    own: T,
}

/// Puts a header before the fields of `own`.
pub(crate) fn with_header<T>(first: Option<&ResponseHeader>, own: T) -> WithHeader<T> {
    WithHeader { header: header(first), own }
}
