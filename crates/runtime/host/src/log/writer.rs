//! The Raft loop's end of the log: gathers writes and reads into jobs, which take turns.
//!
//! Nothing here uses the disk. A read first fails with `Busy` and is noted. The log loop reads the
//! range, and the entries are available during the round in which the log returns. The node asks
//! again in that round, and the entries are dropped at its end. Overwritten entries are never
//! returned: whatever is not durable yet is in the node's memory, and the log is not written while
//! it is read.
//!
//! Invariants:
//! - The log is either here or in the one running job.
//! - Batches are reported durable in the order of their writes, also when their syncs overlap.
//! - A group's records reach the log in the order in which they were staged. The record of an
//!   install, and the group's later records, wait until its state machine has installed the
//!   snapshot. Other groups do not wait for that.

use std::collections::{BTreeMap, VecDeque};

use anyhow::Context;
use quorate_node::{Entry, LogError, LogRecord, LogStore, NodeIo};
use quorate_raft::{EntryRange, GroupId, IoToken, Mono};

use super::{
    HostLog,
    job::{CompletedJob, EndedSync, ErasureStep, Fetched, LogJob, ReadRange, Work},
    overlap::{Overlap, SMALL_BATCH_BYTES_MAX, SYNCS_MAX, WriteStart},
};

/// The most payload in one batch, in bytes; a larger record goes alone. The backlog behind a
/// stalled disk must not become one batch: beyond
/// [`BATCH_BYTES_MAX`](quorate_storage::wal::BATCH_BYTES_MAX) the log refuses it, which is fatal.
const WRITE_BYTES_MAX: u64 = 16 << 20;
/// The most ranges in one read job. For each group, the node asks for one range for the state
/// machine and one for each peer.
const WANTED_MAX: usize = 64;
/// With this many running syncs, the next batch keeps its spacing from the last. Otherwise the
/// syncs of many groups would begin in a burst, and the next records would wait for a whole sync.
const SPACED_FROM_SYNCS: usize = 5;

const UNWRITABLE: &str = "the log can't be written";

/// The log as the Raft loop sees it.
#[derive(Debug)]
pub(crate) struct LogWriter {
    /// `None` while the log loop has it.
    log: Option<Box<dyn HostLog>>,
    /// The records that may be written, in order.
    staged: Vec<NodeIo>,
    /// The emptied list of the last batch, for the next one.
    spare: Vec<NodeIo>,
    /// For each group that installs a snapshot: the record of the install and the records after it.
    installing: BTreeMap<GroupId, VecDeque<NodeIo>>,
    /// The ranges that were requested in this round and are not fetched.
    wanted: BTreeMap<GroupId, Vec<ReadRange>>,
    /// The group that was served last by a read.
    read_last: Option<GroupId>,
    /// The entries that are available in this round.
    fetched: Vec<Fetched>,
    /// The kind of the running job, or of the last one.
    last: LastJob,
    /// How many of the staged records precede the last read. They are written before the next read.
    staged_before: usize,
    /// How many records of each group were staged, and how many of them are durable.
    counts: BTreeMap<GroupId, (u64, u64)>,
    /// Staged records wait, so that the next write is larger. Reads go on.
    pub(crate) holds_writes: bool,
    /// The erasure under way. Each write takes one step of it, also one without records.
    pub(crate) erasure: Option<ErasureStep>,
    /// The batches whose jobs have returned the log and which are not durable, oldest first.
    unsynced: VecDeque<UnsyncedBatch>,
    /// When the last job was made.
    lent_at: Mono,
    /// A write has returned the log in this round, with its sync done.
    has_just_synced: bool,
    /// `None` unless both the driver and the log can overlap syncs.
    overlap: Option<Overlap>,
    /// [`WRITE_BYTES_MAX`], except in tests.
    write_bytes_max: u64,
    /// An injected bug: reads go to the disk on the caller's thread.
    reads_at_once: bool,
}

/// A batch whose sync overlaps others.
#[derive(Debug)]
struct UnsyncedBatch {
    number: u64,
    queued_at: Mono,
    work: Work,
}

