//! The encoding of keys in requests, and in the bounds of regions.
//!
//! API V2 puts a mode and a keyspace id before each key. Region bounds are plain keys only for raw
//! keys of API V1; otherwise they are [`memcomparable`].

use bytes::Bytes;
use quorate_tikv_proto::KEYSPACE_PREFIX_BYTES;
pub use quorate_tikv_proto::kvrpcpb::ApiVersion;
use quorate_tikv_txn::memcomparable;

/// One of TiKV's two interfaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Keys without versions.
    Raw,
    /// Transactions.
    Txn,
}

/// The mode and API version of a client's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keyspace {
    /// The interface.
    pub mode: Mode,
    /// The version that requests name.
    pub version: ApiVersion,
}

impl Keyspace {
    /// A user's key as a request has it. Under API V2 it is in the keyspace `DEFAULT`, with id 0.
    pub fn key(self, key: Bytes) -> Bytes {
        match (self.is_v2(), self.mode) {
            (false, _) => key,
            (true, Mode::Raw) => [&b"r\0\0\0"[..], &key].concat().into(),
            (true, Mode::Txn) => [&b"x\0\0\0"[..], &key].concat().into(),
        }
    }

    /// The first key above all those of [`Keyspace::key`]; empty for no bound.
    pub fn end(self) -> Bytes {
        match (self.is_v2(), self.mode) {
            (false, _) => Bytes::new(),
            (true, Mode::Raw) => Bytes::from_static(b"r\0\0\x01"),
            (true, Mode::Txn) => Bytes::from_static(b"x\0\0\x01"),
        }
    }

    /// A request's key as PD has it.
    pub(crate) fn encode(self, key: &Bytes) -> Bytes {
        if self.has_plain_bounds() { key.clone() } else { memcomparable::encode(key).into() }
    }

    /// A region's bound as a request's key. The empty bound at either end of all keys stays empty.
    pub(crate) fn decode(self, bound: &Bytes) -> Bytes {
        if self.has_plain_bounds() || bound.is_empty() {
            return bound.clone();
        }
        // A timestamp may follow an encoded key, and a raw key of API V1 is not encoded at all.
        let encoded = memcomparable::ceiling(memcomparable::without_suffix(bound));
        let mut key = memcomparable::decode(&encoded).unwrap_or_default();
        // API V2 refuses a shorter bound, and has no key between that and the padded one.
        if self.is_v2() && key.len() < KEYSPACE_PREFIX_BYTES {
            key.resize(KEYSPACE_PREFIX_BYTES, 0);
        }
        key.into()
    }

    fn has_plain_bounds(self) -> bool {
        !self.is_v2() && self.mode == Mode::Raw
    }

    fn is_v2(self) -> bool {
        self.version == ApiVersion::V2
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
            assert_eq!(TXN.decode(&bound.into()), key);
            assert_eq!(TXN.decode(&[bound, &[7; 8]].concat().into()), key);
        }
    }

    #[test]
    fn plain_bound_is_rounded_up_for_transactions() {
        for (bound, key) in [("user42", "user42"), ("user424242", "user4242")] {
            assert_eq!(TXN.decode(&bound.into()), key);
            assert_eq!(Keyspace { mode: Mode::Raw, ..TXN }.decode(&bound.into()), bound);
        }
    }

    #[test]
    fn short_bound_is_padded_for_api_v2() {
        let raw = Keyspace { mode: Mode::Raw, version: ApiVersion::V2 };
        assert_eq!(raw.decode(&memcomparable::encode(b"ra").into()), "ra\0\0");
        assert_eq!(raw.decode(&Bytes::new()), "");
    }
}
