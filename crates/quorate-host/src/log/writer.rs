//! What the Raft side wants written, and what it wants read: gathered, and lent to the log side together with the log, a batch of
//! records or some ranges of entries at a time, in turn.
//!
//! Nothing here uses the disk. Who asks for entries hears that the log is busy, and that they are noted; the log side reads them,
//! and they are here in the round in which the log comes back. Who still wants them asks again in that round, and all of them
//! are forgotten at its end: what a later record replaces is never given, since whatever is not durable yet is in the node's
//! memory, and the log is not written while it is read.
//!
//! Invariants
//! - the log is here, or in the one job under way.
//! - records of a group reach the log in the order in which they were staged, and none behind the record of an install before the
//!   group's state machine is that snapshot. Other groups don't wait for it.

use std::collections::{BTreeMap, VecDeque};

use anyhow::Context;
use quorate_node::{Entry, LogError, LogRecord, LogStore, NodeIo};
use quorate_raft::{EntryRange, GroupId, IoToken};
use quorate_storage::Wal;

use super::job::{CompletedJob, Fetched, LogJob, ReadRange, Work};

/// The most content that is written in one go, in bytes; a larger record goes alone. What waits behind a disk that stood still must
/// not become one batch: the log refuses one beyond [`BATCH_BYTES_MAX`](quorate_storage::wal::BATCH_BYTES_MAX), and that is final.
const WRITE_BYTES_MAX: u64 = 16 << 20;
/// The most ranges that are read in one go. Of each group the node asks for one piece for the state machine, and one message for each
/// peer.
const WANTED_MAX: usize = 64;

/// The log as the Raft side has it.
#[derive(Debug)]
pub(crate) struct LogWriter {
    /// `None` while the log side has it.
    log: Option<Box<Wal>>,
    /// What may be written, in this order.
    staged: Vec<NodeIo>,
    /// For each group that is to become a snapshot: the record of that, and those behind it.
    installing: BTreeMap<GroupId, VecDeque<NodeIo>>,
    /// What was asked for in this round and is not here.
    wanted: BTreeMap<GroupId, Vec<ReadRange>>,
    /// Which group had something read last.
    read_last: Option<GroupId>,
    /// What was read, for this round.
    fetched: Vec<Fetched>,
    /// What the job under way, or the last one, was.
    last: LastJob,
    /// How many of the staged records were there when something was read last. They go before anything else is read.
    staged_before: usize,
    /// How many records of each group were staged, and how many of them are durable.
    counts: BTreeMap<GroupId, (u64, u64)>,
    /// [`WRITE_BYTES_MAX`], but for tests.
    write_bytes_max: u64,
    /// Whether this build makes the mistake of reading where it is asked.
    reads_at_once: bool,
}

/// What the log side was given last: writing and reading take turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastJob {
    Write,
    Read,
}

impl LogWriter {
    pub(crate) fn new(log: Wal, reads_at_once: bool) -> Self {
        Self {
            log: Some(Box::new(log)),
            staged: Vec::new(),
            installing: BTreeMap::new(),
            wanted: BTreeMap::new(),
            read_last: None,
            fetched: Vec::new(),
            last: LastJob::Read,
            staged_before: 0,
            counts: BTreeMap::new(),
            write_bytes_max: WRITE_BYTES_MAX,
            reads_at_once,
        }
    }

