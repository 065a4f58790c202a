//! The events that a process reports for metrics.

use std::{fmt, sync::Arc, time::Duration};

use quorate_raft::{Mono, NodeId};

use super::Clock;

/// An event that metrics count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observed {
    /// The duration of a log sync.
    LogSynced(Duration),
    /// The duration of a log write, without its sync.
    LogAppended(Duration),
    /// One sync made entries of any groups durable.
    LogBatch {
        /// The number of entries; at least one.
        entries: u64,
        /// Their payload, in bytes.
        bytes: u64,
    },
    /// How late the Raft loop served its timer while this process led its first group.
    LeaderLate(Duration),
    /// An activity began.
    Began(Activity),
    /// An activity ended: with its duration if it completed, `None` if it was abandoned.
    Ended(Activity, Option<Duration>),
    /// The bytes written to the log since the start.
    LogWritten(u64),
    /// A proposal was refused or abandoned.
    ProposalFailed,
    /// A linearizable read was refused or abandoned.
    ReadFailed,
    /// The known leader changed.
    LeaderChanged,
    /// A message claimed a term too far ahead.
    TermJumped,
    /// The number of a peer's entries or proposals that were refused because not all members can
    /// apply them.
    CommandsRefused(u64),
}

/// Receives the events, usually to update metrics.
pub trait Observer: fmt::Debug + Send + Sync {
    /// Records one event. It runs on the Raft and log loops, so it must be quick.
    fn observe(&self, observed: Observed);
}

/// An [`Observer`] that discards every event.
#[derive(Clone, Copy, Debug)]
pub struct NoObserver;

impl Observer for NoObserver {
    fn observe(&self, _: Observed) {}
}

/// A long snapshot operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// Sending a snapshot to this member.
    Sending(NodeId),
    /// Receiving a snapshot from this member.
    Receiving(NodeId),
    /// Installing a snapshot.
    Installing,
}

/// Reports the end of an activity when dropped: as abandoned, unless `done` was called.
#[derive(Debug)]
pub(crate) struct ActivityGuard {
    activity: Activity,
    observer: Arc<dyn Observer>,
    clock: Clock,
    begun: Mono,
    is_done: bool,
}

impl ActivityGuard {
    pub(crate) fn begin(activity: Activity, observer: &Arc<dyn Observer>, clock: &Clock) -> Self {
        observer.observe(Observed::Began(activity));
        let observer = Arc::clone(observer);
        let clock = clock.clone();
        Self { activity, observer, begun: clock.now(), clock, is_done: false }
    }

    pub(crate) fn done(&mut self) {
        self.is_done = true;
    }
}

impl Drop for ActivityGuard {
    fn drop(&mut self) {
        let took = self.is_done.then(|| self.clock.elapsed(self.begun));
        self.observer.observe(Observed::Ended(self.activity, took));
    }
}
