//! The tables, and the one ordered space of region keys that they share.
//!
//! A region is the same range of stored keys in every table. A boundary is a [`memcomparable`]
//! string, or a plain key of API V1's raw clients that does not begin with one.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use quorate_engine::{Direction, Error, KeyBounds, Table, View, is_empty_range};

use crate::memcomparable;

quorate_engine::replicated_tables! {
    const REGION_TABLES;
    /// The declarations of a region's rows.
    pub const REPLICATED;

    pub(crate) const LOCK = "txn_lock" {
        /// A backup resolves them, and has their outcomes.
        LOCKS = b"" =>
            backup: Dropped, archive: Dropped, standby: Dropped, recovery: Copied;
    }

    pub(crate) const WRITE = "txn_write" {
        /// A restore commits each key's value again, without its older versions.
        VERSIONS = b"" =>
            backup: Rebuilt, archive: Rebuilt, standby: Dropped, recovery: Copied;
    }

    pub(crate) const DEFAULT = "txn_default" {
        LONG_VALUES = b"" =>
            backup: Rebuilt, archive: Rebuilt, standby: Dropped, recovery: Copied;
    }

    pub(crate) const GARBAGE = "txn_garbage" {
        GARBAGE_KEYS = b"" =>
            backup: Dropped, archive: Dropped, standby: Dropped, recovery: Copied;
    }

    pub(crate) const RAW_V2 = "raw2_default" {
        /// A restore puts raw keys again, with their remaining TTLs.
        RAW_V2_PAIRS = b"" =>
            backup: Rebuilt, archive: Rebuilt, standby: Dropped, recovery: Copied;
    }

    pub(crate) const RAW_V2_EXPIRY = "raw2_expiry" {
        RAW_V2_EXPIRIES = b"" =>
            backup: Rebuilt, archive: Rebuilt, standby: Dropped, recovery: Copied;
    }

    pub(crate) const RAW_V1 = "raw1_default" {
        RAW_V1_PAIRS = b"" =>
            backup: Rebuilt, archive: Rebuilt, standby: Dropped, recovery: Copied;
    }

    pub(crate) const RAW_V1_EXPIRY = "raw1_expiry" {
        RAW_V1_EXPIRIES = b"" =>
            backup: Rebuilt, archive: Rebuilt, standby: Dropped, recovery: Copied;
    }

    pub(crate) const RAW_V1_LOCK = "raw1_lock" {
        RAW_V1_LOCK_PAIRS = b"" =>
            backup: Copied, archive: Copied, standby: Dropped, recovery: Copied;
    }

    pub(crate) const RAW_V1_WRITE = "raw1_write" {
        RAW_V1_WRITE_PAIRS = b"" =>
            backup: Copied, archive: Copied, standby: Dropped, recovery: Copied;
    }
}

/// All tables that hold a region's data.
pub const TABLES: &[Table] = &REGION_TABLES;

/// The tables in which a key's versions are scanned, each with the unit of length of its keys
/// without a timestamp. All other rows are looked up by their whole keys.
#[expect(clippy::cast_possible_truncation, reason = "the unit is 9")]
pub const PARTLY_VERSIONED: &[(Table, u16)] = &[(WRITE, memcomparable::UNIT_BYTES as u16)];

/// The first byte of API V2's raw keys.
pub(crate) const RAW_MODE: u8 = b'r';

/// The first byte of API V2's transactional keys.
pub(crate) const TXN_MODE: u8 = b'x';

/// A range of region keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySpan {
    /// The first key inside.
    pub start: Bytes,
    /// The first key after it; empty for no bound.
    pub end: Bytes,
}

impl KeySpan {
    /// The keys from `start` up to `end`, which is empty for no bound.
    pub fn new(start: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        Self { start: start.into(), end: end.into() }
    }

