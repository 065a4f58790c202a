//! Status checks, by which a client that meets a lock learns or decides the outcome of its
//! transaction, and the heartbeats by which the owner keeps the lock alive.

use prost::Message;
use quorate_tikv_proto::kvrpcpb::{
    Action, CheckSecondaryLocksRequest, CheckSecondaryLocksResponse, CheckTxnStatusRequest,
    CheckTxnStatusResponse, CleanupRequest, CleanupResponse, KeyError, PrimaryMismatch,
    TxnHeartBeatRequest, TxnHeartBeatResponse,
};

use super::{
    TxnKey,
    finish::{rollback_lock, rollback_unlocked},
    records::{LockRecord, lock_bytes},
    versions::TxnStatus,
};
use crate::{
    TxnBug,
    command::{Evaluation, REPLY_BYTES_MAX},
    failure::{Fallible, ResponseBudget, locked, txn_not_found},
};

pub(crate) fn primary(
    step: &mut Evaluation<'_>,
    request: &CheckTxnStatusRequest,
) -> Fallible<CheckTxnStatusResponse> {
    let key = TxnKey::new(step.range, &request.primary_key)?;
    let Some(lock) = key.lock_of(step.view, request.lock_ts)? else {
        return unlocked_primary(step, request, &key);
    };
    let verifies = request.verify_is_primary && !step.bugs.makes(TxnBug::PrimaryNotVerified);
    if verifies && lock.primary != key.client {
        // The caller met a prewrite, which names the final primary: this lock is left over.
        if lock.is_pessimistic() && !request.resolving_pessimistic_lock {
            key.unlock(step, &lock)?;
            return unlocked_primary(step, request, &key);
        }
        let primary_mismatch = Some(PrimaryMismatch { lock_info: Some(lock.info(&key.client)) });
        return Err(KeyError { primary_mismatch, ..KeyError::default() }.into());
    }
    locked_primary(step, request, &key, lock)
}

fn locked_primary(
    step: &mut Evaluation<'_>,
    request: &CheckTxnStatusRequest,
    key: &TxnKey,
    mut lock: LockRecord,
) -> Fallible<CheckTxnStatusResponse> {
    let alive = |lock: &LockRecord, action| CheckTxnStatusResponse {
        lock_ttl: lock.ttl_ms,
        lock_info: Some(lock.info(&key.client)),
        ..acted(action)
    };
    // An async commit may be complete although its primary is locked: the secondaries decide.
    let is_async = lock.use_async_commit && !step.bugs.makes(TxnBug::AsyncPrimaryRolledBack);
    if is_async && !request.force_sync_commit {
        return Ok(alive(&lock, Action::NoAction));
    }
    if lock.is_expired(request.current_ts) {
        // Before its prewrite a transaction may still choose another primary, and continue.
        if lock.is_pessimistic() && request.resolving_pessimistic_lock {
            key.unlock(step, &lock)?;
            return Ok(acted(Action::TtlExpirePessimisticRollback));
        }
        rollback_lock(step, key, &lock, true)?;
        return Ok(acted(Action::TtlExpireRollback));
    }
    let caller_ts = request.caller_start_ts;
    // A client that sets no `min_commit_ts` may not know how to commit above a pushed one.
    let is_pushable = lock.min_commit_ts != 0 || step.header.pushes_any_lock;
    if is_pushable && caller_ts != u64::MAX && caller_ts >= lock.min_commit_ts {
        lock.min_commit_ts = request.current_ts.max(caller_ts + 1);
        key.put_lock(step, &lock)?;
    }
    let may_pass = caller_ts == u64::MAX || (caller_ts != 0 && lock.min_commit_ts > caller_ts);
    Ok(alive(&lock, if may_pass { Action::MinCommitTsPushed } else { Action::NoAction }))
}

fn unlocked_primary(
    step: &mut Evaluation<'_>,
    request: &CheckTxnStatusRequest,
    key: &TxnKey,
) -> Fallible<CheckTxnStatusResponse> {
    let action = match key.versions(step.view)?.status(request.lock_ts)? {
        TxnStatus::Committed(commit_version) => {
            return Ok(CheckTxnStatusResponse { commit_version, ..Default::default() });
        }
        TxnStatus::RolledBack => Action::NoAction,
        TxnStatus::Unknown if !request.rollback_if_not_exist => {
            return Err(txn_not_found(request.lock_ts, &key.client).into());
        }
        TxnStatus::Unknown if request.resolving_pessimistic_lock => {
            return Ok(acted(Action::LockNotExistDoNothing));
        }
        TxnStatus::Unknown => Action::LockNotExistRollback,
    };
    rollback_unlocked(step, key, request.lock_ts, true)?;
    Ok(acted(action))
}

