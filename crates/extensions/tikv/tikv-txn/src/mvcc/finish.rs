//! The second phase: commit or roll back locks, for their owner or for a client that met them.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_tikv_proto::kvrpcpb::{
    BatchRollbackRequest, CommitRequest, CommitResponse, CommitTsExpired, KeyError,
    ResolveLockRequest, TxnLockNotFound,
};

use super::{
    TxnKey, distinct, locks_of_part,
    records::{LockRecord, WriteRecord},
    versions::TxnStatus,
};
use crate::{
    TxnBug,
    command::Evaluation,
    failure::{Fallible, abort, describe},
    tables::{DEFAULT, versioned},
};

pub(crate) fn commit(
    step: &mut Evaluation<'_>,
    request: &CommitRequest,
) -> Fallible<CommitResponse> {
    commit_keys(step, &request.keys, request.start_version, request.commit_version)?;
    Ok(CommitResponse { commit_version: request.commit_version, ..Default::default() })
}

pub(crate) fn rollback(step: &mut Evaluation<'_>, request: &BatchRollbackRequest) -> Fallible<()> {
    rollback_keys(step, &request.keys, request.start_version)
}

pub(crate) fn resolve(step: &mut Evaluation<'_>, request: &ResolveLockRequest) -> Fallible<()> {
    let ResolveLockRequest { start_version, commit_version, .. } = *request;
    if !request.keys.is_empty() {
        return match commit_version {
            0 => rollback_keys(step, &request.keys, start_version),
            _ => commit_keys(step, &request.keys, start_version, commit_version),
        };
    }
    let outcomes: BTreeMap<u64, u64> = match start_version {
        0 => request.txn_infos.iter().map(|info| (info.txn, info.status)).collect(),
        _ => BTreeMap::from([(start_version, commit_version)]),
    };
    for (key, lock) in locks_of_part(step, |lock| outcomes.contains_key(&lock.start_ts))? {
        match outcomes.get(&lock.start_ts) {
            Some(0) => rollback_lock(step, &key, &lock, false)?,
            Some(commit_ts) => commit_lock(step, &key, &lock, *commit_ts)?,
            None => {}
        }
    }
    Ok(())
}

fn commit_keys(
    step: &mut Evaluation<'_>,
    keys: &[Bytes],
    start_ts: u64,
    commit_ts: u64,
) -> Fallible<()> {
    for key in distinct(keys) {
        let key = TxnKey::new(step.range, key)?;
        if let Some(lock) = key.lock_of(step.view, start_ts)? {
            commit_lock(step, &key, &lock, commit_ts)?;
        } else if !matches!(key.versions(step.view)?.status(start_ts)?, TxnStatus::Committed(_)) {
            let retryable = describe("TxnLockNotFound", start_ts, &key.client);
            let txn_lock_not_found = Some(TxnLockNotFound { key: key.client });
            return Err(KeyError { retryable, txn_lock_not_found, ..KeyError::default() }.into());
        }
    }
    Ok(())
}

fn commit_lock(
    step: &mut Evaluation<'_>,
    key: &TxnKey,
    lock: &LockRecord,
    commit_ts: u64,
) -> Fallible<()> {
    key.unlock(step, lock)?;
    // The transaction committed without this key, and its pessimistic rollback was lost.
    if lock.is_pessimistic() && !step.bugs.makes(TxnBug::PessimisticLockCommitted) {
        return Ok(());
    }
    if commit_ts < lock.min_commit_ts && !step.bugs.makes(TxnBug::MinCommitTsIgnored) {
        let commit_ts_expired = Some(CommitTsExpired {
            start_ts: lock.start_ts,
            attempted_commit_ts: commit_ts,
            key: key.client.clone(),
            min_commit_ts: lock.min_commit_ts,
        });
        return Err(KeyError { commit_ts_expired, ..KeyError::default() }.into());
    }
    Ok(key.versions(step.view)?.insert(lock.committed(commit_ts), step.bugs, &mut step.changes)?)
}

fn rollback_keys(step: &mut Evaluation<'_>, keys: &[Bytes], start_ts: u64) -> Fallible<()> {
    for key in distinct(keys) {
        let key = TxnKey::new(step.range, key)?;
        if let Some(lock) = key.lock_of(step.view, start_ts)? {
            rollback_lock(step, &key, &lock, false)?;
        } else if let TxnStatus::Committed(ts) = rollback_unlocked(step, &key, start_ts, false)? {
            let text = describe("Committed", start_ts, &key.client);
            return Err(abort(format_args!("{text} at {ts}")).into());
        }
    }
    Ok(())
}

/// Replaces `lock` by a rollback record. That of a primary is always protected.
pub(super) fn rollback_lock(
    step: &mut Evaluation<'_>,
    key: &TxnKey,
    lock: &LockRecord,
    protects: bool,
) -> Fallible<()> {
    key.unlock(step, lock)?;
    if lock.has_long_value() {
        step.changes.delete(DEFAULT, versioned(&key.stored, lock.start_ts));
    }
    let record = WriteRecord::rollback(lock.start_ts, protects || key.client == lock.primary);
    Ok(key.versions(step.view)?.insert(record, step.bugs, &mut step.changes)?)
}

/// Keeps a transaction that has no lock on `key` from getting one, unless it has committed.
/// Returns the status before.
pub(super) fn rollback_unlocked(
    step: &mut Evaluation<'_>,
    key: &TxnKey,
    start_ts: u64,
    protects: bool,
) -> Fallible<TxnStatus> {
    let versions = key.versions(step.view)?;
    let status = versions.status(start_ts)?;
    let writes = status == TxnStatus::Unknown || (status == TxnStatus::RolledBack && protects);
    if writes && !step.bugs.makes(TxnBug::RollbackLeavesNoRecord) {
        versions.insert(WriteRecord::rollback(start_ts, protects), step.bugs, &mut step.changes)?;
    }
    Ok(status)
}
