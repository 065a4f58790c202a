//! How a reader gets past locks. The caller sends the requests; this module decides.
//!
//! Two facts bound the reader's work, whatever other clients do:
//!
//! - Only the locks of its first look at a range count ([`Blockers`]). A two-phase commit takes its
//!   timestamp after its last prewrite, and the look has raised `max_ts` for the other commits. So
//!   the transaction of a lock that appears later commits above the reader's timestamp.
//! - Once a backup's [`Patience`] has run out, no [`Inquiry`] ends with [`Fate::Pending`]. It
//!   pushes a two-phase commit above its timestamp, and decides an async commit by its secondaries.
//!
//! A client that invents commit timestamps can write below any reader, with or without a lock. That
//! changes only its own keys.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_tikv_proto::{
    LOGICAL_BITS,
    kvrpcpb::{
        Action, CheckSecondaryLocksResponse, CheckTxnStatusRequest, CheckTxnStatusResponse,
        Context, KeyError, LockInfo,
    },
};

use crate::patience::{Patience, Treatment};

/// The `resource_group_tag` of a `CheckTxnStatus` that asks to push any live lock of a two-phase
/// commit, in place of a rollback.
pub(crate) const PUSH_TAG: &[u8] = b"quorate-push";

/// The outcome of a transaction, as far as a reader needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Committed at this timestamp, or rolled back if it is 0.
    Decided(u64),
    /// Alive, and can commit only above the reader's timestamp.
    CommitsLater,
    /// The reader must wait.
    Pending,
}

impl Fate {
    /// The `commit_version` with which the reader resolves `lock`, if it does. A lock that rules
    /// out its own transaction's timestamp is no part of that commit.
    pub fn resolution(self, lock: &LockInfo) -> Option<u64> {
        let Self::Decided(commit_ts) = self else { return None };
        (commit_ts == 0 || commit_ts >= lock.min_commit_ts).then_some(commit_ts)
    }
}

/// The locks that keep a reader from one range.
#[derive(Debug, Default)]
pub struct Blockers(Option<BTreeSet<(u64, Bytes, Bytes)>>);

impl Blockers {
    /// Takes the locks of a look at the range, or at a first part of it to which the reader then
    /// keeps. Returns those that count, by transaction.
    ///
    /// The primary is part of a transaction's identity, since any client can use any timestamp.
    pub fn meet(&mut self, mut locks: Vec<LockInfo>) -> Vec<Vec<LockInfo>> {
        locks.retain(|lock| self.0.as_ref().is_none_or(|open| open.contains(&identity(lock))));
        self.0 = Some(locks.iter().map(identity).collect());
        let mut transactions = BTreeMap::<_, Vec<_>>::new();
        for lock in locks {
            let transaction = (lock.lock_version, lock.primary_lock.clone());
            transactions.entry(transaction).or_default().push(lock);
        }
        transactions.into_values().collect()
    }

    /// Takes the fate of a lock's transaction. A committed lock blocks until a look misses it.
    pub fn note(&mut self, lock: &LockInfo, fate: Fate) {
        let blocks = fate == Fate::Pending || fate.resolution(lock).is_some_and(|ts| ts != 0);
        if let Some(open) = self.0.as_mut().filter(|_| !blocks) {
            open.remove(&identity(lock));
        }
    }

    /// Whether the range may now be read without regard to any lock.
    pub fn are_gone(&self) -> bool {
        self.0.as_ref().is_some_and(BTreeSet::is_empty)
    }
}

fn identity(lock: &LockInfo) -> (u64, Bytes, Bytes) {
    (lock.lock_version, lock.primary_lock.clone(), lock.key.clone())
}

/// A read at a timestamp.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotReader {
    /// Its timestamp.
    pub timestamp: u64,
    /// Its attitude to open transactions.
    pub patience: Patience,
}

/// The next step of an [`Inquiry`].
#[derive(Clone, Debug, PartialEq)]
pub enum InquiryStep {
    /// Send [`Inquiry::primary_request`].
    AskPrimary,
    /// Send `CheckSecondaryLocks` for the first of [`Inquiry::secondaries`].
    AskSecondaries,
    /// The inquiry is over.
    Found(Fate),
    /// A store has refused a request.
    Refused(Box<KeyError>),
}

/// Finds the fate of one lock's transaction. The first step is [`InquiryStep::AskPrimary`].
#[derive(Debug)]
pub struct Inquiry<'l> {
    lock: &'l LockInfo,
    timestamp: u64,
    now: u64,
    treatment: Treatment,
    /// The transaction cannot commit below this timestamp.
    earliest_commit: u64,
    /// The primary was neither decided nor pushed by an ordinary request.
    insists: bool,
    /// A prewrite of an async commit fell back to two phases, so the primary decides.
    has_fallen_back: bool,
    /// The sorted keys of an async commit, and the number of those that were checked.
    secondaries: Vec<Bytes>,
    checked: usize,
    /// The greatest `min_commit_ts` of its locks so far.
    commit_ts: u64,
}

impl<'l> Inquiry<'l> {
    /// `now` is a fresh timestamp.
    pub fn new(reader: SnapshotReader, lock: &'l LockInfo, now: u64) -> Self {
        Self {
            lock,
            timestamp: reader.timestamp,
            now,
            treatment: reader.patience.treatment(reader.timestamp, lock.lock_version, now),
            earliest_commit: lock.lock_version.max(lock.min_commit_ts),
            insists: false,
            has_fallen_back: false,
            secondaries: Vec::new(),
            checked: 0,
            commit_ts: 0,
        }
    }

