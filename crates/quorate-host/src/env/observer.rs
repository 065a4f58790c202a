//! What takes long enough to be counted while it is under way.

use std::{fmt, sync::Arc, time::Duration};

use quorate_raft::{Mono, NodeId};

use super::Clock;

/// Something that a process counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observed {
    /// A sync of the log took so long.
    LogSynced(Duration),
    /// A write to the log took so long, without its sync.
    LogAppended(Duration),
    /// Entries of any groups were made durable by one sync.
    LogBatch {
        /// How many; at least one.
        entries: u64,
        /// Their content.
        bytes: u64,
    },
    /// The Raft side came to its timer so much too late, while this process led its first group.
    LeaderLate(Duration),
    /// Something long has begun.
    Began(Activity),
    /// It has ended: done after so long, or given up.
    Ended(Activity, Option<Duration>),
    /// So many bytes were written to the log since the start.
    LogWritten(u64),
    /// A proposal was refused or given up.
    ProposalFailed,
    /// A linearizable read was refused or given up.
    ReadFailed,
    /// Another leader than before is known.
    LeaderChanged,
    /// A message claimed a term too far ahead.
    TermJumped,
    /// So many entries or proposals of a member can't be applied by all.
    CommandsRefused(u64),
}

/// Whoever counts.
pub trait Observer: fmt::Debug + Send + Sync {
    /// Counts one. Called by the Raft and log sides: short.
    fn observe(&self, observed: Observed);
}

/// Nobody counts.
#[derive(Clone, Copy, Debug)]
pub struct Unobserved;

impl Observer for Unobserved {
    fn observe(&self, _: Observed) {}
}

/// Something long that a process does with a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// It sends one to this member.
    Sending(NodeId),
    /// It receives one from this member.
    Receiving(NodeId),
    /// It makes one its state.
    Installing,
}

/// An activity that has begun. It ends when this is dropped: given up, unless it was said to be done.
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
        let (observer, clock) = (Arc::clone(observer), clock.clone());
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
