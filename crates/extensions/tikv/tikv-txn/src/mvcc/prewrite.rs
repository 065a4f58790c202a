//! The first phase of a commit: check each key for conflicts, then lock all or none.

use std::collections::BTreeMap;

use quorate_tikv_proto::kvrpcpb::{
    Assertion, AssertionFailed, AssertionLevel, KeyError, LockInfo, Mutation, Op, PrewriteRequest,
    PrewriteResponse, prewrite_request::PessimisticAction, write_conflict::Reason,
};

use super::{
    TxnKey, pipelined,
    records::{LockRecord, SHORT_VALUE_BYTES, WriteRecord, lock_bytes},
    shared,
    versions::{TxnStatus, Versions},
};
use crate::{
    TxnBug,
    command::{Evaluation, REPLY_BYTES_MAX},
    failure::{Failure, Fallible, ResponseBudget, abort, already_exists, describe, locked},
    tables::{DEFAULT, versioned},
};

/// The least commit timestamp that no read so far can have missed.
pub(crate) fn min_commit_ts(request: &PrewriteRequest, max_ts: u64) -> u64 {
    let newest = max_ts.max(request.start_version).max(request.for_update_ts);
    newest.saturating_add(1).max(request.min_commit_ts)
}

pub(crate) fn prewrite(
    step: &mut Evaluation<'_>,
    request: &PrewriteRequest,
) -> Fallible<PrewriteResponse> {
    lock_all(step, request, 0)
}

/// A prewrite, or with a `generation` above 0 a flush.
pub(super) fn lock_all(
    step: &mut Evaluation<'_>,
    request: &PrewriteRequest,
    generation: u64,
) -> Fallible<PrewriteResponse> {
    let constraints = request.for_update_ts_constraints.iter();
    let expected: BTreeMap<usize, u64> =
        constraints.map(|each| (each.index as usize, each.expected_for_update_ts)).collect();
    let mut ready = Vec::with_capacity(request.mutations.len());
    let mut locks = Vec::new();
    let mut error = None;
    let mut assertion = None;
    let mut budget = ResponseBudget::new(REPLY_BYTES_MAX);
    // The state found in the locks of an earlier copy of this request.
    let mut is_repeated = false;
    let mut has_fallen_back = false;
    let mut commit_ts = 0;
    for (index, mutation) in request.mutations.iter().enumerate() {
        let action = request.pessimistic_actions.get(index).filter(|_| request.for_update_ts != 0);
        let action = action.and_then(|action| PessimisticAction::try_from(*action).ok());
        let expected_for_update_ts = expected.get(&index).copied();
        let item = Item { request, mutation, action, expected_for_update_ts, generation };
        // An error does not end the loop: a later key may show that the transaction has committed.
        match item.examine(step) {
            Ok(KeyState::Ready(key)) => ready.push(key),
            Ok(KeyState::Checked) => {}
            Ok(KeyState::Prewritten(lock)) => {
                is_repeated = true;
                has_fallen_back |= !lock.use_async_commit;
                commit_ts = commit_ts.max(lock.min_commit_ts);
            }
            Ok(KeyState::Committed(commit_ts)) => return Ok(success(request, commit_ts)),
            Ok(KeyState::Locked(found)) => {
                for lock in found {
                    if locks.is_empty()
                        || budget.charge(lock_bytes(&lock, &lock.secondaries)).is_ok()
                    {
                        locks.push(locked(lock));
                    }
                }
            }
            Err(Failure::Key(it)) if it.assertion_failed.is_some() => {
                assertion.get_or_insert(it);
            }
            Err(Failure::Key(it)) => {
                error.get_or_insert(it);
            }
            Err(other) => return Err(other),
        }
    }
    if let Some(error) = error.or(assertion.filter(|_| locks.is_empty())) {
        return Err(Failure::Key(error));
    }
    if !locks.is_empty() {
        return Ok(PrewriteResponse { errors: locks, ..Default::default() });
    }

    // A repeated request that locks nothing must give its first answer, whatever `max_ts` is now.
    let max_ts = if ready.is_empty() { 0 } else { step.header.max_ts };
    let new_ts =
        ready.iter().map(|key| key.min_commit_ts).fold(min_commit_ts(request, max_ts), u64::max);
    let is_too_late = !ready.is_empty()
        && request.max_commit_ts != 0
        && new_ts > request.max_commit_ts
        && !step.bugs.makes(TxnBug::MaxCommitTsIgnored);
    // Clients fall back from one phase straight to two, never to async commit.
    let falls_back = has_fallen_back || is_too_late || (request.try_one_pc && is_repeated);
    let is_one_pc = request.try_one_pc && !falls_back;
    let is_async = request.use_async_commit && !falls_back;
    if !(is_repeated && ready.is_empty()) {
        commit_ts = commit_ts.max(new_ts);
    }
    for ReadyKey { mutation, key, versions, held, .. } in ready {
        let mut lock = LockRecord { generation, ..new_lock(request, mutation, held.as_ref()) };
        if lock.has_long_value() {
            step.changes.put(
                DEFAULT,
                versioned(&key.stored, lock.start_ts),
                mutation.value.clone(),
            );
        }
        if let Some(flushed) = held.as_ref().filter(|_| generation != 0) {
            pipelined::supersede(step, &key, flushed, &mut lock);
        }
        if is_one_pc {
            versions.insert(lock.committed(commit_ts), step.bugs, &mut step.changes)?;
            if let Some(held) = &held {
                key.unlock(step, held)?;
            }
            continue;
        }
        if lock.is_shared && step.bugs.makes(TxnBug::SharedLockNotKept) {
            key.unlock(step, &lock)?;
            continue;
        }
        if is_async {
            (lock.use_async_commit, lock.min_commit_ts) = (true, new_ts);
            if key.client == request.primary_lock {
                lock.secondaries.clone_from(&request.secondaries);
            }
        }
        key.put_lock(step, &lock)?;
    }
    Ok(success(request, if falls_back { 0 } else { commit_ts }))
}

