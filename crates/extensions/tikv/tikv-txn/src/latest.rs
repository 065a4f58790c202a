//! The newest value of every key of a cluster that has stopped, for a backup.
//!
//! No transaction can continue, so every lock is decided, without writing anything: by its
//! primary's record, or for an async commit by whether all its locks exist.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_engine::{Direction, Error, View};
use quorate_tikv_proto::kvrpcpb::Op;

use crate::{
    KeySpan, memcomparable,
    mvcc::{
        records::LockRecord,
        versions::{TxnStatus, Versions},
    },
    raw::RawTable,
    tables::{LOCK, WRITE, decode_key, row_key, scan_while},
};

/// The number of a table's keys that are listed at a time.
const PAGE_KEYS: usize = 1024;

/// Is given a client's key, its value, and its expiry in Unix milliseconds or 0.
pub type PairVisitor<'a, E> = dyn FnMut(Bytes, Bytes, u64) -> Result<(), E> + 'a;

/// The outcomes of the locks that would change a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LockOutcomes {
    /// Their transactions had committed, so their changes count.
    pub committed: u64,
    /// Their transactions had not committed.
    pub rolled_back: u64,
    /// The keys that decide them are in missing ranges. Their changes do not count.
    pub undecided: u64,
}

/// The final state of all regions.
pub struct FinalState<'a> {
    /// The rows of all regions.
    pub view: &'a dyn View,
    /// Whether `view` has the range of a region key.
    pub covers: &'a dyn Fn(&[u8]) -> bool,
}

impl std::fmt::Debug for FinalState<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FinalState").finish_non_exhaustive()
    }
}

impl FinalState<'_> {
    /// Visits the raw keys of a column family in ascending order, expired ones too.
    pub fn visit_raw<E: From<Error>>(
        &self,
        is_v2: bool,
        column_family: &str,
        visit: &mut PairVisitor<'_, E>,
    ) -> Result<(), E> {
        let table = RawTable::of(is_v2, column_family)
            .map_err(|what| Error::Backend { location: "raw keys".into(), what })?;
        let all = KeySpan::default();
        scan_while(self.view, table.rows, all.bounds(), Direction::Forward, |key, row| {
            let (expiry_ms, value) = table.parse(row)?;
            let key = if is_v2 { decode_key(table.rows, key)? } else { key.to_vec().into() };
            visit(key, value.to_vec().into(), expiry_ms.unwrap_or(0)).map(|()| true)
        })
    }

    /// Visits the transactional keys in ascending order.
    pub fn visit_transactional<E: From<Error>>(
        &self,
        visit: &mut PairVisitor<'_, E>,
    ) -> Result<LockOutcomes, E> {
        let mut outcomes = LockOutcomes::default();
        let mut rest = KeySpan::default();
        loop {
            let keys = self.first_keys(&rest)?;
            let Some(last) = keys.last() else { return Ok(outcomes) };
            rest.start = [&last[..], &[0]].concat().into();
            for key in keys {
                if let Some(value) = self.value_of(&key, &mut outcomes)? {
                    visit(decode_key(WRITE, &key)?, value, 0)?;
                }
            }
        }
    }

    /// The first keys in `span` that have a record or a lock.
    fn first_keys(&self, span: &KeySpan) -> Result<Vec<Bytes>, Error> {
        let mut keys = BTreeSet::new();
        for table in [WRITE, LOCK] {
            let mut found = 0;
            scan_while(self.view, table, span.bounds(), Direction::Forward, |key, _| {
                if row_key(table, key) == key {
                    keys.insert(Bytes::copy_from_slice(key));
                    found += 1;
                }
                Ok::<_, Error>(found < PAGE_KEYS)
            })?;
        }
        Ok(keys.into_iter().take(PAGE_KEYS).collect())
    }

    fn value_of(&self, key: &Bytes, outcomes: &mut LockOutcomes) -> Result<Option<Bytes>, Error> {
        let versions = Versions::load(self.view, key.clone())?;
        if let Some(lock) = self.lock(key)?.filter(LockRecord::is_change) {
            match self.has_committed(&lock)? {
                Some(true) => {
                    outcomes.committed += 1;
                    let is_put = lock.kind() == Op::Put;
                    return is_put
                        .then(|| versions.value(lock.start_ts, lock.short_value))
                        .transpose();
                }
                Some(false) => outcomes.rolled_back += 1,
                None => outcomes.undecided += 1,
            }
        }
        let put = versions.change_at(u64::MAX)?.filter(|record| record.kind() == Op::Put);
        put.map(|record| versions.value(record.start_ts, record.short_value)).transpose()
    }

    fn lock(&self, key: &[u8]) -> Result<Option<LockRecord>, Error> {
        self.view.get(LOCK, key)?.map(LockRecord::parse).transpose()
    }

    /// `None`: a key that decides it is missing.
    fn has_committed(&self, lock: &LockRecord) -> Result<Option<bool>, Error> {
        let primary = match self.trace(&lock.primary, lock.start_ts)? {
            Trace::Missing => return Ok(None),
            Trace::Decided(has_committed) => return Ok(Some(has_committed)),
            Trace::Locked(primary) => primary,
        };
        if !primary.use_async_commit {
            return Ok(Some(false));
        }
        let mut is_async = true;
        let mut is_known = true;
        for key in &primary.secondaries {
            match self.trace(key, lock.start_ts)? {
                Trace::Missing => is_known = false,
                Trace::Decided(has_committed) => return Ok(Some(has_committed)),
                // A prewrite that fell back to two phases leaves the decision to the primary.
                Trace::Locked(secondary) => is_async &= secondary.use_async_commit,
            }
        }
        Ok((is_known || !is_async).then_some(is_async))
    }

    fn trace(&self, client_key: &[u8], start_ts: u64) -> Result<Trace, Error> {
        let key = Bytes::from(memcomparable::encode(client_key));
        if !(self.covers)(&key) {
            return Ok(Trace::Missing);
        }
        if let Some(lock) = self.lock(&key)?.filter(|lock| lock.start_ts == start_ts) {
            return Ok(if lock.is_pessimistic() {
                Trace::Decided(false)
            } else {
                Trace::Locked(lock)
            });
        }
        let status = Versions::load(self.view, key)?.status(start_ts)?;
        Ok(Trace::Decided(matches!(status, TxnStatus::Committed(_))))
    }
}

/// The trace that a transaction has left on one key.
enum Trace {
    Missing,
    /// Whether it has committed. Without a prewrite it has not.
    Decided(bool),
    Locked(LockRecord),
}