    /// Takes records that are to be written, in this order.
    pub(crate) fn stage(&mut self, io: &mut Vec<NodeIo>) {
        for io in io.drain(..) {
            let group = io.record().group();
            self.counts.entry(group).or_default().0 += 1;
            if matches!(io, NodeIo::Removed { .. }) {
                // With the group goes what its state machine was to become.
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

    /// The state machine of `group` is the next snapshot that it was told to install: its record may be written, and what is
    /// behind it, up to the next one.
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

    /// Whether something waits to be durable, and for nothing but the disk.
    pub(crate) fn is_writing(&self) -> bool {
        !self.staged.is_empty() || (self.log.is_none() && self.last == LastJob::Write)
    }

    /// How many records of `group` were staged so far, and how many of them are durable.
    pub(crate) fn counts(&self, group: GroupId) -> (u64, u64) {
        self.counts.get(&group).copied().unwrap_or_default()
    }

    /// Whether everything is durable.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_writing() && !self.is_installing()
    }

    /// The next job, with the log; `None` while one is under way, or there is nothing to do. To be called at the end of each
    /// round.
    pub(crate) fn next_job(&mut self) -> Option<LogJob> {
        self.fetched.clear();
        let wanted = std::mem::take(&mut self.wanted);
        let log = self.log.take()?;
        let is_turn_over = self.last == LastJob::Write && self.staged_before == 0;
        let reads_first = is_turn_over && !wanted.is_empty();
        let io = if reads_first { Vec::new() } else { self.next_batch() };
        let (last, work) = match (io.is_empty(), wanted.is_empty()) {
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
        Some(LogJob {
            log,
            work,
            #[cfg(feature = "mutants")]
            forget: None,
        })
    }

    /// The first of what may be written, as much as may be in one go. It may end behind any record: what must be durable together
    /// is one.
    fn next_batch(&mut self) -> Vec<NodeIo> {
        let mut bytes = 0;
        let fits = |(nth, io): &(usize, &NodeIo)| {
            bytes += io.bytes();
            *nth == 0 || bytes <= self.write_bytes_max
        };
        let count = self.staged.iter().enumerate().take_while(fits).count();
        self.staged_before = self.staged_before.saturating_sub(count);
        let rest = self.staged.split_off(count);
        std::mem::replace(&mut self.staged, rest)
    }

    /// What is read of all that is wanted: all of one group after another, from behind the one that had its turn last. Whoever gets
    /// nothing asks again.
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

    /// The log comes back from a job. Its newest token for each group is done; what it read can be asked for in this round.
    ///
    /// # Errors
    /// The job could not be done: final.
    pub(crate) fn take_back(
        &mut self,
        written: CompletedJob,
    ) -> anyhow::Result<Vec<(GroupId, IoToken)>> {
        let CompletedJob { job: LogJob { log, work, .. }, outcome } = written;
        self.log = Some(log);
        match work {
            Work::Write(io) => {
                outcome.context("the log can't be written")?;
                for written in &io {
                    let group = written.record().group();
                    self.counts.entry(group).or_default().1 += 1;
                    if matches!(written, NodeIo::Removed { .. }) {
                        self.counts.remove(&group);
                    }
                }
                Ok(NodeIo::newest_tokens(&io))
            }
            Work::Read(_) => {
                self.fetched = outcome.context("the log can't be read")?;
                Ok(Vec::new())
            }
        }
    }
}

fn is_install(io: &NodeIo) -> bool {
    matches!(io, NodeIo::Install { .. })
}

/// Reading, as the node does: from what the log side has read.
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
    use quorate_storage::{WalConfig, vfs::MemoryVfs};

    use super::*;

    fn save(group: u64, token: u64, bytes: usize) -> NodeIo {
        let size = u32::try_from(bytes).unwrap();
        let meta = EntryMeta { term: Term(1), kind: EntryKind::Normal, bytes: size };
        let entries = vec![Entry { meta, payload: Bytes::from(vec![7; bytes]) }];
        let (group, token, first) = (GroupId(group), IoToken(token), Index(token));
        NodeIo::Save { group, token, hard_state: None, first, entries }
    }

    fn writer() -> LogWriter {
        let (vfs, config) = (Arc::new(MemoryVfs::new()), WalConfig::default());
        let (log, _) = Wal::open(vfs, Path::new("wal"), config).unwrap();
        LogWriter::new(log, false)
    }

    /// The groups with the lowest ids once took all places again and again, until they had read all.
    #[test]
    fn every_group_has_its_turn_to_read() {
        let mut writer = writer();
        let mut read = BTreeMap::new();
        for _ in 0..3 {
            for group in (0..80).map(GroupId) {
                for first in [1, 500] {
                    let range = EntryRange { first: Index(first), last: Index(900) };
                    assert!(matches!(writer.read(group, range, 100), Err(LogError::Busy)));
                }
            }
            let job = writer.next_job().unwrap();
            let Work::Read(ranges) = &job.work else { panic!("{job:?}") };
            assert_eq!(ranges.len(), WANTED_MAX);
            for one in ranges {
                *read.entry(one.group).or_insert(0) += 1;
            }
            writer.take_back(CompletedJob { job, outcome: Ok(Vec::new()) }).unwrap();
        }
        assert_eq!((read.len(), read.values().sum::<usize>()), (80, 3 * WANTED_MAX));
    }

    /// With much to write, each batch of it once waited for a read, votes behind it included.
    #[test]
    fn what_was_there_at_the_last_read_is_written_before_the_next() {
        let mut writer = writer();
        writer.write_bytes_max = 100;
        let (mut token, mut jobs) = (0, String::new());
        for _ in 0..12 {
            for _ in 0..if token < 6 { 3 } else { 0 } {
                token += 1;
                writer.stage(&mut vec![save(1, token, 60)]);
            }
            let range = EntryRange { first: Index(1), last: Index(900) };
            assert!(matches!(writer.read(GroupId(2), range, 100), Err(LogError::Busy)));
            let job = writer.next_job().unwrap();
            jobs.push(if matches!(job.work, Work::Read(_)) { 'r' } else { 'w' });
            writer.take_back(CompletedJob { job, outcome: Ok(Vec::new()) }).unwrap();
        }
        assert_eq!(jobs, "wrwwwwwrrrrr");
    }

    #[test]
    fn what_piled_up_is_written_in_order_a_batch_at_a_time_and_done_with_its_own() {
        let mut writer = writer();
        writer.write_bytes_max = 100;
        let (one, two) = (GroupId(1), GroupId(2));
        writer.stage(&mut vec![save(1, 1, 40), save(2, 1, 40), save(1, 2, 40), save(1, 3, 500)]);
        writer.stage(&mut vec![save(2, 2, 60), save(1, 4, 40)]);
        let mut batches = Vec::new();
        while let Some(mut job) = writer.next_job() {
            let outcome = job.perform(|| ());
            batches.push(writer.take_back(CompletedJob { job, outcome }).unwrap());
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
