//! Shared locks: several pessimistic transactions keep one key from being changed.
//!
//! The key's one row in the lock table lists the holders. Each is an ordinary secondary lock without
//! a value, and is shown to clients as one, so those that know no shared locks resolve them too.

use bytes::Bytes;
use prost::Message;
use quorate_tikv_proto::kvrpcpb::{LockInfo, Op};

use super::{TxnKey, records::LockRecord};
use crate::{
    TxnBug,
    command::Evaluation,
    failure::{Failure, Fallible, abort, describe},
};

/// A row of this size takes no new holder: each change of a holder writes the whole row.
const SHARED_LOCK_BYTES_MAX: usize = 64 << 10;

/// The holders that a blocked request is told of, and waits for in the wait-for graph.
const REPORTED_HOLDERS_MAX: usize = 32;

impl LockRecord {
    /// Whether another transaction may share this row.
    pub(super) fn admits_holder(&self) -> bool {
        !self.holders.is_empty() && !self.is_draining && self.encoded_len() < SHARED_LOCK_BYTES_MAX
    }

    /// The oldest locks in this row, for a request that it blocks.
    pub(super) fn blockers(&self, key: &Bytes) -> impl Iterator<Item = LockInfo> {
        self.owners().iter().take(REPORTED_HOLDERS_MAX).map(|lock| lock.info(key))
    }
}

/// The row of `key` once `holder` has replaced the lock of the transaction `start_ts`. `None`: no
/// holder is left.
pub(super) fn row_with(
    step: &Evaluation<'_>,
    key: &TxnKey,
    start_ts: u64,
    holder: Option<&LockRecord>,
) -> Fallible<Option<LockRecord>> {
    let LockRecord { mut holders, is_draining, .. } = key.lock(step.view)?.unwrap_or_default();
    holders.retain(|other| other.start_ts != start_ts);
    if let Some(holder) = holder {
        holders.insert(holders.partition_point(|other| other.start_ts < start_ts), holder.clone());
    } else if step.bugs.makes(TxnBug::SharedLockReleasedForAll) {
        holders.clear();
    }
    let kind = Op::SharedLock.into();
    let oldest = holders.first().map(|first| first.start_ts);
    Ok(oldest.map(|start_ts| LockRecord {
        kind,
        start_ts,
        holders,
        is_draining,
        ..LockRecord::default()
    }))
}

/// The error of a holder that wants the key for itself.
pub(super) fn upgrade_refused(start_ts: u64, key: &[u8]) -> Failure {
    let name = describe("LockTypeNotMatch", start_ts, key);
    abort(format_args!("{name}: a shared lock cannot be upgraded; take an exclusive one instead"))
        .into()
}
