//! The log side: writes what the Raft side decided, and makes it durable; reads what the Raft side has no longer in memory.
//!
//! It gets one batch, or some ranges to read, at a time, and with it the log itself, which goes back with the outcome: so neither
//! side ever waits for the other. While the disk takes its time, or hangs, the Raft side goes on: it hears its peers and clients,
//! keeps deadlines, and gives up leadership; what it decides meanwhile is the next batch.
//!
//! Whoever drives both sides may do so on one thread as long as the disk is quick: `docs/decisions/0002-disk-and-raft-share-a-thread.md`.

mod job;
mod writer;

use std::{fmt, sync::Arc, time::Duration};

#[cfg(feature = "mutants")]
pub(crate) use self::job::LogJob;
pub(crate) use self::{
    job::{CompletedJob, LogQueue},
    writer::LogWriter,
};
use crate::{
    env::{Clock, Observed, Observer},
    requests::{Milestone, Stopwatches},
};

/// The log side.
pub struct LogLoop {
    pub(crate) queue: Arc<LogQueue>,
    pub(crate) clock: Clock,
    pub(crate) observer: Arc<dyn Observer>,
    pub(crate) stopwatches: Arc<Stopwatches>,
    /// Returns a completed job, and with it the log, to the Raft loop.
    pub(crate) complete: Box<dyn Fn(CompletedJob) + Send + Sync>,
}

impl fmt::Debug for LogLoop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogLoop").field("queue", &self.queue).finish_non_exhaustive()
    }
}

impl LogLoop {
    /// Whether there is something to write, or to read.
    pub fn is_ready(&self) -> bool {
        self.queue.is_ready()
    }

    /// How long the job under way has taken; `None`: there is none.
    pub fn busy_for(&self) -> Option<Duration> {
        self.queue.busy_for(self.clock.now().0)
    }

    /// Does what waits, if anything does, and tells the Raft side how it went. Blocks for as long as the disk does.
    pub fn round(&self) {
        let Self { queue, clock, observer, stopwatches, complete } = self;
        let Some(mut job) = queue.take(clock.now().0) else { return };
        let timed = stopwatches.among(job.work.entries());
        timed.reach(Milestone::Writing);
        let begun = clock.now();
        let appended = || {
            observer.observe(Observed::LogAppended(clock.elapsed(begun)));
            timed.reach(Milestone::Syncing);
        };
        let outcome = job.perform(appended);
        if outcome.is_ok() {
            timed.reach(Milestone::Synced);
            observer.observe(Observed::LogWritten(job.log.stats().written_bytes));
            if let Some(batch) = job.work.batch() {
                observer.observe(batch);
            }
        }
        queue.done();
        complete(CompletedJob { job, outcome });
    }
}