/// The kind of a job. Writes and reads take turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastJob {
    Write,
    Read,
}

impl LogWriter {
    pub(crate) fn new(log: Box<dyn HostLog>, reads_at_once: bool) -> Self {
        Self {
            log: Some(log),
            staged: Vec::new(),
            spare: Vec::new(),
            installing: BTreeMap::new(),
            wanted: BTreeMap::new(),
            read_last: None,
            fetched: Vec::new(),
            last: LastJob::Read,
            staged_before: 0,
            counts: BTreeMap::new(),
            holds_writes: false,
            erasure: None,
            unsynced: VecDeque::new(),
            lent_at: Mono(0),
            has_just_synced: false,
            overlap: None,
            write_bytes_max: WRITE_BYTES_MAX,
            reads_at_once,
        }
    }

    /// Lets syncs overlap if the log can do that. Call it before the first job.
    pub(crate) fn allow_overlap(&mut self) {
        self.overlap =
            self.log.as_ref().filter(|log| log.may_overlap_syncs()).map(|_| Overlap::default());
    }

    /// Turns the overlap on if records, or proposals that `are_held`, have met a slow sync. Call it
    /// at the end of each round, before [`LogWriter::next_job`].
    #[inline]
    pub(crate) fn note_contention(&mut self, are_held: impl FnOnce() -> bool) {
        let has_just_synced = std::mem::take(&mut self.has_just_synced);
        if let Some(overlap) = self.overlap.as_mut().filter(|overlap| overlap.would_help())
            && (has_just_synced || !self.unsynced.is_empty())
            && (!self.staged.is_empty() || are_held())
        {
            overlap.note_contention();
        }
    }

    /// The time between two batches under load, while syncs overlap.
    pub(crate) fn spacing_ns(&self) -> Option<u64> {
        self.overlap.as_ref()?.spacing_ns()
    }

    /// The time before which the running syncs admit no further write.
    pub(crate) fn spaced_until(&self) -> Mono {
        let last = self.unsynced.back().filter(|_| self.unsynced.len() >= SPACED_FROM_SYNCS);
        last.map_or(Mono(0), |last| last.queued_at.after(self.spacing_ns().unwrap_or(0)))
    }

    /// When the oldest batch began whose job has ended before its sync.
    pub(crate) fn unsynced_since(&self) -> Option<Mono> {
        self.unsynced.front().map(|batch| batch.queued_at)
    }

    /// When the oldest job or sync began that has not ended.
    pub(crate) fn busy_since(&self) -> Option<Mono> {
        self.unsynced_since().or(self.log.is_none().then_some(self.lent_at))
    }

    /// Stages records for writing, in order.
    pub(crate) fn stage(&mut self, io: &mut Vec<NodeIo>) {
        for io in io.drain(..) {
            let group = io.record().group();
            self.counts.entry(group).or_default().0 += 1;
            if matches!(io, NodeIo::Removed { .. }) {
                // A removed group's pending install is dropped with it.
                self.installing.remove(&group);
            }
            match self.installing.get_mut(&group) {
                Some(behind) => behind.push_back(io),
                None if is_install(&io) => {
                    self.installing.insert(group, VecDeque::from([io]));
                }
                None => self.staged.push(io),
            }
        }
    }

    /// The state machine of `group` has installed its next snapshot. Releases the record of that
    /// install and the following ones, up to the next install.
    pub(crate) fn installed(&mut self, group: GroupId) {
        let Some(waiting) = self.installing.get_mut(&group) else { return };
        self.staged.extend(waiting.pop_front());
        while waiting.front().is_some_and(|io| !is_install(io)) {
            self.staged.extend(waiting.pop_front());
        }
        if waiting.is_empty() {
            self.installing.remove(&group);
        }
    }

    /// Whether an install waits for a state machine.
    pub(crate) fn is_installing(&self) -> bool {
        !self.installing.is_empty()
    }

    /// Whether records are waiting for the disk and for nothing else.
    pub(crate) fn is_writing(&self) -> bool {
        !self.staged.is_empty() || self.runs_write() || !self.unsynced.is_empty()
    }

