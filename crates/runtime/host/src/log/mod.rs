//! The log loop: makes the Raft loop's records durable, and reads entries that are no longer in
//! memory.
//!
//! The Raft loop gathers work in `writer` and hands over one `job` at a time, together with the log
//! itself, which returns with the outcome. So neither loop waits for the other. While the disk is
//! slow or hangs, the Raft loop still serves peers and clients, keeps deadlines and can step down;
//! its new records form the next batch.
//!
//! The threads that drive both loops:
//! `docs/decisions/0002-disk-and-raft-share-a-thread.md`.

mod job;
mod port;
mod writer;

use std::{fmt, sync::Arc, time::Duration};

use quorate_raft::Mono;

pub use self::port::{EXTERNAL_LOG_MARKER, HostLog, OpenLog};
pub(crate) use self::{
    job::{CompletedJob, LogJob, LogQueue},
    writer::LogWriter,
};
use crate::{
    env::{Clock, Idleness, Observed, Observer},
    requests::{Milestone, Stopwatches},
};

/// The loop that writes and reads the log.
pub struct LogLoop {
    pub(crate) queue: Arc<LogQueue>,
    pub(crate) clock: Clock,
    pub(crate) idleness: Arc<Idleness>,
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
    /// Whether a job is queued.
    pub fn is_ready(&self) -> bool {
        self.queue.is_ready()
    }

    /// How long the running job has taken; `None` if there is none.
    pub fn busy_for(&self) -> Option<Duration> {
        self.queue.busy_for(self.clock.now().0)
    }

    /// Runs the queued job, if any, and reports its outcome to the Raft loop. Blocks on the disk.
    pub fn round(&self) {
        if let Some(job) = self.take() {
            (self.complete)(self.run(job, self.clock.now()));
        }
    }

    /// Takes the queued job, which the caller must [run](Self::run).
    pub(crate) fn take(&self) -> Option<LogJob> {
        self.queue.take(|| self.clock.now().0)
    }

    /// Runs a job, which has just `begun`. The caller must give the outcome to the Raft loop.
    pub(crate) fn run(&self, mut job: LogJob, begun: Mono) -> CompletedJob {
        let Self { queue, clock, idleness, observer, stopwatches, .. } = self;
        idleness.note_work();
        let timed = stopwatches.among(job.work.entries());
        timed.reach(Milestone::Writing);
        let appended = || {
            observer.observe(Observed::LogAppended(clock.elapsed(begun)));
            timed.reach(Milestone::Syncing);
        };
        let outcome = job.perform(appended);
        if outcome.is_ok() {
            timed.reach(Milestone::Synced);
            observer.observe(Observed::LogWritten(job.log.written_bytes()));
            if let Some(batch) = job.work.batch() {
                observer.observe(batch);
            }
        }
        queue.done();
        CompletedJob { job, outcome }
    }
}