fn acted(action: Action) -> CheckTxnStatusResponse {
    CheckTxnStatusResponse { action: action.into(), ..Default::default() }
}

/// Answers with all locks, or with the commit timestamp, or with neither after a rollback.
pub(crate) fn secondaries(
    step: &mut Evaluation<'_>,
    request: &CheckSecondaryLocksRequest,
) -> Fallible<CheckSecondaryLocksResponse> {
    let keys = request.keys.iter().map(|key| TxnKey::new(step.range, key));
    let mut response = CheckSecondaryLocksResponse::default();
    let mut budget = ResponseBudget::new(REPLY_BYTES_MAX);
    // Only `budget` may end the loop: replicas of every release must stop at the same key.
    let mut memory = ResponseBudget::new(REPLY_BYTES_MAX);
    let mut fits = Ok(());
    for key in keys.collect::<Fallible<Vec<_>>>()? {
        match key.lock_of(step.view, request.start_version)? {
            Some(lock) if !lock.is_pessimistic() => {
                let info = lock.info(&key.client);
                budget.charge(info.encoded_len())?;
                fits = memory.charge(lock_bytes(&info, &info.secondaries));
                response.locks.extend(fits.is_ok().then_some(info));
                continue;
            }
            Some(lock) => rollback_lock(step, &key, &lock, true)?,
            None if step.bugs.makes(TxnBug::MissingSecondaryNotRolledBack) => {
                if let TxnStatus::Committed(ts) =
                    key.versions(step.view)?.status(request.start_version)?
                {
                    response.commit_ts = ts;
                }
            }
            None => {
                let status = rollback_unlocked(step, &key, request.start_version, true)?;
                if let TxnStatus::Committed(ts) = status {
                    response.commit_ts = ts;
                }
            }
        }
        response.locks.clear();
        return Ok(response);
    }
    fits.map(|()| response)
}

/// Handles the request that older clients send in place of `CheckTxnStatus`.
pub(crate) fn cleanup(
    step: &mut Evaluation<'_>,
    request: &CleanupRequest,
) -> Fallible<CleanupResponse> {
    let key = TxnKey::new(step.range, &request.key)?;
    let mut response = CleanupResponse::default();
    if let Some(lock) = key.lock_of(step.view, request.start_version)? {
        // An async commit may be complete, which only its secondaries can show.
        let is_alive = request.current_ts != 0 && !lock.is_expired(request.current_ts);
        if is_alive || lock.use_async_commit {
            return Err(locked(lock.info(&key.client)).into());
        }
        rollback_lock(step, &key, &lock, true)?;
    } else if let TxnStatus::Committed(ts) =
        rollback_unlocked(step, &key, request.start_version, true)?
    {
        response.commit_version = ts;
    }
    Ok(response)
}

pub(crate) fn heartbeat(
    step: &mut Evaluation<'_>,
    request: &TxnHeartBeatRequest,
) -> Fallible<TxnHeartBeatResponse> {
    let key = TxnKey::new(step.range, &request.primary_lock)?;
    let Some(mut lock) = key.lock_of(step.view, request.start_version)? else {
        return Err(txn_not_found(request.start_version, &key.client).into());
    };
    // Only a pipelined transaction's bound moves: that of an async commit decides its timestamp.
    let min_commit_ts = if lock.generation == 0 { 0 } else { request.min_commit_ts };
    if request.advise_lock_ttl > lock.ttl_ms || min_commit_ts > lock.min_commit_ts {
        lock.ttl_ms = lock.ttl_ms.max(request.advise_lock_ttl);
        lock.min_commit_ts = lock.min_commit_ts.max(min_commit_ts);
        key.put_lock(step, &lock)?;
    }
    Ok(TxnHeartBeatResponse { lock_ttl: lock.ttl_ms, ..Default::default() })
}