fn success(request: &PrewriteRequest, commit_ts: u64) -> PrewriteResponse {
    PrewriteResponse {
        min_commit_ts: if request.use_async_commit { commit_ts } else { 0 },
        one_pc_commit_ts: if request.try_one_pc { commit_ts } else { 0 },
        ..Default::default()
    }
}

/// `held` is the own lock that it replaces, which heartbeats and readers may have pushed.
fn new_lock(
    request: &PrewriteRequest,
    mutation: &Mutation,
    held: Option<&LockRecord>,
) -> LockRecord {
    let kind = if mutation.op() == Op::Insert { Op::Put } else { mutation.op() };
    let shares = kind == Op::SharedLock;
    let is_short = kind == Op::Put && mutation.value.len() <= SHORT_VALUE_BYTES;
    LockRecord {
        kind: if shares { Op::Lock } else { kind }.into(),
        start_ts: request.start_version,
        primary: request.primary_lock.clone(),
        ttl_ms: request.lock_ttl.max(held.map_or(0, |lock| lock.ttl_ms)),
        short_value: is_short.then(|| mutation.value.clone()),
        for_update_ts: request.for_update_ts,
        min_commit_ts: request.min_commit_ts.max(held.map_or(0, |lock| lock.min_commit_ts)),
        txn_size: request.txn_size,
        is_shared: held.map_or(shares, |lock| lock.is_shared),
        ..LockRecord::default()
    }
}

/// One mutation of a prewrite.
struct Item<'r> {
    request: &'r PrewriteRequest,
    mutation: &'r Mutation,
    /// `None` in an optimistic transaction.
    action: Option<PessimisticAction>,
    expected_for_update_ts: Option<u64>,
    /// 0, unless it is part of a flush.
    generation: u64,
}

