//! One job of the log loop, a batch to write or ranges to read, and the slot in which it waits.

use std::{
    fmt,
    sync::atomic::{
        AtomicU64,
        Ordering::{Relaxed, SeqCst},
    },
    time::Duration,
};

use parking_lot::Mutex;
use quorate_node::{Entry, LogError, LogRecord, NodeIo};
use quorate_raft::{EntryRange, GroupId, Index, Mono};
use quorate_storage::wal::PendingSync;

use super::{HostLog, overlap::WriteStart};
use crate::env::Observed;

/// The value of `LogQueue::since` while no job runs.
const IDLE: u64 = u64::MAX;

/// Work for the log loop, with the log that it is lent for that.
pub(crate) struct LogJob {
    pub(crate) log: Box<dyn HostLog>,
    pub(crate) work: Work,
    /// The start of the round that made it.
    pub(crate) queued_at: Mono,
    pub(crate) start: WriteStart,
    /// It is a write that returns the log before its sync.
    pub(crate) overlaps: bool,
    /// The step of an erasure that follows the write. The job leaves the next one here.
    pub(crate) erasure: Option<ErasureStep>,
    /// The term of the log's last entry and the commit index, for the injected bug that forgets
    /// votes.
    #[cfg(feature = "mutants")]
    pub(crate) forget: Option<(crate::bugs::Breaks, quorate_raft::Term, Index)>,
}

/// How far the [erasure](HostLog::erase) of the log's files has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErasureStep {
    Begin,
    Continue,
    Done,
    /// It has ended, because the disk is full.
    NoRoom,
}

/// What a job does with the log.
#[derive(Debug)]
pub(crate) enum Work {
    /// Writes and syncs a batch.
    Write(Vec<NodeIo>),
    /// Reads ranges of entries.
    Read(Vec<ReadRange>),
}

impl Work {
    /// The entries that are written.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (GroupId, &Entry)> {
        let io = if let Self::Write(io) = self { io.as_slice() } else { &[] };
        let saves = io.iter().filter_map(|one| {
            let NodeIo::Save { group, entries, .. } = one else { return None };
            Some(entries.iter().map(|entry| (*group, entry)))
        });
        saves.flatten()
    }

    /// The size of the batch, if it has entries.
    pub(crate) fn batch(&self) -> Option<Observed> {
        let Self::Write(io) = self else { return None };
        let mut entries = 0;
        let mut bytes = 0;
        for one in io {
            if let NodeIo::Save { entries: saved, .. } = one {
                entries += saved.len() as u64;
                bytes += content_bytes(saved);
            }
        }
        (entries > 0).then_some(Observed::LogBatch { entries, bytes })
    }
}

/// Entries that the Raft loop no longer has in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadRange {
    pub(crate) group: GroupId,
    pub(crate) range: EntryRange,
    /// The most payload to read, in bytes. At least one entry is read.
    pub(crate) bytes_max: u64,
}

/// The entries that were read: a prefix of the requested range.
#[derive(Debug)]
pub(crate) struct Fetched {
    wanted: ReadRange,
    entries: Vec<Entry>,
}

impl LogJob {
    /// `appended` is called between a write and its sync. An overlapping sync is left in `pending`.
    pub(crate) fn perform(
        &mut self,
        pending: &mut Option<PendingSync>,
        appended: impl FnOnce(),
    ) -> Result<Vec<Fetched>, LogError> {
        match &self.work {
            Work::Write(_) => self.write(pending, appended).map(|()| Vec::new()),
            Work::Read(wanted) => wanted.iter().map(|one| one.read(&mut *self.log)).collect(),
        }
    }

    /// One write and one sync for the whole batch.
    fn write(
        &mut self,
        pending: &mut Option<PendingSync>,
        appended: impl FnOnce(),
    ) -> Result<(), LogError> {
        let Work::Write(io) = &self.work else { return Ok(()) };
        let records: Vec<LogRecord<'_>> = io.iter().map(NodeIo::record).collect();
        #[cfg(feature = "mutants")]
        let records = {
            let mut records = records;
            if let Some((breaks, last, commit)) = self.forget {
                breaks.forget(&mut records, last, commit);
            }
            records
        };
        if self.overlaps {
            *pending = self.log.append_overlapped(&records)?;
        } else {
            self.log.append(&records)?;
        }
        appended();
        if pending.is_some() {
            return Ok(());
        }
        self.log.sync()?;
        if let Some(step) = &mut self.erasure {
            *step = match self.log.erase(*step == ErasureStep::Begin) {
                Ok(true) => ErasureStep::Done,
                Ok(false) => ErasureStep::Continue,
                Err(LogError::Full { .. }) => ErasureStep::NoRoom,
                Err(error) => return Err(error),
            };
        }
        Ok(())
    }
}

impl ReadRange {
    /// Reads up to the limit; a single read of the log may return less.
    fn read(&self, log: &mut dyn HostLog) -> Result<Fetched, LogError> {
        let Self { group, range, bytes_max } = *self;
        let mut entries = log.read(group, range, bytes_max)?;
        let mut rest = behind(range, &entries);
        while !entries.is_empty() && !rest.is_empty() {
            let left = bytes_max.saturating_sub(content_bytes(&entries));
            let mut more = log.read(group, rest, left)?;
            if more.is_empty() || content_bytes(&more) > left {
                break;
            }
            rest = behind(rest, &more);
            entries.append(&mut more);
        }
        Ok(Fetched { wanted: *self, entries })
    }
}

