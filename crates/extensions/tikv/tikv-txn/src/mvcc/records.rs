//! The rows of the lock table and the write table.

use bytes::{Buf, Bytes};
use prost::Message;
use quorate_engine::Error;
use quorate_tikv_proto::{
    LOGICAL_BITS,
    kvrpcpb::{KeyError, LockInfo, Op, WriteConflict, write_conflict::Reason},
};

use crate::{
    failure::describe,
    tables::{LOCK, WRITE, corrupt},
};

/// A longer value has a row of its own in the default table.
pub(crate) const SHORT_VALUE_BYTES: usize = 255;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LockRecord {
    /// `Put`, `Del`, `Lock` or `PessimisticLock`; or `SharedLock`, with `holders`.
    #[prost(enumeration = "Op", tag = "1")]
    pub(crate) kind: i32,
    #[prost(fixed64, tag = "2")]
    pub(crate) start_ts: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) primary: Bytes,
    /// Counted from `start_ts`.
    #[prost(uint64, tag = "4")]
    pub(crate) ttl_ms: u64,
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub(crate) short_value: Option<Bytes>,
    #[prost(fixed64, tag = "6")]
    pub(crate) for_update_ts: u64,
    #[prost(fixed64, tag = "7")]
    pub(crate) min_commit_ts: u64,
    #[prost(uint64, tag = "8")]
    pub(crate) txn_size: u64,
    #[prost(bool, tag = "9")]
    pub(crate) use_async_commit: bool,
    #[prost(bytes = "bytes", repeated, tag = "10")]
    pub(crate) secondaries: Vec<Bytes>,
    /// The flush of a pipelined transaction that wrote it, or 0.
    #[prost(uint64, tag = "11")]
    pub(crate) generation: u64,
    /// The locks within a `SharedLock`, oldest first. Its `start_ts` is that of the first.
    #[prost(message, repeated, tag = "12")]
    pub(crate) holders: Vec<Self>,
    /// It is one of the `holders`.
    #[prost(bool, tag = "13")]
    pub(crate) is_shared: bool,
    /// A writer has waited for this `SharedLock`, so it takes no new holder.
    #[prost(bool, tag = "14")]
    pub(crate) is_draining: bool,
}

/// About the memory of a lock that lists `secondaries`: short keys take far more than their bytes.
pub(crate) fn lock_bytes(lock: &impl Message, secondaries: &[Bytes]) -> usize {
    lock.encoded_len() + size_of_val(secondaries)
}

impl LockRecord {
    pub(crate) fn parse(row: impl Buf) -> Result<Self, Error> {
        let is_holder =
            |it: &Self| it.is_shared && matches!(it.kind(), Op::Lock | Op::PessimisticLock);
        let is_valid = |lock: &Self| match Op::try_from(lock.kind) {
            Ok(Op::Put | Op::Del | Op::Lock | Op::PessimisticLock) => lock.holders.is_empty(),
            Ok(Op::SharedLock) => !lock.holders.is_empty() && lock.holders.iter().all(is_holder),
            _ => false,
        };
        Self::decode(row).ok().filter(is_valid).ok_or_else(|| corrupt(LOCK, "a lock"))
    }

    /// The lock of each transaction in this row.
    pub(crate) fn owners(&self) -> &[Self] {
        if self.holders.is_empty() { std::slice::from_ref(self) } else { &self.holders }
    }

    /// The lock of the transaction `start_ts` in this row; or else the row, as the second.
    pub(crate) fn own_or_foreign(self, start_ts: u64) -> (Option<Self>, Option<Self>) {
        if self.holders.is_empty() && self.start_ts == start_ts {
            return (Some(self), None);
        }
        match self.holders.iter().find(|holder| holder.start_ts == start_ts) {
            Some(own) => (Some(own.clone()), None),
            None => (None, Some(self)),
        }
    }

    pub(crate) fn is_pessimistic(&self) -> bool {
        self.kind() == Op::PessimisticLock
    }

    /// Whether its commit changes the value.
    pub(crate) fn is_change(&self) -> bool {
        matches!(self.kind(), Op::Put | Op::Del)
    }

    pub(crate) fn has_long_value(&self) -> bool {
        self.kind() == Op::Put && self.short_value.is_none()
    }

    pub(crate) fn is_expired(&self, current_ts: u64) -> bool {
        // The greatest timestamp is how a client forces a rollback, whatever the TTL.
        current_ts == u64::MAX
            || (self.start_ts >> LOGICAL_BITS).saturating_add(self.ttl_ms)
                < current_ts >> LOGICAL_BITS
    }

    pub(crate) fn info(&self, key: &Bytes) -> LockInfo {
        LockInfo {
            primary_lock: self.primary.clone(),
            lock_version: self.start_ts,
            key: key.clone(),
            lock_ttl: self.ttl_ms,
            txn_size: self.txn_size,
            lock_type: self.kind,
            lock_for_update_ts: self.for_update_ts,
            use_async_commit: self.use_async_commit,
            min_commit_ts: self.min_commit_ts,
            secondaries: self.secondaries.clone(),
        }
    }

