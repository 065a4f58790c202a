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
pub(crate) mod pipelined;
pub(crate) mod prewrite;
pub(crate) mod records;
pub(crate) mod scan;
mod shared;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod versions;

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_engine::{Direction, View};

use self::{records::LockRecord, versions::Versions};
use crate::{
    KeySpan,
    command::Evaluation,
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
        Ok(self.lock(view)?.and_then(|row| row.own_or_foreign(start_ts).0))
    }

    pub(crate) fn versions<'v>(&self, view: &'v dyn View) -> Fallible<Versions<'v>> {
        Ok(Versions::load(view, self.stored.clone())?)
    }

    /// Stores a transaction's lock. A command may store or remove one lock of each key.
    pub(crate) fn put_lock(&self, step: &mut Evaluation<'_>, lock: &LockRecord) -> Fallible<()> {
        let shared = if lock.is_shared {
            shared::row_with(step, self, lock.start_ts, Some(lock))?
        } else {
            None
        };
        let row = prost::Message::encode_to_vec(shared.as_ref().unwrap_or(lock));
        step.changes.put(LOCK, self.stored.clone(), row);
        Ok(())
    }

    pub(crate) fn unlock(&self, step: &mut Evaluation<'_>, lock: &LockRecord) -> Fallible<()> {
        if lock.is_shared
            && let Some(rest) = shared::row_with(step, self, lock.start_ts, None)?
        {
            return self.put_lock(step, &rest);
        }
        step.changes.delete(LOCK, self.stored.clone());
        step.changes.released.push(self.client.clone());
        Ok(())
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
    let mut locks = Vec::new();
    let mut rows = 0;
    let mut bytes = 0;
    scan_while(step.view, LOCK, span.bounds(), Direction::Forward, |key, row| {
        if rows == step.rows_max() || step.header.is_part_full(bytes) {
            step.changes.resume_key = Some(Bytes::copy_from_slice(key));
            return Ok::<_, Failure>(false);
        }
        (rows, bytes) = (rows + 1, bytes + row.len());
        let row = LockRecord { secondaries: Vec::new(), ..LockRecord::parse(row)? };
        let mut found = row.owners().iter().filter(|lock| wanted(lock));
        if let Some(lock) = found.next() {
            locks.push((TxnKey::from_stored(Bytes::copy_from_slice(key))?, lock.clone()));
        }
        // A part changes a key once, so the next holder of a shared lock is left to the next part.
        if found.next().is_some() {
            step.changes.resume_key = Some(Bytes::copy_from_slice(key));
            return Ok(false);
        }
        Ok(true)
    })?;
    Ok(locks)
}
