//! The write records of one key.
//!
//! The newest record, the head, is stored under the key without a timestamp, so that conflict
//! checks and current reads are point lookups. A newer record moves it to the key with its
//! timestamp. A key that has any record has a head.

use std::ops::{Bound::Included, ControlFlow};

use bytes::Bytes;
use prost::Message;
use quorate_engine::{Direction, Error, View};

use super::records::WriteRecord;
use crate::{
    Injection, TxnBug,
    command::Changes,
    tables::{DEFAULT, GARBAGE, WRITE, corrupt, versioned},
};

/// A transaction's status according to a key's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TxnStatus {
    Committed(u64),
    RolledBack,
    Unknown,
}

pub(crate) struct Versions<'v> {
    view: &'v dyn View,
    key: Bytes,
    pub(crate) head: Option<WriteRecord>,
}

impl<'v> Versions<'v> {
    pub(crate) fn load(view: &'v dyn View, key: Bytes) -> Result<Self, Error> {
        let head = view.get(WRITE, &key)?.map(WriteRecord::parse).transpose()?;
        Ok(Self { view, key, head })
    }

    pub(crate) fn with_head(view: &'v dyn View, key: Bytes, head: Option<WriteRecord>) -> Self {
        Self { view, key, head }
    }

    /// The head, if it is above `ts`.
    pub(crate) fn newer_than(&self, ts: u64) -> Option<&WriteRecord> {
        self.head.as_ref().filter(|head| head.commit_ts > ts)
    }

    /// The `Put` or `Del` that a snapshot at `ts` sees.
    pub(crate) fn change_at(&self, ts: u64) -> Result<Option<WriteRecord>, Error> {
        match self.at_or_below(ts)? {
            Some(record) if record.is_change() => Ok(Some(record)),
            // Garbage collection may have removed that record, if it was a deletion.
            Some(record) if record.last_change_ts != 0 => self.exactly(record.last_change_ts),
            Some(_) | None => Ok(None),
        }
    }

    /// The value of a `Put` by the transaction `start_ts`.
    pub(crate) fn value(&self, start_ts: u64, short_value: Option<Bytes>) -> Result<Bytes, Error> {
        if let Some(value) = short_value {
            return Ok(value);
        }
        let value = self.view.get(DEFAULT, &versioned(&self.key, start_ts))?;
        value.ok_or_else(|| corrupt(DEFAULT, "the value of a version"))
    }

    pub(crate) fn status(&self, start_ts: u64) -> Result<TxnStatus, Error> {
        let judge = |record: &WriteRecord| {
            if record.start_ts == start_ts && !record.is_rollback() {
                TxnStatus::Committed(record.commit_ts)
            } else if record.commit_ts == start_ts
                && (record.is_rollback() || record.has_overlapped_rollback)
            {
                TxnStatus::RolledBack
            } else {
                TxnStatus::Unknown
            }
        };
        let mut status = self.head.as_ref().map_or(TxnStatus::Unknown, judge);
        if status == TxnStatus::Unknown && self.newer_than(start_ts).is_some() {
            // Oldest first: a commit is usually close to its start.
            self.older(start_ts, u64::MAX, Direction::Reverse, |record| {
                status = judge(&record);
                Ok::<_, Error>(status == TxnStatus::Unknown)
            })?;
        }
        Ok(status)
    }

