//! The first steps of a stop: new calls are refused, pending commands finish, and restores end.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread::{self, Thread},
    time::{Duration, Instant},
};

use super::{Group, Process};
use crate::Error;

/// The longest wait of a stop for pending commands, beyond two election timeouts. With the default
/// request timeout, each of them has its own error by then.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(5);
/// A stop does not wait for a group that has had no leader for this many election timeouts.
const LEADERLESS_ELECTION_TIMEOUTS: u32 = 3;

/// The progress of a member's stop, which all its groups share.
#[derive(Debug, Default)]
pub(crate) struct Shutdown {
    has_begun: AtomicBool,
    /// The calls that were admitted, and are not in a queue yet.
    admitted: AtomicUsize,
    /// Whether no caller is left to take an answer.
    is_abandoned: AtomicBool,
    cancels_restores: AtomicBool,
    /// The thread that waits for the pending commands.
    draining: OnceLock<Thread>,
}

impl Shutdown {
    pub(super) fn begin(&self) {
        self.has_begun.store(true, SeqCst);
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun.load(SeqCst)
    }

    /// Calls `queue`, unless the stop has begun. A stop either refuses it or finds its command.
    pub(crate) fn admit<T>(&self, queue: impl FnOnce() -> T) -> Result<T, Error> {
        self.admitted.fetch_add(1, SeqCst);
        let outcome = (!self.has_begun()).then(queue).ok_or(Error::Stopped);
        self.admitted.fetch_sub(1, SeqCst);
        self.note_progress();
        outcome
    }

    /// Has a stop that waits look at the commands again. Each tick calls it too, for those that
    /// have failed, and for the groups that have no leader.
    pub(crate) fn note_progress(&self) {
        if let Some(thread) = self.draining.get() {
            thread.unpark();
        }
    }

    /// Spares the stop its wait for commands, since the last handle is gone.
    pub(crate) fn abandon_commands(&self) {
        self.is_abandoned.store(true, SeqCst);
        self.note_progress();
    }

    /// Fails the readers of snapshots from now on. The next start restores the snapshot again.
    pub(super) fn cancel_restores(&self) {
        self.cancels_restores.store(true, SeqCst);
    }

    pub(crate) fn cancels_restores(&self) -> bool {
        self.cancels_restores.load(SeqCst)
    }
}

impl Process {
    /// Refuses all later calls, and ends the tasks of a leader.
    pub(crate) fn begin_stop(&self) {
        self.first.shutdown.begin();
        self.news.wake_ticker();
    }

    /// Blocks until the pending commands have their answers, or are unlikely to get them. The stop
    /// must have begun.
    pub(crate) fn drain(&self) {
        let election_timeout = self.config.election_timeout;
        let limit = DRAIN_TIME_MAX.saturating_add(election_timeout.saturating_mul(2));
        let leaderless_max = election_timeout.saturating_mul(LEADERLESS_ELECTION_TIMEOUTS);
        let may_finish = |group: &Group| {
            let leaderless = group.replica.status.leaderless_since();
            // In the order in which a command passes them.
            (self.holds_commands(group.replica.group)
                || group.pending_commands() + group.waiters.control.tasks() > 0)
                && leaderless.is_none_or(|since| self.host.clock.elapsed(since) < leaderless_max)
        };
        let Shutdown { admitted, is_abandoned, draining, .. } = &*self.first.shutdown;
        draining.get_or_init(thread::current);
        let is_busy = || admitted.load(SeqCst) > 0 || self.groups().iter().any(|it| may_finish(it));
        let has_callers = || !self.ended.is_over() && !is_abandoned.load(SeqCst);
        let began = Instant::now();
        while has_callers() && is_busy() && began.elapsed() < limit {
            thread::park_timeout(limit.saturating_sub(began.elapsed()));
        }
    }
}