    /// The request for the primary's region.
    pub fn primary_request(&self, context: Option<Context>) -> CheckTxnStatusRequest {
        let resource_group_tag = if self.insists { PUSH_TAG.into() } else { Bytes::new() };
        let lock = self.lock;
        let caller_start_ts = match self.treatment {
            Treatment::AsClient => self.timestamp,
            Treatment::Observe | Treatment::Yield => 0,
            // So the transaction is also out of the way of a round that began after this reader.
            Treatment::Push | Treatment::Settle | Treatment::Overdue => self.now,
        };
        // No lock has expired at timestamp 0.
        let current_ts = if self.honours_ttl() { self.now } else { 0 };
        CheckTxnStatusRequest {
            context: context.map(|context| Context { resource_group_tag, ..context }),
            primary_key: lock.primary_lock.clone(),
            lock_ts: lock.lock_version,
            caller_start_ts,
            // A store that does not know the tag rolls back, since this is later than every TTL.
            current_ts: if self.insists { u64::MAX } else { current_ts },
            // Until the lock expires, the primary's prewrite may be on its way.
            rollback_if_not_exist: self.has_expired(lock.lock_ttl)
                || (self.settles() && lock.use_async_commit),
            force_sync_commit: self.has_fallen_back,
            verify_is_primary: true,
            ..CheckTxnStatusRequest::default()
        }
    }

    /// Takes the answer to [`Self::primary_request`].
    pub fn on_primary(&mut self, status: CheckTxnStatusResponse) -> InquiryStep {
        let is_pushed = status.action() == Action::MinCommitTsPushed;
        if let Some(error) = status.error {
            return self.without_primary(error);
        }
        if status.lock_info.is_none() && status.lock_ttl == 0 {
            return InquiryStep::Found(Fate::Decided(status.commit_version));
        }
        let primary = status.lock_info.unwrap_or_default();
        if is_pushed || primary.min_commit_ts > self.timestamp {
            return InquiryStep::Found(Fate::CommitsLater);
        }
        self.earliest_commit = self.earliest_commit.max(primary.min_commit_ts);
        if primary.use_async_commit && !self.has_fallen_back {
            if self.settles() || self.has_expired(status.lock_ttl) {
                (self.secondaries, self.commit_ts) = (primary.secondaries, primary.min_commit_ts);
                self.secondaries.sort_unstable();
                return self.after_secondaries();
            }
        } else if self.pushes() && !self.insists {
            // Only now, since a client that sets no `min_commit_ts` may not repeat its commit.
            self.insists = true;
            return InquiryStep::AskPrimary;
        }
        InquiryStep::Found(Fate::Pending)
    }

    fn without_primary(&self, error: Box<KeyError>) -> InquiryStep {
        let is_missing = error.txn_not_found.is_some();
        if !is_missing && error.primary_mismatch.is_none() {
            return InquiryStep::Refused(error);
        }
        InquiryStep::Found(if is_missing && !self.lock.use_async_commit {
            // Its prewrites are not complete, so it has no commit timestamp yet.
            Fate::CommitsLater
        } else if !is_missing && (self.pushes() || self.has_expired(self.lock.lock_ttl)) {
            // The named primary names another, so the lock belongs to no transaction.
            Fate::Decided(0)
        } else {
            Fate::Pending
        })
    }

    /// After [`Fate::Pending`]: the earliest timestamp at which the transaction may commit, if the
    /// reader is a round that should end below that instead of waiting.
    pub fn yields_at(&self) -> Option<u64> {
        (self.treatment == Treatment::Yield).then_some(self.earliest_commit)
    }

    /// The secondaries that are still to be checked, in ascending order.
    pub fn secondaries(&self) -> &[Bytes] {
        self.secondaries.get(self.checked..).unwrap_or_default()
    }

    /// Takes the answer for the first `asked` of [`Self::secondaries`].
    pub fn on_secondaries(
        &mut self,
        asked: usize,
        found: CheckSecondaryLocksResponse,
    ) -> InquiryStep {
        if let Some(error) = found.error {
            return InquiryStep::Refused(error);
        }
        if found.locks.len() < asked {
            return InquiryStep::Found(Fate::Decided(found.commit_ts));
        }
        self.checked += asked;
        for lock in found.locks {
            self.commit_ts = self.commit_ts.max(lock.min_commit_ts);
            self.has_fallen_back |= !lock.use_async_commit;
        }
        self.after_secondaries()
    }

    /// An async commit is complete exactly if all its keys were prewritten.
    fn after_secondaries(&self) -> InquiryStep {
        if self.has_fallen_back {
            InquiryStep::AskPrimary
        } else if self.secondaries().is_empty() {
            InquiryStep::Found(Fate::Decided(self.commit_ts))
        } else {
            InquiryStep::AskSecondaries
        }
    }

    fn pushes(&self) -> bool {
        self.treatment == Treatment::Push || self.settles()
    }

    fn settles(&self) -> bool {
        matches!(self.treatment, Treatment::Settle | Treatment::Overdue)
    }

    fn honours_ttl(&self) -> bool {
        matches!(self.treatment, Treatment::AsClient | Treatment::Overdue)
    }

    fn has_expired(&self, ttl_ms: u64) -> bool {
        let end_ms = (self.lock.lock_version >> LOGICAL_BITS).saturating_add(ttl_ms);
        self.honours_ttl() && end_ms < self.now >> LOGICAL_BITS
    }
}
