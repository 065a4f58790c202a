//! Reads a stored pair without the general decoder, which takes a counted reference for each field.
//!
//! This reader knows only the form that [`push_pair`](crate::push_pair) gives a pair with a key,
//! and leaves all other bytes to that decoder.

use std::ops::Range;

use bytes::{Buf, Bytes};
use prost::encoding::WireType::{LengthDelimited, Varint};
use quorate_etcd_proto::mvccpb::KeyValue;

use crate::wire::{field, key, varint};

const KEY: u8 = key(1, LengthDelimited);
const CREATE_REVISION: u8 = key(2, Varint);
const MOD_REVISION: u8 = key(3, Varint);
const VERSION: u8 = key(4, Varint);
const VALUE: u8 = key(5, LengthDelimited);
const LEASE: u8 = key(6, Varint);

/// The numbers of a pair, and the positions of its key and its value in the row.
pub(super) struct PairFields {
    key: Range<usize>,
    create_revision: i64,
    mod_revision: i64,
    version: i64,
    value: Range<usize>,
    lease: i64,
}

impl PairFields {
    /// `None` unless `row` has that form.
    #[inline]
    pub(super) fn of(row: &[u8]) -> Option<Self> {
        let mut rest = row;
        let content = |rest: &mut &[u8], key| {
            let bytes = field(rest, key)?.len();
            let end = row.len() - rest.len();
            Some(end - bytes..end)
        };
        let key = content(&mut rest, KEY)?;
        let create_revision = integer(&mut rest, CREATE_REVISION)?;
        let mod_revision = integer(&mut rest, MOD_REVISION)?;
        let version = integer(&mut rest, VERSION)?;
        let value = if rest.first() == Some(&VALUE) { content(&mut rest, VALUE)? } else { 0..0 };
        let lease = integer(&mut rest, LEASE)?;
        rest.is_empty().then_some(Self {
            key,
            create_revision,
            mod_revision,
            version,
            value,
            lease,
        })
    }

    /// The pair, as slices of the `row` that it was read from.
    #[inline]
    pub(super) fn share(self, mut row: Bytes) -> KeyValue {
        let Self { key, create_revision, mod_revision, version, value, lease } = self;
        let key = row.slice(key);
        row.truncate(value.end);
        row.advance(value.start);
        let value = if row.is_empty() { Bytes::new() } else { row };
        KeyValue { key, create_revision, mod_revision, version, value, lease }
    }
}

/// Takes the next field if that begins with the byte `key`. An absent one is 0.
#[inline]
fn integer(input: &mut &[u8], key: u8) -> Option<i64> {
    let Some(rest) = input.strip_prefix(&[key]) else { return Some(0) };
    *input = rest;
    Some(varint(input)?.cast_signed())
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    fn read(row: &[u8]) -> Option<KeyValue> {
        PairFields::of(row).map(|fields| fields.share(Bytes::copy_from_slice(row)))
    }

    #[test]
    fn pairs_and_their_damaged_forms_are_read_as_prost_does_or_not_at_all() {
        for present in 0..32 {
            let number = |bit: u8, number| if present >> bit & 1 == 1 { number } else { 0 };
            let pair = KeyValue {
                key: "key".into(),
                create_revision: number(0, 5),
                mod_revision: number(1, 70_000),
                version: number(2, 300),
                value: vec![9; if number(3, 1) == 1 { 130 } else { 0 }].into(),
                lease: number(4, -1),
            };
            let row = pair.encode_to_vec();
            assert_eq!(read(&row), Some(pair));
            let cut = (0..row.len()).map(|end| row[..end].to_vec());
            let flipped = (0..row.len() * 8).map(|bit| {
                let mut changed = row.clone();
                changed[bit / 8] ^= 1 << (bit % 8);
                changed
            });
            for other in cut.chain(flipped).chain([row.repeat(2)]) {
                assert!(read(&other).is_none_or(|it| Ok(it) == KeyValue::decode(&other[..])));
            }
        }
    }
}
