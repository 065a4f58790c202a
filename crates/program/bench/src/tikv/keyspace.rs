//! How a load's keys are written in a request, and at the bounds of regions.
//!
//! Version 2 of the API puts a mode and a keyspace before each key. Bounds are the keys themselves only for raw keys of version 1;
//! otherwise they are *memcomparable*: groups of eight bytes, the last filled with zeros, each followed by 255 less the number of those.

use anyhow::{Result, bail};
use bytes::Bytes;

const GROUP_BYTES: usize = 8;
/// What follows a group that holds so many bytes of the key.
const MARKERS: [u8; GROUP_BYTES + 1] = [247, 248, 249, 250, 251, 252, 253, 254, 255];

/// Which of TiKV's two interfaces is spoken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Raw,
    Txn,
}

/// With the numbers of `kvrpcpb.APIVersion`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ApiVersion {
    V1 = 0,
    V2 = 2,
}

/// Under version 2 it is the one called `DEFAULT`, whose id is 0.
#[derive(Clone, Copy, Debug)]
pub(super) struct Keyspace {
    pub(super) mode: Mode,
    pub(super) version: ApiVersion,
}

impl Keyspace {
    /// As requests have it.
    pub(super) fn key(self, key: Bytes) -> Bytes {
        match (self.version, self.mode) {
            (ApiVersion::V1, _) => key,
            (ApiVersion::V2, Mode::Raw) => [&b"r\0\0\0"[..], &key].concat().into(),
            (ApiVersion::V2, Mode::Txn) => [&b"x\0\0\0"[..], &key].concat().into(),
        }
    }

    /// The first key of a request behind the keyspace; empty for no bound.
    pub(super) fn end(self) -> Bytes {
        match (self.version, self.mode) {
            (ApiVersion::V1, _) => Bytes::new(),
            (ApiVersion::V2, Mode::Raw) => Bytes::from_static(b"r\0\0\x01"),
            (ApiVersion::V2, Mode::Txn) => Bytes::from_static(b"x\0\0\x01"),
        }
    }

    /// A request's key as PD has it.
    pub(super) fn encode(self, key: &Bytes) -> Bytes {
        if self.has_plain_bounds() {
            return key.clone();
        }
        let mut encoded = Vec::new();
        let empty_last = key.len().is_multiple_of(GROUP_BYTES).then_some(&[][..]);
        for group in key.chunks(GROUP_BYTES).chain(empty_last) {
            encoded.extend(group.iter().chain(&[0; GROUP_BYTES]).take(GROUP_BYTES));
            encoded.extend(MARKERS.get(group.len()));
        }
        encoded.into()
    }

    /// A region's bound as requests have it. The empty one, at either end of all keys, stays so.
    pub(super) fn decode(self, bound: &Bytes) -> Result<Bytes> {
        if self.has_plain_bounds() || bound.is_empty() {
            return Ok(bound.clone());
        }
        let mut key = Vec::new();
        for [group @ .., marker] in bound.as_chunks::<{ GROUP_BYTES + 1 }>().0 {
            let Some(used) = MARKERS.iter().position(|it| it == marker) else { break };
            key.extend(group.iter().take(used));
            if used < GROUP_BYTES {
                return Ok(key.into());
            }
        }
        bail!("a region is bounded by the raw key {bound:?}")
    }

    fn has_plain_bounds(self) -> bool {
        (self.version, self.mode) == (ApiVersion::V1, Mode::Raw)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TXN: Keyspace = Keyspace { mode: Mode::Txn, version: ApiVersion::V1 };

    #[test]
    fn bounds_are_memcomparable() {
        let pairs: [(&[u8], &[u8]); 3] = [
            (b"", b"\0\0\0\0\0\0\0\0\xf7"),
            (b"abc", b"abc\0\0\0\0\0\xfa"),
            (b"12345678", b"12345678\xff\0\0\0\0\0\0\0\0\xf7"),
        ];
        for (key, bound) in pairs {
            assert_eq!(TXN.encode(&key.into()), bound);
            assert_eq!(TXN.decode(&bound.into()).unwrap(), key);
        }
    }

    #[test]
    fn a_raw_bound_is_an_error_for_transactions() {
        for bound in [&b"user42"[..], b"user424242", b"12345678\xff"] {
            assert!(TXN.decode(&bound.into()).is_err(), "{bound:?}");
        }
    }
}