    /// Whether the region key `key` is inside.
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && (self.end.is_empty() || *key < *self.end)
    }

    /// Whether no key is inside.
    pub fn is_empty(&self) -> bool {
        !self.end.is_empty() && self.start >= self.end
    }

    /// The keys that are in both.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let ends = [&self.end, &other.end].into_iter().filter(|end| !end.is_empty());
        Self {
            start: (&self.start).max(&other.start).clone(),
            end: ends.min().cloned().unwrap_or_default(),
        }
    }

    /// The same range for an engine's scan.
    pub fn bounds(&self) -> KeyBounds<'_> {
        let end = if self.end.is_empty() { Bound::Unbounded } else { Bound::Excluded(&*self.end) };
        (Bound::Included(&self.start), end)
    }

    /// The region keys of a range of clients' keys that are stored encoded.
    pub(crate) fn encoded(start: &[u8], end: &[u8]) -> Self {
        let end = if end.is_empty() { Vec::new() } else { memcomparable::encode(end) };
        Self::new(memcomparable::encode(start), end)
    }

    /// The part from `start` on.
    pub(crate) fn starting_at(&self, start: &Bytes) -> Self {
        Self { start: (&self.start).max(start).clone(), end: self.end.clone() }
    }
}

/// A valid region boundary near `stored_key`, which keeps all rows of a key together. The caller
/// must check that it is inside the region.
pub fn boundary(table: Table, stored_key: &[u8]) -> Vec<u8> {
    if [RAW_V1, RAW_V1_EXPIRY, RAW_V1_LOCK, RAW_V1_WRITE].contains(&table) {
        return memcomparable::without_suffix(stored_key).to_vec();
    }
    memcomparable::floor(row_key(table, stored_key))
}

/// The boundaries of a new cluster's regions, ascending: those of the default keyspace, and a last
/// one above ordinary keys. The Rust client's raw scan starts over when it reaches an unbounded
/// region, so that region must stay empty.
pub fn bootstrap_boundaries() -> Vec<Vec<u8>> {
    let mut boundaries = keyspace_boundaries(0).to_vec();
    boundaries.push(memcomparable::encode(&[0xFF; 8]));
    boundaries
}

/// Start and end of the raw keys of a keyspace, then of its transactional keys. Ids have 24 bits.
pub fn keyspace_boundaries(keyspace_id: u32) -> [Vec<u8>; 4] {
    [(RAW_MODE, 0), (RAW_MODE, 1), (TXN_MODE, 0), (TXN_MODE, 1)].map(|(mode, offset)| {
        let prefix = (u32::from(mode) << 24) + (keyspace_id & 0xFF_FFFF) + offset;
        memcomparable::encode(&prefix.to_be_bytes())
    })
}

/// The stored key of `key`'s row at `ts`. Newer rows sort first.
pub(crate) fn versioned(key: &[u8], ts: u64) -> Vec<u8> {
    [key, &(!ts).to_be_bytes()].concat()
}

/// `stored_key` without its timestamp.
pub(crate) fn row_key(table: Table, stored_key: &[u8]) -> &[u8] {
    if table == WRITE || table == DEFAULT {
        stored_key.as_chunks::<{ memcomparable::UNIT_BYTES }>().0.as_flattened()
    } else {
        stored_key
    }
}

/// The client's key of an encoded key in `table`.
pub(crate) fn decode_key(table: Table, key: &[u8]) -> Result<Bytes, Error> {
    memcomparable::decode(key).map(Bytes::from).ok_or_else(|| corrupt(table, "a key"))
}

pub(crate) fn corrupt(table: Table, what: &str) -> Error {
    let what = format!("{what} is missing or has the wrong form");
    Error::Corrupt { location: table.0.to_owned(), offset: 0, what }
}

/// Visits rows while `visitor` returns true.
pub(crate) fn scan_while<E: From<Error>>(
    view: &dyn View,
    table: Table,
    bounds: KeyBounds<'_>,
    direction: Direction,
    mut visitor: impl FnMut(&[u8], &[u8]) -> Result<bool, E>,
) -> Result<(), E> {
    if is_empty_range(bounds) {
        return Ok(());
    }
    let mut last = Ok(true);
    view.scan(table, bounds, direction, &mut |key, value| {
        last = visitor(key, value);
        if matches!(last, Ok(true)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    last.map(drop)
}
