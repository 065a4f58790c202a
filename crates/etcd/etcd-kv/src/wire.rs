//! Protobuf's varints and fields, for the few messages that every write reads or encodes.
//!
//! `prost` handles any buffer, a byte at a time. These functions know slices and vectors, and accept
//! and produce exactly what it does.

use prost::encoding::{WireType, decode_varint};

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
        _ => return long_varint(input),
    };
    *input = rest;
    Some(number)
}

/// Apart, so that the short cases are inlined.
#[inline(never)]
fn long_varint(input: &mut &[u8]) -> Option<u64> {
    decode_varint(input).ok()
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

#[inline]
pub(crate) fn push_varint(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

/// Begins a field of `length` bytes, whose number is below 16.
#[inline]
pub(crate) fn push_length(number: u8, length: usize, out: &mut Vec<u8>) {
    out.push(key(number, WireType::LengthDelimited));
    push_varint(length as u64, out);
}

/// Appends an integer field whose number is below 16, unless it is 0.
#[inline]
pub(crate) fn push_integer(number: u8, value: i64, out: &mut Vec<u8>) {
    if value != 0 {
        out.push(key(number, WireType::Varint));
        push_varint(value.cast_unsigned(), out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_are_those_of_prost() {
        for number in (0..64).flat_map(|bit| [(1 << bit) - 1, 1 << bit]).chain([u64::MAX]) {
            let (mut ours, mut theirs) = (Vec::new(), Vec::new());
            push_varint(number, &mut ours);
            prost::encoding::encode_varint(number, &mut theirs);
            assert_eq!(ours, theirs);
            assert_eq!(varint(&mut &ours[..]), Some(number));
        }
        for bytes in (0..=u16::MAX).map(u16::to_le_bytes) {
            let (mut ours, mut theirs) = (&bytes[..], &bytes[..]);
            let number = varint(&mut ours);
            assert_eq!(number, decode_varint(&mut theirs).ok());
            assert!(number.is_none() || ours == theirs);
        }
    }
}
