//! Locks that a pessimistic transaction takes before its prewrite. They block writers only.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_tikv_proto::kvrpcpb::{
    Assertion, KeyError, Mutation, Op, PessimisticLockKeyResult,
    PessimisticLockKeyResultType as ResultType, PessimisticLockRequest, PessimisticLockResponse,
    PessimisticLockWakeUpMode, PessimisticRollbackRequest, write_conflict::Reason,
};

use super::{
    TxnKey, distinct, locks_of_part,
    records::{LockRecord, WriteRecord},
    shared,
    versions::TxnStatus,
};
use crate::{
    TxnBug,
    command::{Changes, Evaluation, REPLY_BYTES_MAX},
    failure::{Failure, Fallible, ResponseBudget, abort, already_exists, describe, locked},
};

pub(crate) fn lock(
    step: &mut Evaluation<'_>,
    request: &PessimisticLockRequest,
) -> Fallible<PessimisticLockResponse> {
    let mut response = PessimisticLockResponse::default();
    let mut budget = ResponseBudget::new(REPLY_BYTES_MAX);
    // A repeated mutation has the result of its first copy.
    let mut known = BTreeMap::new();
    for mutation in &request.mutations {
        let id = (&mutation.key, mutation.assertion() == Assertion::NotExist);
        let result = known.get(&id).cloned();
        let result = match result.map_or_else(|| lock_key(step, request, mutation), Ok) {
            Err(Failure::Key(error)) => return failed(step, request, mutation, *error),
            other => other?,
        };
        budget.charge(result.value.len())?;
        if request.mutations.len() > 1 {
            known.insert(id, result.clone());
        }
        if is_forced(request) {
            response.results.push(result);
        } else if request.return_values || request.check_existence {
            response.not_founds.push(!result.existence);
            response.values.extend(request.return_values.then_some(result.value));
        }
    }
    Ok(response)
}

