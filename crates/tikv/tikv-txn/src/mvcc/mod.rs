//! Percolator, as TiKV's clients expect it.
//!
//! A prewrite puts a lock on each key; a commit or a rollback replaces the lock by a write record.
//! The record of the primary key decides the transaction. With async commit, the transaction is
//! committed once all its locks exist; with one-phase commit, the prewrite writes the records.
//!
//! Source: Peng and Dabek, "Large-scale Incremental Processing Using Distributed Transactions and
//! Notifications", OSDI 2010; TiKV's `src/storage/txn`.

pub(crate) mod finish;
pub(crate) mod inspect;
pub(crate) mod pessimistic;
pub(crate) mod prewrite;
pub(crate) mod records;
pub(crate) mod scan;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod versions;

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_engine::{Direction, View};

use self::{records::LockRecord, versions::Versions};
use crate::{
    KeySpan,
    command::{Changes, Evaluation, PART_ROWS_MAX},
    failure::{Failure, Fallible, require_in},
    memcomparable,
    tables::{LOCK, decode_key, scan_while},
};

/// A key of the region in both its forms.
pub(crate) struct TxnKey {
    pub(crate) client: Bytes,
    pub(crate) stored: Bytes,
}

impl TxnKey {
    pub(crate) fn new(range: &KeySpan, client: &Bytes) -> Fallible<Self> {
        let stored = memcomparable::encode(client);
        require_in(range, &stored)?;
        Ok(Self { client: client.clone(), stored: stored.into() })
    }

    pub(crate) fn from_stored(stored: Bytes) -> Fallible<Self> {
        Ok(Self { client: decode_key(LOCK, &stored)?, stored })
    }

    pub(crate) fn lock(&self, view: &dyn View) -> Fallible<Option<LockRecord>> {
        Ok(view.get(LOCK, &self.stored)?.map(LockRecord::parse).transpose()?)
    }

    /// The lock, if the transaction `start_ts` holds it.
    pub(crate) fn lock_of(&self, view: &dyn View, start_ts: u64) -> Fallible<Option<LockRecord>> {
        Ok(self.lock(view)?.filter(|lock| lock.start_ts == start_ts))
    }

    pub(crate) fn versions<'v>(&self, view: &'v dyn View) -> Fallible<Versions<'v>> {
        Ok(Versions::load(view, self.stored.clone())?)
    }

    pub(crate) fn put_lock(&self, changes: &mut Changes, lock: &LockRecord) {
        changes.put(LOCK, self.stored.clone(), prost::Message::encode_to_vec(lock));
    }

    pub(crate) fn unlock(&self, changes: &mut Changes) {
        changes.delete(LOCK, self.stored.clone());
        changes.released.push(self.client.clone());
    }
}

/// `keys` without repetitions. A command reads only the state before it, so a repeated key would
/// make the same changes again, and cost its lock and its versions each time.
fn distinct(keys: &[Bytes]) -> impl Iterator<Item = &Bytes> {
    let mut seen = BTreeSet::new();
    keys.iter().filter(move |key| keys.len() == 1 || seen.insert(*key))
}

/// The `wanted` locks in this part of a command over the whole region. Sets the resume key.
fn locks_of_part(
    step: &mut Evaluation<'_>,
    wanted: impl Fn(&LockRecord) -> bool,
) -> Fallible<Vec<(TxnKey, LockRecord)>> {
    let span = step.range.starting_at(&step.header.resume_key);
    let (mut locks, mut rows, mut bytes) = (Vec::new(), 0, 0);
    scan_while(step.view, LOCK, span.bounds(), Direction::Forward, |key, row| {
        if rows == PART_ROWS_MAX || step.header.is_part_full(bytes) {
            step.changes.resume_key = Some(Bytes::copy_from_slice(key));
            return Ok::<_, Failure>(false);
        }
        (rows, bytes) = (rows + 1, bytes + row.len());
        let lock = LockRecord::parse(row)?;
        if wanted(&lock) {
            let lock = LockRecord { secondaries: Vec::new(), ..lock };
            locks.push((TxnKey::from_stored(Bytes::copy_from_slice(key))?, lock));
        }
        Ok(true)
    })?;
    Ok(locks)
}
