//! Protobuf's varints and fields, for the few messages that every write reads or encodes.
//!
//! `prost` handles any buffer, a byte at a time. These functions know slices and vectors, and accept
//! and produce exactly what it does.

use prost::{
    Message,
    encoding::{WireType, decode_varint},
};
use quorate_etcd_proto::etcdserverpb::ResponseHeader;

/// The first byte of a field whose number is below 16.
pub(crate) const fn key(number: u8, wire_type: WireType) -> u8 {
    number << 3 | wire_type as u8
}

/// Takes the next varint.
#[inline]
pub(crate) fn varint(input: &mut &[u8]) -> Option<u64> {
    let (number, rest) = match **input {
        [low @ ..0x80, ref rest @ ..] => (low.into(), rest),
        [low, high @ ..0x80, ref rest @ ..] => (u64::from(low & 0x7f) | u64::from(high) << 7, rest),
        _ => long_varint(input)?,
    };
    *input = rest;
    Some(number)
}

/// Apart, so that the short cases are inlined. It returns the rest, so that the caller's input can
/// stay in registers.
#[inline(never)]
fn long_varint(mut input: &[u8]) -> Option<(u64, &[u8])> {
    Some((decode_varint(&mut input).ok()?, input))
}

/// Takes a length, and that many bytes.
#[inline]
pub(crate) fn delimited<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(varint(input)?).ok()?;
    input.split_off(..length)
}

/// Takes the content of the next field, if that begins with the byte `key`.
#[inline]
pub(crate) fn field<'a>(input: &mut &'a [u8], key: u8) -> Option<&'a [u8]> {
    *input = input.strip_prefix(&[key])?;
    delimited(input)
}

/// The content of `input`, if it is one such field and nothing else.
#[inline]
pub(crate) fn only_field(mut input: &[u8], key: u8) -> Option<&[u8]> {
    field(&mut input, key).filter(|_| input.is_empty())
}

/// The byte of a varint with the bits from `shift` on, if more bytes follow.
#[inline]
fn continued(number: u64, shift: u32) -> u8 {
    last(number, shift) | 0x80
}

#[inline]
fn last(number: u64, shift: u32) -> u8 {
    (number >> shift).to_le_bytes()[0]
}

#[inline]
pub(crate) fn push_varint(number: u64, out: &mut Vec<u8>) {
    match number {
        ..0x80 => out.push(last(number, 0)),
        0x80..0x4000 => out.extend_from_slice(&[continued(number, 0), last(number, 7)]),
        0x4000.. => push_long_varint(None, number, out),
    }
}

/// Appends a byte and a varint. A short one takes one check of the capacity.
#[inline]
fn push_keyed(key: u8, number: u64, out: &mut Vec<u8>) {
    match number {
        ..0x80 => out.extend_from_slice(&[key, last(number, 0)]),
        0x80..0x4000 => out.extend_from_slice(&[key, continued(number, 0), last(number, 7)]),
        0x4000.. => push_long_varint(Some(key), number, out),
    }
}

/// Apart, so that the short cases are inlined.
#[inline(never)]
fn push_long_varint(key: Option<u8>, mut number: u64, out: &mut Vec<u8>) {
    if let Some(key) = key {
        out.push(key);
    }
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

/// Begins a field of `length` bytes, whose number is below 16.
#[inline]
pub(crate) fn push_length(number: u8, length: usize, out: &mut Vec<u8>) {
    push_keyed(key(number, WireType::LengthDelimited), length as u64, out);
}

/// Appends an integer field whose number is below 16, unless it is 0.
#[inline]
pub(crate) fn push_integer(number: u8, value: i64, out: &mut Vec<u8>) {
    if value != 0 {
        push_keyed(key(number, WireType::Varint), value.cast_unsigned(), out);
    }
}

/// Appends the header with which every response begins. Its two ids take ten bytes each.
pub fn push_header(header: &ResponseHeader, out: &mut Vec<u8>) {
    let ResponseHeader { cluster_id, member_id, revision, raft_term } = *header;
    push_length(1, header.encoded_len(), out);
    push_integer(1, cluster_id.cast_signed(), out);
    push_integer(2, member_id.cast_signed(), out);
    push_integer(3, revision, out);
    push_integer(4, raft_term.cast_signed(), out);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_are_those_of_prost() {
        for number in (0..64).flat_map(|bit| [(1 << bit) - 1, 1 << bit]).chain([u64::MAX]) {
            let mut ours = Vec::new();
            let mut theirs = Vec::new();
            push_varint(number, &mut ours);
            prost::encoding::encode_varint(number, &mut theirs);
            assert_eq!(ours, theirs);
            assert_eq!(varint(&mut &ours[..]), Some(number));
            let mut keyed = Vec::new();
            push_keyed(9, number, &mut keyed);
            assert_eq!(keyed, [&[9], &theirs[..]].concat());
        }
        for bytes in (0..=u16::MAX).map(u16::to_le_bytes) {
            let mut ours = &bytes[..];
            let mut theirs = &bytes[..];
            let number = varint(&mut ours);
            assert_eq!(number, decode_varint(&mut theirs).ok());
            assert!(number.is_none() || ours == theirs);
        }
    }
}
