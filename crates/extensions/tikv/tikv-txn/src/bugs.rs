//! Known mistakes of Percolator implementations, each behind a switch, to show that tests and
//! checkers detect them. Without the feature `mutants` no switch can be on.

/// A mistake that can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxnBug {
    /// A rollback that finds no lock leaves no record, so a late prewrite succeeds.
    RollbackLeavesNoRecord,
    /// A repeated prewrite does not notice that its transaction has committed.
    PrewriteForgetsCommit,
    /// An optimistic prewrite ignores newer commits.
    WriteConflictIgnored,
    /// A rollback replaces another transaction's commit at the same timestamp.
    RollbackOverwritesCommit,
    /// A commit erases another transaction's rollback at the same timestamp.
    CommitErasesRollback,
    /// Garbage collection keeps the value below a deletion.
    GcResurrectsValue,
    /// A protected rollback is collapsed.
    ProtectedRollbackCollapsed,
    /// A commit ignores the lock's `min_commit_ts`.
    MinCommitTsIgnored,
    /// A prewrite in flight has no lock in memory.
    NoMemoryLock,
    /// A read does not raise `max_ts`.
    ReadLeavesMaxTs,
    /// A follower's read does not tell the leader its timestamp and keys.
    FollowerReadLeavesMaxTs,
    /// A follower reads before it has applied its leader's index.
    FollowerReadsEarly,
    /// A leader resolves a timestamp for stale reads without raising `max_ts`.
    ResolvedTsLeavesMaxTs,
    /// A new leader uses its `max_ts` before it has a fresh timestamp.
    StaleMaxTs,
    /// A prewrite ignores `max_commit_ts`.
    MaxCommitTsIgnored,
    /// An expired async-commit primary is rolled back like any other.
    AsyncPrimaryRolledBack,
    /// The status of a transaction is taken from a key that is not its primary.
    PrimaryNotVerified,
    /// A missing secondary lock is reported without a rollback record.
    MissingSecondaryNotRolledBack,
    /// A lost pessimistic lock is replaced although the key was written since.
    LostLockAmended,
    /// A read at the greatest timestamp passes an async-commit primary.
    LatestReadPassesAsyncLock,
    /// Locks without a value block reads.
    EmptyLockBlocksRead,
    /// A leftover pessimistic lock is committed.
    PessimisticLockCommitted,
    /// Timestamps far in the future are accepted.
    TimestampLimitIgnored,
    /// A commit below newer records leaves their `last_change_ts` as it was.
    StaleLastChange,
    /// A late flush replaces the value of a later generation.
    StaleFlushApplied,
    /// A flush resets the `min_commit_ts` that a reader has pushed.
    FlushForgetsPush,
    /// One holder's release of a shared lock removes all holders.
    SharedLockReleasedForAll,
    /// A shared lock is granted over a change that its transaction has not seen.
    SharedLockIgnoresChange,
    /// A prewrite releases its shared lock, before the commit.
    SharedLockNotKept,
}

/// The mistake to make, and the limit to lower; by default none.
#[derive(Clone, Copy, Debug, Default)]
pub struct Injection {
    bug: Option<TxnBug>,
    part_rows: Option<u8>,
}

impl Injection {
    /// Makes this mistake.
    #[cfg(any(test, feature = "mutants"))]
    pub fn of(bug: TxnBug) -> Self {
        Self { bug: Some(bug), part_rows: None }
    }

    /// Ends each part of a command over a range after `rows`, which is at least 2.
    #[cfg(any(test, feature = "mutants"))]
    #[must_use]
    pub fn with_part_rows(self, rows: u8) -> Self {
        Self { part_rows: Some(rows.max(2)), ..self }
    }

    /// The lowered number of rows in a part.
    pub(crate) fn part_rows(self) -> Option<usize> {
        self.part_rows.filter(|_| quorate_probe::injected!(true)).map(usize::from)
    }

    /// Whether this mistake is to be made.
    pub fn makes(self, bug: TxnBug) -> bool {
        quorate_probe::injected!(self.bug == Some(bug))
    }
}