    /// Visits the records from `low_ts` to `high_ts`, without the head, while `visitor` returns
    /// true. Forward is newest first.
    pub(crate) fn older<E: From<Error>>(
        &self,
        low_ts: u64,
        high_ts: u64,
        direction: Direction,
        mut visitor: impl FnMut(WriteRecord) -> Result<bool, E>,
    ) -> Result<(), E> {
        if low_ts > high_ts || !self.head.as_ref().is_some_and(|head| head.is_listed) {
            return Ok(());
        }
        let first = versioned(&self.key, high_ts);
        let last = versioned(&self.key, low_ts);
        let mut goes_on = Ok(true);
        let range = (Included(&*first), Included(&*last));
        self.view.scan_versions_in(WRITE, range, direction, &mut |_, row| {
            if let Some(row) = row {
                goes_on = WriteRecord::parse(row).map_err(E::from).and_then(&mut visitor);
            }
            if matches!(goes_on, Ok(true)) {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        goes_on.map(drop)
    }

    /// Adds `record`. A command may do so once for each key.
    pub(crate) fn insert(
        &self,
        record: WriteRecord,
        bugs: Injection,
        changes: &mut Changes,
    ) -> Result<(), Error> {
        let ts = record.commit_ts;
        let mut record = match self.exactly(ts)? {
            Some(existing) => self.overlap(existing, record, bugs, changes),
            None => record,
        };
        let mut collapsed_ts = None;
        if !record.is_change()
            && let Some(below_ts) = ts.checked_sub(1)
            && let Some(below) = self.at_or_below(below_ts)?
        {
            record.last_change_ts =
                if below.is_change() { below.commit_ts } else { below.last_change_ts };
            // The newer rollback is a write conflict for a late prewrite of the older transaction.
            let may_collapse =
                !below.is_protected || bugs.makes(TxnBug::ProtectedRollbackCollapsed);
            if record.is_rollback() && below.is_rollback() && may_collapse {
                collapsed_ts = Some(below.commit_ts);
            }
        }
        let mut has_older = false;
        let mut head = match &self.head {
            Some(head) if head.commit_ts > ts => {
                has_older = true;
                let mut head = head.clone();
                if record.is_change() && !bugs.makes(TxnBug::StaleLastChange) {
                    self.point_newer_records_at(ts, &mut head, changes)?;
                }
                self.put_older(record, changes);
                head
            }
            Some(head) if head.commit_ts < ts => {
                has_older = true;
                if collapsed_ts.take_if(|collapsed| *collapsed == head.commit_ts).is_none() {
                    self.put_older(head.clone(), changes);
                }
                record
            }
            Some(_) | None => record,
        };
        if let Some(collapsed_ts) = collapsed_ts {
            changes.delete(WRITE, versioned(&self.key, collapsed_ts));
        }
        let was_listed = self.head.as_ref().is_some_and(|head| head.is_listed);
        head.is_listed = was_listed || has_older || !head.is_put();
        if head.is_listed && !was_listed {
            changes.put(GARBAGE, self.key.clone(), ts.to_be_bytes().to_vec());
        }
        changes.put(WRITE, self.key.clone(), head.encode_to_vec());
        Ok(())
    }

    /// Removes a record that is not the head, with its value.
    pub(crate) fn remove_older(&self, record: &WriteRecord, changes: &mut Changes) {
        changes.delete(WRITE, versioned(&self.key, record.commit_ts));
        if record.has_long_value() {
            changes.delete(DEFAULT, versioned(&self.key, record.start_ts));
        }
    }

    /// The one record that stands for two at the same timestamp. The server computes the commit
    /// timestamps of async and one-phase commits, so they can equal another transaction's start.
    fn overlap(
        &self,
        existing: WriteRecord,
        new: WriteRecord,
        bugs: Injection,
        changes: &mut Changes,
    ) -> WriteRecord {
        match (existing.is_rollback(), new.is_rollback()) {
            (true, true) => {
                WriteRecord { is_protected: existing.is_protected || new.is_protected, ..new }
            }
            (false, true) if bugs.makes(TxnBug::RollbackOverwritesCommit) => new,
            (false, true) => WriteRecord { has_overlapped_rollback: true, ..existing },
            (true, false) if bugs.makes(TxnBug::CommitErasesRollback) => new,
            (true, false) => WriteRecord { has_overlapped_rollback: true, ..new },
            // Two commits meet only where a pessimistic transaction writes a key without a lock.
            (false, false) if !new.is_change() => existing,
            (false, false) => {
                if existing.has_long_value() {
                    changes.delete(DEFAULT, versioned(&self.key, existing.start_ts));
                }
                WriteRecord { has_overlapped_rollback: existing.has_overlapped_rollback, ..new }
            }
        }
    }

    /// Keeps `last_change_ts` true when a change commits at `ts`, below the rollbacks that other
    /// transactions wrote while the key was locked.
    fn point_newer_records_at(
        &self,
        ts: u64,
        head: &mut WriteRecord,
        changes: &mut Changes,
    ) -> Result<(), Error> {
        if !head.is_change() {
            head.last_change_ts = head.last_change_ts.max(ts);
        }
        self.older(ts + 1, u64::MAX, Direction::Reverse, |record| {
            let is_stale = !record.is_change();
            if is_stale {
                self.put_older(WriteRecord { last_change_ts: ts, ..record }, changes);
            }
            Ok(is_stale)
        })
    }

    fn put_older(&self, record: WriteRecord, changes: &mut Changes) {
        let key = versioned(&self.key, record.commit_ts);
        changes.put(WRITE, key, WriteRecord { is_listed: false, ..record }.encode_to_vec());
    }

    fn at_or_below(&self, ts: u64) -> Result<Option<WriteRecord>, Error> {
        if self.newer_than(ts).is_none() {
            return Ok(self.head.clone());
        }
        let mut found = None;
        self.older(0, ts, Direction::Forward, |record| {
            found = Some(record);
            Ok::<_, Error>(false)
        })?;
        Ok(found)
    }

    fn exactly(&self, ts: u64) -> Result<Option<WriteRecord>, Error> {
        if self.newer_than(ts).is_none() {
            return Ok(self.head.as_ref().filter(|head| head.commit_ts == ts).cloned());
        }
        self.view.get(WRITE, &versioned(&self.key, ts))?.map(WriteRecord::parse).transpose()
    }
}