    /// The record that commits it.
    pub(crate) fn committed(&self, commit_ts: u64) -> WriteRecord {
        WriteRecord {
            kind: if self.is_change() { self.kind } else { Op::Lock.into() },
            start_ts: self.start_ts,
            commit_ts,
            short_value: self.short_value.clone(),
            ..WriteRecord::default()
        }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct WriteRecord {
    /// `Put`, `Del`, `Lock` or `Rollback`.
    #[prost(enumeration = "Op", tag = "1")]
    pub(crate) kind: i32,
    #[prost(fixed64, tag = "2")]
    pub(crate) start_ts: u64,
    /// For a rollback, this is `start_ts`.
    #[prost(fixed64, tag = "3")]
    pub(crate) commit_ts: u64,
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub(crate) short_value: Option<Bytes>,
    /// For `Lock` and `Rollback`: the newest `Put` or `Del` below, or 0.
    #[prost(fixed64, tag = "5")]
    pub(crate) last_change_ts: u64,
    /// For a rollback: a later rollback does not collapse it.
    #[prost(bool, tag = "6")]
    pub(crate) is_protected: bool,
    /// The transaction that started at `commit_ts` is rolled back.
    #[prost(bool, tag = "7")]
    pub(crate) has_overlapped_rollback: bool,
    /// For a key's newest record: the garbage table lists the key. Otherwise this is a `Put` and
    /// the key's only record.
    #[prost(bool, tag = "8")]
    pub(crate) is_listed: bool,
}

/// The fields of a `Put` record that a read needs, borrowed from its row.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PutRow<'a> {
    pub(crate) start_ts: u64,
    pub(crate) commit_ts: u64,
    pub(crate) short_value: Option<&'a [u8]>,
}

impl<'a> PutRow<'a> {
    /// Reads a row as [`WriteRecord`] encodes a plain `Put`. Any other needs the full decoder.
    pub(crate) fn peek(row: &'a [u8]) -> Option<Self> {
        // Protobuf's keys of these fields. `Put` is the default kind, which is not written.
        const START_TS: u8 = 2 << 3 | 1;
        const COMMIT_TS: u8 = 3 << 3 | 1;
        const SHORT_VALUE: u8 = 4 << 3 | 2;
        const IS_LISTED: u8 = 8 << 3;
        let (start_ts, rest) = row.strip_prefix(&[START_TS])?.split_first_chunk()?;
        let (commit_ts, mut rest) = rest.strip_prefix(&[COMMIT_TS])?.split_first_chunk()?;
        let mut short_value = None;
        if let [SHORT_VALUE, length @ 0..=0x7F, value @ ..]
        | [SHORT_VALUE, length @ 0x80..=0xFF, 1, value @ ..] = rest
        {
            let (value, after) = value.split_at_checked(usize::from(*length))?;
            (short_value, rest) = (Some(value), after);
        }
        let start_ts = u64::from_le_bytes(*start_ts);
        let commit_ts = u64::from_le_bytes(*commit_ts);
        matches!(rest, [] | [IS_LISTED, 1]).then_some(Self { start_ts, commit_ts, short_value })
    }
}

impl WriteRecord {
    pub(crate) fn parse(row: impl Buf) -> Result<Self, Error> {
        let is_valid = |record: &Self| {
            matches!(Op::try_from(record.kind), Ok(Op::Put | Op::Del | Op::Lock | Op::Rollback))
        };
        Self::decode(row).ok().filter(is_valid).ok_or_else(|| corrupt(WRITE, "a write record"))
    }

    pub(crate) fn rollback(start_ts: u64, is_protected: bool) -> Self {
        let kind = Op::Rollback.into();
        Self { kind, start_ts, commit_ts: start_ts, is_protected, ..Self::default() }
    }

    pub(crate) fn is_put(&self) -> bool {
        self.kind() == Op::Put
    }

    pub(crate) fn is_rollback(&self) -> bool {
        self.kind() == Op::Rollback
    }

    pub(crate) fn is_change(&self) -> bool {
        matches!(self.kind(), Op::Put | Op::Del)
    }

    pub(crate) fn has_long_value(&self) -> bool {
        self.is_put() && self.short_value.is_none()
    }

    /// The error of the transaction `start_ts`, which conflicts with this record.
    pub(crate) fn conflict(
        &self,
        start_ts: u64,
        key: &Bytes,
        primary: &Bytes,
        reason: Reason,
    ) -> KeyError {
        KeyError {
            retryable: describe("WriteConflict", start_ts, key),
            conflict: Some(WriteConflict {
                start_ts,
                conflict_ts: self.start_ts,
                key: key.clone(),
                primary: primary.clone(),
                conflict_commit_ts: self.commit_ts,
                reason: reason.into(),
            }),
            ..KeyError::default()
        }
    }
}