/// The response to a request that takes none of its locks because of `error` at `mutation`.
fn failed(
    step: &mut Evaluation<'_>,
    request: &PessimisticLockRequest,
    mutation: &Mutation,
    error: KeyError,
) -> Fallible<PessimisticLockResponse> {
    step.changes = Changes::default();
    let key = TxnKey::new(step.range, &mutation.key)?;
    let is_shared = error.locked.as_ref().is_some_and(|lock| lock.lock_type() == Op::SharedLock);
    let mut errors = vec![error];
    if is_shared && let Some(row) = key.lock(step.view)? {
        errors = row.blockers(&key.client).map(locked).collect();
        step.changes.met_shared_lock = true;
        // Otherwise overlapping holders could keep a writer waiting for ever.
        if mutation.op() == Op::PessimisticLock && request.wait_timeout >= 0 && !row.is_draining {
            key.put_lock(step, &LockRecord { is_draining: true, ..row })?;
        }
    }
    let r#type = ResultType::LockResultFailed.into();
    let result =
        is_forced(request).then(|| PessimisticLockKeyResult { r#type, ..Default::default() });
    Ok(PessimisticLockResponse { errors, results: Vec::from_iter(result), ..Default::default() })
}

/// Whether the key is locked even over a newer commit.
pub(crate) fn is_forced(request: &PessimisticLockRequest) -> bool {
    request.wake_up_mode() == PessimisticLockWakeUpMode::WakeUpModeForceLock
}

fn lock_key(
    step: &mut Evaluation<'_>,
    request: &PessimisticLockRequest,
    mutation: &Mutation,
) -> Fallible<PessimisticLockKeyResult> {
    let start_ts = request.start_version;
    let key = TxnKey::new(step.range, &mutation.key)?;
    let refuse = |name| Err(abort(describe(name, start_ts, &key.client)).into());
    let conflict = |record: &WriteRecord| {
        let reason = Reason::PessimisticRetry;
        Err(record.conflict(start_ts, &key.client, &request.primary_lock, reason).into())
    };
    let shares = mutation.op() == Op::SharedPessimisticLock;
    let held = match key.lock(step.view)?.map_or_default(|row| row.own_or_foreign(start_ts)) {
        (_, Some(row)) if !(shares && row.admits_holder()) => {
            return Err(locked(row.info(&key.client)).into());
        }
        (Some(own), _) if !own.is_pessimistic() => return refuse("LockTypeNotMatch"),
        (Some(own), _) if own.is_shared && !shares => {
            return Err(shared::upgrade_refused(start_ts, &key.client));
        }
        (own, _) => own,
    };
    let versions = key.versions(step.view)?;
    let change = versions.change_at(u64::MAX)?;
    // Others' rollbacks since the key was locked are no conflict, nor are other holders' commits.
    let newest = if held.is_some() || shares { change.as_ref() } else { versions.head.as_ref() };
    let newest = newest.filter(|_| !(shares && step.bugs.makes(TxnBug::SharedLockIgnoresChange)));
    let newer = newest.filter(|record| record.commit_ts > request.for_update_ts);
    let existence = change.as_ref().is_some_and(WriteRecord::is_put);
    let is_duplicate = existence && mutation.assertion() == Assertion::NotExist;
    let takes_lock = existence || !request.lock_only_if_exists;
    if let Some(newer) = newer.filter(|_| !is_forced(request) || is_duplicate || !takes_lock) {
        return conflict(newer);
    }
    // A late request must not leave a lock that hides the transaction's outcome.
    if held.is_none() {
        match versions.status(start_ts)? {
            TxnStatus::RolledBack => return refuse("PessimisticLockRolledBack"),
            TxnStatus::Committed(_) => return refuse("Committed"),
            TxnStatus::Unknown => {}
        }
    }
    if is_duplicate {
        return Err(already_exists(&key.client).into());
    }
    let conflict_ts = newer.map(|record| record.commit_ts);
    let for_update_ts = conflict_ts.unwrap_or(request.for_update_ts);
    // An exclusive lock stays one.
    let is_shared = held.as_ref().map_or(shares, |own| own.is_shared);
    let held = held.unwrap_or_default();
    if takes_lock && for_update_ts > held.for_update_ts {
        let lock = LockRecord {
            kind: Op::PessimisticLock.into(),
            start_ts,
            primary: request.primary_lock.clone(),
            ttl_ms: request.lock_ttl.max(held.ttl_ms),
            for_update_ts,
            min_commit_ts: request.min_commit_ts.max(held.min_commit_ts),
            is_shared,
            ..LockRecord::default()
        };
        key.put_lock(step, &lock)?;
    }
    let value = match change {
        Some(put) if existence && (request.return_values || conflict_ts.is_some()) => {
            versions.value(put.start_ts, put.short_value)?
        }
        Some(_) | None => Bytes::new(),
    };
    let kind = conflict_ts
        .map_or(ResultType::LockResultNormal, |_| ResultType::LockResultLockedWithConflict);
    let locked_with_conflict_ts = conflict_ts.unwrap_or(0);
    Ok(PessimisticLockKeyResult { r#type: kind.into(), value, existence, locked_with_conflict_ts })
}

/// Removes pessimistic locks without a record; with no keys, all of the transaction's.
pub(crate) fn rollback(
    step: &mut Evaluation<'_>,
    request: &PessimisticRollbackRequest,
) -> Fallible<()> {
    let is_meant = |lock: &LockRecord| {
        lock.is_pessimistic()
            && lock.start_ts == request.start_version
            && lock.for_update_ts <= request.for_update_ts
    };
    if request.keys.is_empty() {
        for (key, lock) in locks_of_part(step, is_meant)? {
            key.unlock(step, &lock)?;
        }
    }
    for key in distinct(&request.keys) {
        let key = TxnKey::new(step.range, key)?;
        if let Some(lock) = key.lock_of(step.view, request.start_version)?.filter(is_meant) {
            key.unlock(step, &lock)?;
        }
    }
    Ok(())
}
