//! The failures of a snapshot that a member outlives: the log stays, and a later one is tried.
//!
//! All members tend to meet such a failure at the same command, and again at each start. If it
//! ended them, no command could remove its cause.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use parking_lot::Mutex;

use crate::{
    Error,
    causes::with_cause,
    machine::{TooDeep, Unreadable},
    reserve,
};

/// Why a snapshot has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotFailure {
    TooDeep,
    Unreadable,
    NoRoom,
}

impl SnapshotFailure {
    pub(crate) const ALL: [Self; 3] = [Self::TooDeep, Self::Unreadable, Self::NoRoom];

    /// The cause of `error`; `None` if the replica cannot go on.
    pub(crate) fn of(error: &anyhow::Error) -> Option<Self> {
        if TooDeep::caused(error) {
            return Some(Self::TooDeep);
        }
        if Unreadable::caused(error) {
            return Some(Self::Unreadable);
        }
        let is_full = error.chain().filter_map(|it| it.downcast_ref()).any(reserve::is_full);
        is_full.then_some(Self::NoRoom)
    }

    /// The error of a call that has asked for the snapshot.
    fn error(self, text: &str) -> Error {
        match self {
            Self::TooDeep => Error::Invalid(TooDeep::TEXT),
            Self::Unreadable => Error::Invalid(with_cause("a snapshot must read back", text)),
            Self::NoRoom => Error::DiskFull,
        }
    }

    /// The name and the description of the gauge that counts the groups with this failure.
    pub(crate) fn gauge(self) -> (&'static str, &'static str) {
        match self {
            Self::TooDeep => (
                "quorate_groups_too_deep",
                "Groups here whose state is nested too deeply for a snapshot, so their log grows.",
            ),
            Self::Unreadable => (
                "quorate_groups_unreadable",
                "Groups here whose state does not read back from a snapshot, so their log grows.",
            ),
            Self::NoRoom => (
                "quorate_groups_without_room",
                "Groups here whose snapshot, their own or a leader's, has no room on the disk.",
            ),
        }
    }
}

/// A group's failed snapshots.
#[derive(Debug, Default)]
pub(crate) struct FailedSnapshots {
    /// The index of the last one; 0 once it is to be repeated.
    index: AtomicU64,
    last: Mutex<Option<Failed>>,
}

#[derive(Debug)]
struct Failed {
    index: u64,
    cause: SnapshotFailure,
    text: String,
    /// The disk's free bytes afterwards.
    free_bytes: u64,
}

impl FailedSnapshots {
    pub(crate) fn note(&self, index: u64, cause: SnapshotFailure, text: String, free_bytes: u64) {
        let mut last = self.last.lock();
        *last = Some(Failed { index, cause, text, free_bytes });
        self.index.store(index, SeqCst);
    }

    /// The index up to which another attempt is of no use.
    pub(crate) fn index(&self) -> u64 {
        self.index.load(SeqCst)
    }

    /// The cause of the last failure, if that was after the snapshot at `newest`.
    pub(crate) fn cause_after(&self, newest: u64) -> Option<SnapshotFailure> {
        self.last.lock().as_ref().filter(|it| it.index > newest).map(|it| it.cause)
    }

    /// The error of a call that has asked for the snapshot that failed last.
    pub(crate) fn last_error(&self) -> Option<Error> {
        self.last.lock().as_ref().map(|it| it.cause.error(&it.text))
    }

    /// Allows another attempt, if the last one lacked room and left less than `free_bytes`. Returns
    /// its index.
    pub(crate) fn retry_with(&self, free_bytes: u64) -> Option<u64> {
        let last = self.last.lock();
        last.as_ref()
            .filter(|it| it.cause == SnapshotFailure::NoRoom && it.free_bytes < free_bytes)?;
        Some(self.index.swap(0, SeqCst)).filter(|index| *index > 0)
    }
}