    /// Whether records would be written now, were they not held.
    pub(crate) fn has_held_write(&self) -> bool {
        self.holds_writes && self.log.is_some() && !self.staged.is_empty()
    }

    /// Whether the running job is a write.
    pub(crate) fn runs_write(&self) -> bool {
        self.log.is_none() && self.last == LastJob::Write
    }

    /// How many records of `group` were staged so far, and how many of them are durable.
    pub(crate) fn counts(&self, group: GroupId) -> (u64, u64) {
        self.counts.get(&group).copied().unwrap_or_default()
    }

    /// Whether everything is durable.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_writing() && !self.is_installing()
    }

    /// The next job, with the log; `None` while one runs or there is no work. Call it at the end of
    /// each round.
    pub(crate) fn next_job(&mut self, now: Mono) -> Option<LogJob> {
        self.fetched.clear();
        let wanted = std::mem::take(&mut self.wanted);
        let log = self.log.take()?;
        let is_turn_over = self.last == LastJob::Write && self.staged_before == 0;
        let reads_first = is_turn_over && !wanted.is_empty();
        let overlaps = self.overlap.as_ref().is_some_and(Overlap::is_on);
        let is_full = self.unsynced.len() >= if overlaps { SYNCS_MAX } else { 1 };
        let waits = reads_first || self.holds_writes || is_full;
        let (io, bytes) = if waits { (Vec::new(), 0) } else { self.next_batch() };
        let is_due =
            |step: &_| !waits && matches!(step, ErasureStep::Begin | ErasureStep::Continue);
        let erasure = self.erasure.filter(is_due);
        let (last, work) = match (io.is_empty() && erasure.is_none(), wanted.is_empty()) {
            (true, true) => {
                self.log = Some(log);
                return None;
            }
            (true, false) => {
                self.staged_before = self.staged.len();
                (LastJob::Read, Work::Read(self.next_ranges(wanted)))
            }
            (false, _) => (LastJob::Write, Work::Write(io)),
        };
        self.last = last;
        self.lent_at = now;
        let is_small = bytes <= SMALL_BATCH_BYTES_MAX && erasure.is_none();
        Some(LogJob {
            log,
            work,
            queued_at: now,
            start: WriteStart { is_alone: self.unsynced.is_empty(), is_small },
            overlaps: overlaps && last == LastJob::Write && erasure.is_none(),
            erasure,
            #[cfg(feature = "mutants")]
            forget: None,
        })
    }

    /// Takes as many staged records as fit into a batch. A batch may end after any record, since
    /// data that must be atomic is one record. Also returns their payload in bytes, with that of
    /// the first record that did not fit.
    fn next_batch(&mut self) -> (Vec<NodeIo>, u64) {
        let mut bytes = 0;
        let fits = |(nth, io): &(usize, &NodeIo)| {
            bytes += io.bytes();
            *nth == 0 || bytes <= self.write_bytes_max
        };
        let count = self.staged.iter().enumerate().take_while(fits).count();
        if count == 0 {
            return (Vec::new(), 0);
        }
        self.staged_before = self.staged_before.saturating_sub(count);
        let mut batch = std::mem::take(&mut self.spare);
        batch.extend(self.staged.drain(..count));
        (batch, bytes)
    }

    /// Chooses the ranges to read: whole groups in round-robin order. A group that is left out asks
    /// again.
    fn next_ranges(&mut self, wanted: BTreeMap<GroupId, Vec<ReadRange>>) -> Vec<ReadRange> {
        let is_later = |(group, _): &(GroupId, _)| Some(*group) > self.read_last;
        let (later, earlier): (Vec<_>, Vec<_>) = wanted.into_iter().partition(is_later);
        let mut next = Vec::new();
        for (group, mut ranges) in later.into_iter().chain(earlier) {
            if next.len() + ranges.len() > WANTED_MAX {
                break;
            }
            next.append(&mut ranges);
            self.read_last = Some(group);
        }
        next
    }

    /// Takes the log back from a job. Returns each group's newest durable token; fetched entries
    /// are available in this round.
    ///
    /// # Errors
    /// The job failed. That is fatal.
    pub(crate) fn take_back(
        &mut self,
        written: CompletedJob,
    ) -> anyhow::Result<Vec<(GroupId, IoToken)>> {
        let CompletedJob { job, outcome, unsynced, took_ns } = written;
        let LogJob { log, work, queued_at, start, erasure, .. } = job;
        self.log = Some(log);
        self.erasure = erasure.or(self.erasure);
        if matches!(work, Work::Read(_)) {
            self.fetched = outcome.context("the log can't be read")?;
            return Ok(Vec::new());
        }
        outcome.context(UNWRITABLE)?;
        if let Some(number) = unsynced {
            self.unsynced.push_back(UnsyncedBatch { number, queued_at, work });
            return Ok(Vec::new());
        }
        debug_assert!(self.unsynced.is_empty(), "earlier batches are reported first");
        self.has_just_synced = true;
        if let Some(overlap) = &mut self.overlap {
            overlap.note_sync(start, took_ns);
        }
        Ok(self.complete(work))
    }

    /// Takes the outcome of an overlapped sync. Returns the number of the last durable batch.
    ///
    /// # Errors
    /// The sync failed. That is fatal.
    pub(crate) fn end_sync(&mut self, ended: EndedSync) -> anyhow::Result<u64> {
        if let Some(overlap) = &mut self.overlap {
            overlap.note_sync(ended.start, ended.took_ns);
        }
        ended.durable.context(UNWRITABLE)
    }

    /// Takes the oldest batch with an overlapped sync, if its number is at most `durable`. The
    /// caller must [complete](Self::complete) it.
    pub(crate) fn pop_durable(&mut self, durable: u64) -> Option<Work> {
        self.unsynced.front().filter(|batch| batch.number <= durable)?;
        self.unsynced.pop_front().map(|batch| batch.work)
    }

    /// Counts a durable batch, and returns each group's newest token.
    pub(crate) fn complete(&mut self, work: Work) -> Vec<(GroupId, IoToken)> {
        let Work::Write(mut io) = work else { return Vec::new() };
        for written in &io {
            let group = written.record().group();
            self.counts.entry(group).or_default().1 += 1;
            if matches!(written, NodeIo::Removed { .. }) {
                self.counts.remove(&group);
            }
        }
        let tokens = NodeIo::newest_tokens(&io);
        io.clear();
        self.spare = io;
        tokens
    }
}

