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
//!
//! On a slow disk under load, a write returns the log before its sync, so that the next batch need
//! not wait for that. `overlap` decides when.

mod job;
mod overlap;
mod port;
mod writer;

use std::{fmt, sync::Arc, time::Duration};

use quorate_raft::Mono;
use quorate_storage::wal::PendingSync;

pub use self::{
    job::LogSync,
    port::{EXTERNAL_LOG_MARKER, HostLog, OpenLog},
};
pub(crate) use self::{
    job::{CompletedJob, EndedSync, ErasureStep, LogJob, LogQueue},
    overlap::SYNCS_MAX,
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
    /// Tells the Raft loop the outcome of an overlapping sync.
    pub(crate) end_sync: Box<dyn Fn(EndedSync) + Send + Sync>,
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

    /// The time for which the oldest job or sync has been running; `None` if there is none.
    pub fn busy_for(&self) -> Option<Duration> {
        self.queue.busy_for(self.clock.now().0)
    }

    /// Runs the queued job, if any, and reports its outcome to the Raft loop. Blocks on the disk.
    pub fn round(&self) {
        if let Some(sync) = self.begin_round() {
            self.finish(sync);
        }
    }

    /// Whether the queued job leaves its sync to the caller of [`LogLoop::begin_round`].
    #[doc(hidden)]
    pub fn has_overlapping_job(&self) -> bool {
        self.queue.has(|job| job.overlaps)
    }

    /// As [`LogLoop::round`], but returns an overlapping sync, for a simulator to finish later.
    #[doc(hidden)]
    pub fn begin_round(&self) -> Option<LogSync> {
        let job = self.queue.take(|_| true, || self.clock.now().0)?;
        // A simulated disk takes its time before the round.
        let waited_ns = self.clock.now().since(job.queued_at);
        let (mut done, sync) = self.run(job, self.clock.now());
        done.took_ns += waited_ns;
        (self.complete)(done);
        sync
    }

    /// Runs `sync`, and reports its outcome to the Raft loop. Blocks on the disk.
    #[doc(hidden)]
    pub fn finish(&self, sync: LogSync) {
        (self.end_sync)(self.sync(sync));
    }

    /// Whether a job is queued that keeps the log until it has ended.
    pub(crate) fn has_serial_job(&self) -> bool {
        self.queue.has(|job| !job.overlaps)
    }

    /// Takes such a job, which the caller must [run](Self::run).
    pub(crate) fn take_serial(&self) -> Option<LogJob> {
        self.queue.take(|job| !job.overlaps, || self.clock.now().0)
    }

    /// Takes a job of the other kind.
    pub(crate) fn take_overlapping(&self) -> Option<LogJob> {
        self.queue.take(|job| job.overlaps, || self.clock.now().0)
    }

    /// Runs a job that was taken, starting at the time `begun`. The caller must give the outcome to
    /// the Raft loop, which has no log until then, and only after that [run](Self::sync) the sync.
    #[inline]
    pub(crate) fn run(&self, mut job: LogJob, begun: Mono) -> (CompletedJob, Option<LogSync>) {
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
        let mut pending = None;
        let outcome = job.perform(&mut pending, appended);
        if outcome.is_ok() {
            observer.observe(Observed::LogWritten(job.log.written_bytes()));
        }
        if outcome.is_ok() && pending.is_none() {
            timed.reach(Milestone::Synced);
            if let Some(batch) = job.work.batch() {
                observer.observe(batch);
            }
        }
        // This precedes the return of the log, so it cannot clear the mark of the next job.
        queue.done();
        let unsynced = pending.as_ref().map(PendingSync::batch);
        let sync = pending.map(|pending| LogSync { pending, start: job.start, begun });
        (CompletedJob { job, outcome, unsynced, took_ns: clock.now().since(begun) }, sync)
    }

    /// Runs an overlapping sync. The caller must give the outcome to the Raft loop.
    pub(crate) fn sync(&self, LogSync { pending, start, begun }: LogSync) -> EndedSync {
        let durable = pending.finish();
        EndedSync { durable, start, took_ns: self.clock.now().since(begun) }
    }
}
