//! One job of the log loop, a batch to write or ranges to read, and the slot in which it waits.

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::Duration,
};

use parking_lot::Mutex;
use quorate_node::{Entry, LogError, LogRecord, NodeIo};
use quorate_raft::{EntryRange, GroupId, Index};

use super::HostLog;
use crate::env::Observed;

/// The value of `LogQueue::since` while no job runs.
const IDLE: u64 = u64::MAX;

/// Work for the log loop, with the log that it is lent for that.
pub(crate) struct LogJob {
    pub(crate) log: Box<dyn HostLog>,
    pub(crate) work: Work,
    /// The term of the log's last entry and the commit index, for the injected bug that forgets
    /// votes.
    #[cfg(feature = "mutants")]
    pub(crate) forget: Option<(crate::bugs::Breaks, quorate_raft::Term, Index)>,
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
    pub(super) fn batch(&self) -> Option<Observed> {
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
    /// `appended` is called between a write and its sync.
    pub(crate) fn perform(&mut self, appended: impl FnOnce()) -> Result<Vec<Fetched>, LogError> {
        match &self.work {
            Work::Write(_) => self.write(appended).map(|()| Vec::new()),
            Work::Read(wanted) => wanted.iter().map(|one| one.read(&mut *self.log)).collect(),
        }
    }

    /// One write and one sync for the whole batch.
    fn write(&mut self, appended: impl FnOnce()) -> Result<(), LogError> {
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
        self.log.append(&records)?;
        appended();
        self.log.sync()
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
}

/// The slot for one job between the Raft loop and the log loop.
#[derive(Debug)]
pub(crate) struct LogQueue {
    waiting: Mutex<Option<LogJob>>,
    /// When the running job began, in nanoseconds of the process's clock.
    since: AtomicU64,
}

impl Default for LogQueue {
    fn default() -> Self {
        Self { waiting: Mutex::new(None), since: AtomicU64::new(IDLE) }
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

    /// Takes the queued job. `now` is asked only if there is one.
    pub(crate) fn take(&self, now: impl FnOnce() -> u64) -> Option<LogJob> {
        let job = self.waiting.lock().take()?;
        self.since.store(now(), SeqCst);
        Some(job)
    }

    pub(crate) fn done(&self) {
        self.since.store(IDLE, SeqCst);
    }

    /// How long the running job has taken; `None` if there is none.
    pub(crate) fn busy_for(&self, now: u64) -> Option<Duration> {
        let since = self.since.load(SeqCst);
        (since != IDLE).then(|| Duration::from_nanos(now.saturating_sub(since)))
    }
}
