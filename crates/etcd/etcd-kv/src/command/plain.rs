//! Reads the usual put without the general decoder.
//!
//! Every member decodes a command twice: before it enters the log, and to apply it. The general
//! decoder takes a counted reference to the entry for each field and each level. This reader knows
//! only the form that [`Command::encode`](super::Command::encode) gives a put without flags and
//! without a caller, and leaves all other bytes to that decoder.

use bytes::Bytes;
use prost::encoding::{WireType, decode_varint};
use quorate_etcd_proto::etcdserverpb::PutRequest;

const KEY: u8 = 1 << 3 | WireType::LengthDelimited as u8;
const VALUE: u8 = 2 << 3 | WireType::LengthDelimited as u8;
const LEASE: u8 = 3 << 3 | WireType::Varint as u8;

/// The fields of such a put.
pub(super) struct PlainPut<'a> {
    key: &'a [u8],
    value: &'a [u8],
    lease: i64,
}

impl<'a> PlainPut<'a> {
    /// `None` unless `record` is only the field that begins with the byte `tag`, and that is such a
    /// put.
    pub(super) fn of(mut record: &'a [u8], tag: u8) -> Option<Self> {
        let mut put = field(&mut record, tag).filter(|_| record.is_empty())?;
        let (key, value) = (field(&mut put, KEY)?, field(&mut put, VALUE)?);
        let mut lease = 0;
        if let [LEASE, rest @ ..] = put {
            put = rest;
            lease = decode_varint(&mut put).ok()?.cast_signed();
        }
        put.is_empty().then_some(Self { key, value, lease })
    }

    /// The request, as slices of the `buffer` that it was read from.
    pub(super) fn share(&self, buffer: &Bytes) -> PutRequest {
        let (key, value) = (buffer.slice_ref(self.key), buffer.slice_ref(self.value));
        PutRequest { key, value, lease: self.lease, ..PutRequest::default() }
    }
}

/// Takes the content of the next field, if that begins with the byte `tag`.
fn field<'a>(input: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    input.split_off_first().filter(|first| **first == tag)?;
    let length = usize::try_from(decode_varint(input).ok()?).ok()?;
    input.split_off(..length)
}