impl Fetched {
    /// The prefix of `wanted` that was fetched and fits its limit, at least one entry. `None` if
    /// its first entry was not fetched.
    pub(crate) fn give(&self, wanted: ReadRange) -> Option<Vec<Entry>> {
        let ReadRange { group, range, bytes_max } = wanted;
        let skip = range.first.0.checked_sub(self.wanted.range.first.0)?;
        let is_here = group == self.wanted.group && skip < self.entries.len() as u64;
        let skip = usize::try_from(skip).ok()?;
        let count = usize::try_from(range.len()).ok()?;
        let mut bytes = 0;
        let fits = |(nth, entry): &(usize, &Entry)| {
            bytes += entry.payload.len() as u64;
            *nth == 0 || bytes <= bytes_max
        };
        let here = self.entries.iter().skip(skip).take(count).enumerate().take_while(fits);
        is_here.then(|| here.map(|(_, entry)| entry.clone()).collect())
    }
}

fn behind(range: EntryRange, entries: &[Entry]) -> EntryRange {
    EntryRange { first: Index(range.first.0 + entries.len() as u64), last: range.last }
}

fn content_bytes(entries: &[Entry]) -> u64 {
    entries.iter().map(|entry| entry.payload.len() as u64).sum()
}

impl fmt::Debug for LogJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogJob").field("work", &self.work).finish_non_exhaustive()
    }
}

/// A job with its outcome: the entries read, or the error.
#[derive(Debug)]
pub(crate) struct CompletedJob {
    pub(crate) job: LogJob,
    pub(crate) outcome: Result<Vec<Fetched>, LogError>,
    /// The number of the written batch, if its sync is still to come.
    pub(crate) unsynced: Option<u64>,
    pub(crate) took_ns: u64,
}

impl CompletedJob {
    /// Whether it has synced the log, and with that all earlier batches.
    pub(crate) fn has_synced(&self) -> bool {
        matches!(self.job.work, Work::Write(_)) && self.outcome.is_ok() && self.unsynced.is_none()
    }
}

/// The sync of a batch whose job has returned the log. [`LogLoop::finish`](super::LogLoop::finish)
/// runs it.
#[derive(Debug)]
#[must_use]
pub struct LogSync {
    pub(super) pending: PendingSync,
    pub(super) start: WriteStart,
    /// When its job began.
    pub(super) begun: Mono,
}

/// The outcome of a [`LogSync`].
#[derive(Debug)]
pub(crate) struct EndedSync {
    /// The number of the last durable batch, or the error.
    pub(crate) durable: Result<u64, LogError>,
    pub(crate) start: WriteStart,
    pub(crate) took_ns: u64,
}

/// The slot for one job between the Raft loop and the log loop.
#[derive(Debug)]
pub(crate) struct LogQueue {
    waiting: Mutex<Option<LogJob>>,
    /// When the running job began, in nanoseconds of the process's clock.
    since: AtomicU64,
    /// When the oldest batch began whose job has ended before its sync.
    unsynced_since: AtomicU64,
}

impl Default for LogQueue {
    fn default() -> Self {
        Self { waiting: Mutex::new(None), since: IDLE.into(), unsynced_since: IDLE.into() }
    }
}

impl LogQueue {
    /// Queues a job. The slot is always empty, since there is only one log to lend.
    pub(crate) fn put(&self, job: LogJob) {
        *self.waiting.lock() = Some(job);
    }

    /// Whether a job is queued.
    pub(crate) fn is_ready(&self) -> bool {
        self.waiting.lock().is_some()
    }

    /// Whether a job is queued that `wanted` selects.
    pub(crate) fn has(&self, wanted: impl FnOnce(&LogJob) -> bool) -> bool {
        self.waiting.lock().as_ref().is_some_and(wanted)
    }

    /// Makes the queued job keep the log until its sync has ended.
    pub(crate) fn forbid_overlap(&self) {
        if let Some(job) = &mut *self.waiting.lock() {
            job.overlaps = false;
        }
    }

    /// Takes the queued job, if `wanted` selects it. `now` is asked only then.
    pub(crate) fn take(
        &self,
        wanted: impl FnOnce(&LogJob) -> bool,
        now: impl FnOnce() -> u64,
    ) -> Option<LogJob> {
        let job = self.waiting.lock().take_if(|job| wanted(job))?;
        self.since.store(now(), SeqCst);
        Some(job)
    }

    pub(crate) fn done(&self) {
        self.since.store(IDLE, SeqCst);
    }

    pub(crate) fn set_unsynced_since(&self, since: Option<Mono>) {
        self.unsynced_since.store(since.map_or(IDLE, |since| since.0), Relaxed);
    }

    /// How long the oldest running job or sync has taken; `None` if there is none.
    pub(crate) fn busy_for(&self, now: u64) -> Option<Duration> {
        let since = self.since.load(SeqCst).min(self.unsynced_since.load(Relaxed));
        (since != IDLE).then(|| Duration::from_nanos(now.saturating_sub(since)))
    }
}
