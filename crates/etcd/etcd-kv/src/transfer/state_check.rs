//! Validates the rows of a state from an untrusted member, before it replaces the local state.
//!
//! It detects what would stop a member later: a row that does not decode, a counter near overflow,
//! and an index that does not match the history. It cannot tell whether the state is authentic, and
//! does not read the records of sites. History and index are compared by keyed sums, so they take
//! no memory.

use std::hash::BuildHasher;

use quorate_engine::{Batch, Durability, Engine, MemoryEngine, Table};

use crate::{
    Error, LEASE_TTL_MAX_SECONDS, Reader, Store, lease,
    mvcc::read_view::decode_pair,
    schema::{self, IDX, KeyMeta, LEASE, LEASE_KEY, META, REV, Rev, SITE, STATE_KEY},
};

/// No revision or version of an honest state is larger, and none that is smaller can overflow.
const COUNTER_END: i64 = i64::MAX / 4 * 3;
/// The approximate memory of a row, excluding its key and value.
const ROW_BYTES: usize = 64;

/// Validates the rows of one state, each passed once.
#[derive(Debug)]
pub struct StateCheck<H> {
    hasher: H,
    /// The sum over the changes of the history, less that over the changes of the index.
    difference: u64,
    newest: i64,
    /// The tables that a member keeps in memory anyway.
    small: Batch,
    small_bytes: usize,
}

impl<H: BuildHasher> StateCheck<H> {
    /// The sender must not know the key of `hasher`.
    pub fn new(hasher: H) -> Self {
        Self { hasher, difference: 0, newest: 0, small: Batch::new(), small_bytes: 0 }
    }

    /// The bytes of the rows that it keeps until the end.
    pub fn held_bytes(&self) -> usize {
        self.small_bytes
    }

    /// Checks one row.
    ///
    /// # Errors
    /// [`Error::Malformed`].
    pub fn row(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), Error> {
        let is_sound = match table {
            REV => {
                let (rev, tombstone) = schema::parse_rev_key(key)?;
                let change = self.change(&decode_pair(key, value)?.key, rev, tombstone);
                self.difference = self.difference.wrapping_add(change);
                self.newest = self.newest.max(rev.main);
                rev.main > 0
            }
            IDX => {
                let (prefix, main) = schema::parse_index_key(key)?;
                let meta = KeyMeta::decode(main, value);
                let meta = meta.ok_or_else(|| schema::malformed(IDX, "key metadata", key))?;
                let change = self.change(&schema::user_key(prefix)?, meta.rev, meta.tombstone);
                self.difference = self.difference.wrapping_sub(change);
                meta.version <= COUNTER_END && u32::try_from(meta.pair_bytes).is_ok()
            }
            LEASE => key.len() == 8 && lease::parse(key, value)?.1.ttl <= LEASE_TTL_MAX_SECONDS,
            LEASE_KEY => schema::parse_lease_key(key).is_ok(),
            SITE => true,
            _ => {
                self.small.put(table, key, value);
                self.small_bytes += ROW_BYTES + key.len() + value.len();
                true
            }
        };
        if is_sound { Ok(()) } else { Err(schema::malformed(table, "row", key)) }
    }

    fn change(&self, key: &[u8], rev: Rev, tombstone: bool) -> u64 {
        self.hasher.hash_one((key, rev.main, rev.sub, tombstone))
    }

    /// Runs the checks that need all rows. Returns the state without its keys, leases and sites.
    ///
    /// # Errors
    /// [`Error::Malformed`], [`Error::SchemaVersion`].
    pub fn finish(self) -> Result<Reader, Error> {
        if self.difference != 0 {
            return Err(schema::malformed(IDX, "index, which differs from the history", b""));
        }
        let mut engine = MemoryEngine::new();
        engine.commit(self.small, Durability::Relaxed)?;
        let reader = Store::open(Box::new(engine))?.reader();
        let view = &**reader.view();
        crate::cluster::member::all(view)?;
        crate::cluster::member_info::all(view)?;
        crate::cluster::store_table::read(view)?;
        let revision = reader.revision();
        if !(self.newest.max(1)..=COUNTER_END).contains(&revision)
            || !(-1..=COUNTER_END).contains(&reader.compact_revision())
        {
            return Err(schema::malformed(META, "revision", STATE_KEY));
        }
        Ok(reader)
    }
}
