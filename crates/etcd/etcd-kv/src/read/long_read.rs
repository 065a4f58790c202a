//! Long reads, run in slices over one pinned state, a [`Budget`] at a time.
//!
//! The result does not depend on the budgets. A read that is dropped half-way has no effect.

use quorate_etcd_proto::{etcdserverpb as pb, mvccpb::KeyValue};

use super::range::RangeWork;
use crate::{
    Budget, HashKv, ReadError, Reader,
    mvcc::hash::{Hash, HashWork},
    txn::ReadWork,
};

/// A range that is read slice by slice, so that other work can interleave.
#[derive(Debug)]
pub struct LongRange {
    reader: Reader,
    work: RangeWork,
}

impl LongRange {
    /// Continues within `budget` and appends the next pairs to `kvs`. After the last pair, returns
    /// the response without its pairs.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn advance(
        &mut self,
        budget: &mut Budget,
        kvs: &mut Vec<KeyValue>,
    ) -> Result<Option<pb::RangeResponse>, ReadError> {
        Ok(self.work.advance(&self.reader.read_view(), budget, kvs)?)
    }

    /// As [`Self::advance`], but a slice that fails is undone, and can be repeated.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    ///
    /// # Panics
    /// If the range could not be [split](Self::split_off). One that a split returned always can.
    pub fn advance_or_rewind(
        &mut self,
        budget: &mut Budget,
        kvs: &mut Vec<KeyValue>,
    ) -> Result<Option<pb::RangeResponse>, ReadError> {
        let before = self.work.fork().expect("its order is known");
        let known = kvs.len();
        self.advance(budget, kvs).inspect_err(|_| {
            self.work = before;
            kvs.truncate(known);
        })
    }

    /// Forks a range that yields the remaining pairs, while this one only
    /// [measures](Self::measured_bytes) them. `None` for a sorted range until it has seen all its
    /// keys, and for one that is sorted by value.
    pub fn split_off(&mut self) -> Option<Self> {
        let work = self.work.fork()?;
        self.work.measured_bytes = Some(0);
        Some(Self { work, reader: self.reader.clone() })
    }

    /// The encoded size of the pairs visited since the [split](Self::split_off).
    pub fn measured_bytes(&self) -> usize {
        self.work.measured_bytes.unwrap_or(0)
    }

    /// The approximate size of the response so far, in bytes: the pairs returned, and those held
    /// until the order is known.
    pub fn held_bytes(&self) -> usize {
        self.work.bytes()
    }
}

/// A read-only transaction that runs slice by slice.
#[derive(Debug)]
pub struct LongTxn {
    reader: Reader,
    work: ReadWork,
}

impl LongTxn {
    /// Continues within `budget`. Returns the response once it is complete.
    ///
    /// # Errors
    /// Those of a transaction's comparisons and ranges; see [`Reader::txn`].
    pub fn advance(&mut self, budget: &mut Budget) -> Result<Option<pb::TxnResponse>, ReadError> {
        self.work.advance(&self.reader.read_view(), budget)
    }

    /// The approximate size of the response so far, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.work.bytes()
    }
}

/// A hash of the key space that is computed slice by slice.
#[derive(Debug)]
pub struct LongHash {
    reader: Reader,
    work: HashWork,
}

impl LongHash {
    /// Continues within `budget`. Returns the hash once it is complete.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn advance(&mut self, budget: &mut Budget) -> Result<Option<HashKv>, ReadError> {
        Ok(self.work.advance(&self.reader.read_view(), budget)?)
    }

    /// Approximately how many of the bytes [in use](crate::Store::size) are hashed so far.
    pub fn passed_bytes(&self) -> u64 {
        self.work.passed_bytes
    }

    /// Computes the hash without a budget.
    fn at_once(mut self) -> Result<HashKv, ReadError> {
        loop {
            if let Some(hash) = self.advance(&mut Budget::unlimited())? {
                return Ok(hash);
            }
        }
    }
}

impl Reader {
    /// Begins a range that may take long; see [`Reader::range`].
    ///
    /// # Errors
    /// As [`Reader::range`].
    pub fn long_range(self, request: &pb::RangeRequest) -> Result<LongRange, ReadError> {
        let work = RangeWork::new(&self.read_view(), request)?;
        Ok(LongRange { reader: self, work })
    }

    /// Begins a transaction of ranges that may take long; see [`Reader::txn`].
    ///
    /// # Errors
    /// [`NotReadOnly`](crate::RequestError::NotReadOnly), and those of
    /// [`check::txn`](crate::check::txn).
    pub fn long_txn(self, request: &pb::TxnRequest) -> Result<LongTxn, ReadError> {
        Ok(LongTxn { work: ReadWork::new(request)?, reader: self })
    }

    /// Begins to hash the history up to `revision`, 0 for the newest; see [`Reader::hash_kv`].
    ///
    /// # Errors
    /// As [`Reader::hash_kv`].
    pub fn long_hash_kv(self, revision: i64) -> Result<LongHash, ReadError> {
        let work = HashWork::new(&self.read_view(), Hash::Kv, revision)?;
        Ok(LongHash { reader: self, work })
    }

    /// Begins to hash the whole state; see [`Reader::hash`].
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn long_hash(self) -> Result<LongHash, ReadError> {
        let work = HashWork::new(&self.read_view(), Hash::Whole, 0)?;
        Ok(LongHash { reader: self, work })
    }

    /// The hash of the history up to `revision`, 0 for the newest. The same on every member,
    /// whatever it has purged, and the same as etcd's for the same history.
    ///
    /// # Errors
    /// [`Compacted`](crate::RequestError::Compacted),
    /// [`FutureRevision`](crate::RequestError::FutureRevision).
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, ReadError> {
        self.clone().long_hash_kv(revision)?.at_once()
    }

    /// The hash up to the compacted revision as [`Reader::hash_kv`] gave it before that compaction,
    /// when `previous_compact_revision` was the compacted one. Correct only on a reader from before
    /// the purge that follows; members keep it to compare their states.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn hash_compacted(&self, previous_compact_revision: i64) -> Result<HashKv, ReadError> {
        let work = HashWork::of_compaction(&self.read_view(), previous_compact_revision);
        LongHash { reader: self.clone(), work }.at_once()
    }

    /// A hash of the whole replicated state: history, leases, alarms, revisions. For comparing
    /// members that have applied the same log; not etcd's number.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn hash(&self) -> Result<u32, ReadError> {
        Ok(self.clone().long_hash()?.at_once()?.hash)
    }
}