fn is_install(io: &NodeIo) -> bool {
    matches!(io, NodeIo::Install { .. })
}

/// Serves the node's reads from the entries that the log loop has fetched.
impl LogStore for LogWriter {
    fn append(&mut self, _: &[LogRecord<'_>]) -> Result<(), LogError> {
        Err(LogError::Busy)
    }

    fn sync(&mut self) -> Result<(), LogError> {
        Err(LogError::Busy)
    }

    fn read(
        &mut self,
        group: GroupId,
        range: EntryRange,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, LogError> {
        if let Some(log) = self.log.as_mut().filter(|_| self.reads_at_once) {
            return log.read(group, range, bytes_max);
        }
        let wanted = ReadRange { group, range, bytes_max };
        if let Some(entries) = self.fetched.iter().find_map(|fetched| fetched.give(wanted)) {
            return Ok(entries);
        }
        let of_group = self.wanted.entry(group).or_default();
        if of_group.len() < WANTED_MAX && !of_group.contains(&wanted) {
            of_group.push(wanted);
        }
        Err(LogError::Busy)
    }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Arc};

    use bytes::Bytes;
    use quorate_raft::{EntryKind, EntryMeta, Index, Term};
    use quorate_storage::{Wal, WalConfig};
    use quorate_vfs::{BadSectorVfs, MemoryVfs};

    use super::*;

    fn save(group: u64, token: u64, bytes: usize) -> NodeIo {
        let size = u32::try_from(bytes).unwrap();
        let meta = EntryMeta { term: Term(1), kind: EntryKind::Normal, bytes: size };
        let entries = vec![Entry { meta, payload: Bytes::from(vec![7; bytes]) }];
        let group = GroupId(group);
        let first = Index(token);
        let token = IoToken(token);
        NodeIo::Save { group, token, hard_state: None, first, entries }
    }

    fn done(job: LogJob, outcome: Result<Vec<Fetched>, LogError>) -> CompletedJob {
        CompletedJob { job, outcome, unsynced: None, took_ns: 0 }
    }

    fn writer() -> LogWriter {
        let vfs = Arc::new(MemoryVfs::new());
        let config = WalConfig::default();
        let (log, _) = Wal::open(vfs, Path::new("wal"), config).unwrap();
        LogWriter::new(Box::new(log), false)
    }

    #[test]
    fn syncs_overlap_only_on_files_that_allow_it() {
        let segment = Path::new("wal/0000000000000001.wal");
        let wrapped = BadSectorVfs::new(Arc::new(MemoryVfs::new()), segment, u64::MAX);
        let config = WalConfig { segment_bytes: 0, ..WalConfig::default() };
        let (log, _) = Wal::open(Arc::new(wrapped), Path::new("wal"), config).unwrap();
        let mut writer = LogWriter::new(Box::new(log), false);
        writer.allow_overlap();
        assert!(writer.overlap.is_none());
    }

    /// Groups with low ids must not fill every read job.
    #[test]
    fn reads_serve_groups_round_robin() {
        let mut writer = writer();
        let mut read = BTreeMap::new();
        for _ in 0..3 {
            for group in (0..80).map(GroupId) {
                for first in [1, 500] {
                    let range = EntryRange { first: Index(first), last: Index(900) };
                    assert!(matches!(writer.read(group, range, 100), Err(LogError::Busy)));
                }
            }
            let job = writer.next_job(Mono(0)).unwrap();
            let Work::Read(ranges) = &job.work else { panic!("{job:?}") };
            assert_eq!(ranges.len(), WANTED_MAX);
            for one in ranges {
                *read.entry(one.group).or_insert(0) += 1;
            }
            writer.take_back(done(job, Ok(Vec::new()))).unwrap();
        }
        assert_eq!((read.len(), read.values().sum::<usize>()), (80, 3 * WANTED_MAX));
    }

    /// Otherwise each batch of a backlog would wait for a read, and so would the votes behind it.
    #[test]
    fn backlog_is_written_before_the_next_read() {
        let mut writer = writer();
        writer.write_bytes_max = 100;
        let mut token = 0;
        let mut jobs = String::new();
        for _ in 0..12 {
            for _ in 0..if token < 6 { 3 } else { 0 } {
                token += 1;
                writer.stage(&mut vec![save(1, token, 60)]);
            }
            let range = EntryRange { first: Index(1), last: Index(900) };
            assert!(matches!(writer.read(GroupId(2), range, 100), Err(LogError::Busy)));
            let job = writer.next_job(Mono(0)).unwrap();
            jobs.push(if matches!(job.work, Work::Read(_)) { 'r' } else { 'w' });
            writer.take_back(done(job, Ok(Vec::new()))).unwrap();
        }
        assert_eq!(jobs, "wrwwwwwrrrrr");
    }

    #[test]
    fn backlog_is_written_in_order_in_bounded_batches() {
        let mut writer = writer();
        writer.write_bytes_max = 100;
        let one = GroupId(1);
        let two = GroupId(2);
        writer.stage(&mut vec![save(1, 1, 40), save(2, 1, 40), save(1, 2, 40), save(1, 3, 500)]);
        writer.stage(&mut vec![save(2, 2, 60), save(1, 4, 40)]);
        let mut batches = Vec::new();
        while let Some(mut job) = writer.next_job(Mono(0)) {
            let outcome = job.perform(&mut None, || ());
            batches.push(writer.take_back(done(job, outcome)).unwrap());
        }
        let done = [
            vec![(one, IoToken(1)), (two, IoToken(1))],
            vec![(one, IoToken(2))],
            vec![(one, IoToken(3))],
            vec![(one, IoToken(4)), (two, IoToken(2))],
        ];
        assert_eq!(batches, done);
        assert!(writer.is_idle());
    }
}