enum KeyState<'r, 'v> {
    Ready(ReadyKey<'r, 'v>),
    /// A `CheckNotExists` holds; it takes no lock.
    Checked,
    Prewritten(LockRecord),
    Committed(u64),
    Locked(Vec<LockInfo>),
}

struct ReadyKey<'r, 'v> {
    mutation: &'r Mutation,
    key: TxnKey,
    versions: Versions<'v>,
    held: Option<LockRecord>,
    /// This key's lower bound on a commit timestamp that the server computes.
    min_commit_ts: u64,
}

impl<'r> Item<'r> {
    fn examine<'v>(&self, step: &Evaluation<'v>) -> Fallible<KeyState<'r, 'v>> {
        let start_ts = self.request.start_version;
        let mutation = self.mutation;
        let key = TxnKey::new(step.range, &mutation.key)?;
        let row = key.lock(step.view)?;
        let (held, foreign) = match row.map_or_default(|row| row.own_or_foreign(start_ts)) {
            (Some(own), _) if (own.generation == 0) != (self.generation == 0) => {
                return Err(self.abort("LockTypeNotMatch"));
            }
            (Some(own), _) if own.generation != 0 => return self.over_flushed(step, key, own),
            (Some(own), _) if own.is_shared && mutation.op() != Op::SharedLock => {
                return Err(shared::upgrade_refused(start_ts, &key.client));
            }
            (Some(own), _) if !own.is_pessimistic() => return Ok(KeyState::Prewritten(own)),
            other => other,
        };
        let versions = key.versions(step.view)?;
        if let Some(lock) = &held {
            if self.action.is_none() {
                return Err(self.abort("LockTypeNotMatch"));
            }
            if self.expected_for_update_ts.is_some_and(|ts| ts != lock.for_update_ts) {
                return Err(self.abort("PessimisticLockNotFound"));
            }
        } else {
            match versions.status(start_ts)? {
                TxnStatus::Committed(_) if step.bugs.makes(TxnBug::PrewriteForgetsCommit) => {}
                TxnStatus::Committed(commit_ts) => return Ok(KeyState::Committed(commit_ts)),
                TxnStatus::RolledBack if self.needs_lock() => {
                    return Err(self.abort("PessimisticLockNotFound"));
                }
                TxnStatus::RolledBack => {
                    let rollback = WriteRecord::rollback(start_ts, false);
                    return Err(self.conflict(&rollback, Reason::SelfRolledBack));
                }
                TxnStatus::Unknown => {}
            }
            if let Some(lock) = foreign {
                return self.blocked_by(&lock);
            }
            self.check_conflict(step, &versions)?;
        }
        self.check_existence(&versions, held.is_some())?;
        if mutation.op() == Op::CheckNotExists {
            return Ok(KeyState::Checked);
        }
        // A forced lock, or a write without a lock, may lie over a commit above `for_update_ts`.
        let newest = versions.head.as_ref().filter(|head| !head.is_rollback());
        let above = newest.map_or(0, |head| head.commit_ts.saturating_add(1));
        let pushed = held
            .as_ref()
            .map_or(0, |lock| lock.min_commit_ts.max(lock.for_update_ts.saturating_add(1)));
        let min_commit_ts = above.max(pushed);
        Ok(KeyState::Ready(ReadyKey { mutation, key, versions, held, min_commit_ts }))
    }

    /// For a key that an earlier flush has locked, and so has checked for conflicts.
    fn over_flushed<'v>(
        &self,
        step: &Evaluation<'v>,
        key: TxnKey,
        own: LockRecord,
    ) -> Fallible<KeyState<'r, 'v>> {
        if own.generation >= self.generation && !step.bugs.makes(TxnBug::StaleFlushApplied) {
            return Ok(KeyState::Prewritten(own));
        }
        let mutation = self.mutation;
        let versions = key.versions(step.view)?;
        if !own.is_change() {
            self.check_existence(&versions, false)?;
        } else if own.kind() == Op::Put && matches!(mutation.op(), Op::Insert | Op::CheckNotExists)
        {
            return Err(already_exists(&mutation.key).into());
        }
        if mutation.op() == Op::CheckNotExists {
            return Ok(KeyState::Checked);
        }
        Ok(KeyState::Ready(ReadyKey { mutation, key, versions, held: Some(own), min_commit_ts: 0 }))
    }

    fn needs_lock(&self) -> bool {
        self.action == Some(PessimisticAction::DoPessimisticCheck)
    }

    fn is_unchecked(&self) -> bool {
        self.action == Some(PessimisticAction::SkipPessimisticCheck)
    }

    fn blocked_by<'v>(&self, lock: &LockRecord) -> Fallible<KeyState<'r, 'v>> {
        if self.needs_lock() {
            return Err(self.abort("PessimisticLockNotFound"));
        }
        // The client's other locks exclude a live owner; TTL 0 makes it resolve at once. They do
        // not exclude the holders of a shared lock.
        let is_dead = self.is_unchecked() && lock.holders.is_empty();
        let shown = |info| if is_dead { LockInfo { lock_ttl: 0, ..info } } else { info };
        Ok(KeyState::Locked(lock.blockers(&self.mutation.key).map(shown).collect()))
    }

    /// For a key on which the transaction holds no lock.
    fn check_conflict(&self, step: &Evaluation<'_>, versions: &Versions<'_>) -> Fallible<()> {
        let Some(newer) = versions.newer_than(self.request.start_version) else { return Ok(()) };
        match self.action {
            None if step.bugs.makes(TxnBug::WriteConflictIgnored) => Ok(()),
            None => Err(self.conflict(newer, Reason::Optimistic)),
            Some(PessimisticAction::DoConstraintCheck) => {
                Err(self.conflict(newer, Reason::LazyUniquenessCheck))
            }
            Some(PessimisticAction::DoPessimisticCheck)
                if !step.bugs.makes(TxnBug::LostLockAmended) =>
            {
                Err(self.abort("PessimisticLockNotFound"))
            }
            Some(_) => Ok(()),
        }
    }

    fn check_existence(&self, versions: &Versions<'_>, holds_lock: bool) -> Fallible<()> {
        let request = self.request;
        let mutation = self.mutation;
        // The client checks these keys when it locks them.
        let is_trusted = holds_lock || self.is_unchecked();
        let must_be_new = matches!(mutation.op(), Op::Insert | Op::CheckNotExists) && !is_trusted;
        let assertion = match request.assertion_level() {
            AssertionLevel::Off => Assertion::None,
            AssertionLevel::Fast if is_trusted => Assertion::None,
            AssertionLevel::Fast | AssertionLevel::Strict => mutation.assertion(),
        };
        if !must_be_new && assertion == Assertion::None {
            return Ok(());
        }
        let change = versions.change_at(u64::MAX)?;
        let exists = change.as_ref().is_some_and(WriteRecord::is_put);
        if must_be_new && exists {
            return Err(already_exists(&mutation.key).into());
        }
        if assertion == (if exists { Assertion::NotExist } else { Assertion::Exist }) {
            let change = change.unwrap_or_default();
            let assertion_failed = Some(AssertionFailed {
                start_ts: request.start_version,
                key: mutation.key.clone(),
                assertion: assertion.into(),
                existing_start_ts: change.start_ts,
                existing_commit_ts: change.commit_ts,
            });
            return Err(KeyError { assertion_failed, ..KeyError::default() }.into());
        }
        Ok(())
    }

    fn conflict(&self, record: &WriteRecord, reason: Reason) -> Failure {
        let PrewriteRequest { start_version, primary_lock, .. } = self.request;
        record.conflict(*start_version, &self.mutation.key, primary_lock, reason).into()
    }

    fn abort(&self, name: &str) -> Failure {
        abort(describe(name, self.request.start_version, &self.mutation.key)).into()
    }
}
