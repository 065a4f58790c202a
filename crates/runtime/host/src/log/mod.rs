//! The log loop: makes the Raft loop's records durable, and reads entries that have left memory.
//!
//! This is step 5 of "One write" in `ARCHITECTURE.md`. Raft requires term, vote and entries to be
//! on stable storage before a member responds (Raft paper, figure 2; thesis, section 3.8). A sync
//! costs about the same for one entry as for many, so the records of all groups share one write and
//! one sync. When the Raft loop gets the outcome, it releases the acknowledgements that waited for
//! it, and a leader counts its own copy toward the commit.
//!
//! The Raft loop gathers records in `writer` and hands over one `job` at a time, together with the
//! log itself, which returns with the outcome. So the log needs no lock, and neither loop waits for
//! the other. While the disk is slow or hangs, the Raft loop still serves peers and clients, keeps
//! deadlines and can step down; its new records form the next batch.
//!
//! A job blocks on the disk. It runs on the main thread of [`RaftThreads`](crate::RaftThreads), or,
//! while writes are quick, on the thread that has read a peer's message. See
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

    /// The time for which the current job has been running; `None` if there is none.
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

    /// Runs a job that was [taken](Self::take), starting at the time `begun`. The caller must give
    /// the outcome to the Raft loop, which has no log until then.
    pub(crate) fn run(&self, mut job: LogJob, begun: Mono) -> CompletedJob {
        let Self { queue, clock, idleness, observer, stopwatches, .. } = self;
        // The fallback thread watches this mark to release proposals that wait behind a slow disk.
        debug_assert!(queue.busy_for(begun.0).is_some(), "a job runs that was not taken");
        idleness.note_work();
        let timed = stopwatches.among(job.work.entries());
        timed.reach(Milestone::Writing);
        let appended = || {
            observer.observe(Observed::LogAppended(clock.elapsed(begun)));
            timed.reach(Milestone::Syncing);
        };
        // A failure is never retried: after a failed sync, the kernel may have dropped the data and
        // report success the next time. The Raft loop stops with the error.
        let outcome = job.perform(appended);
        if outcome.is_ok() {
            timed.reach(Milestone::Synced);
            observer.observe(Observed::LogWritten(job.log.written_bytes()));
            if let Some(batch) = job.work.batch() {
                observer.observe(batch);
            }
        }
        // This precedes the return of the log, so it cannot clear the mark of the next job.
        queue.done();
        CompletedJob { job, outcome }
    }
}
