//! The log that all regions share. It is lent to one job at a time, so the coordinator never waits
//! for a sync; its writes in the meantime form the next batch.

use std::collections::{BTreeMap, VecDeque};

use quorate_node::{Entry, LogError, LogRecord, LogStore, NodeIo};
use quorate_probe::rare;
use quorate_raft::{EntryRange, GroupId, HardState, IoToken, SnapshotMeta};
use quorate_storage::Wal;

/// One record that waits to be written.
#[derive(Debug)]
pub(crate) enum LogWrite {
    Node(NodeIo),
    /// A replica's log begins behind a split or a snapshot. Nothing waits for it: after a crash the
    /// replica's record in the engine yields it again.
    Begin(GroupId, HardState, SnapshotMeta),
}

impl LogWrite {
    pub(crate) fn record(&self) -> LogRecord<'_> {
        match self {
            Self::Node(io) => io.record(),
            Self::Begin(group, hard_state, snapshot) => {
                LogRecord::Install { group: *group, hard_state: *hard_state, snapshot }
            }
        }
    }

    fn bytes(&self) -> u64 {
        self.of_node().map_or(0, NodeIo::bytes)
    }

    fn of_node(&self) -> Option<&NodeIo> {
        match self {
            Self::Node(io) => Some(io),
            Self::Begin(..) => None,
        }
    }
}

#[derive(Debug)]
pub(crate) struct SharedLog {
    /// `None` while a job has it.
    wal: Option<Box<Wal>>,
    staged: VecDeque<LogWrite>,
    /// The groups whose records wait for an engine commit to be durable, with its number.
    fenced: BTreeMap<GroupId, (u64, Vec<LogWrite>)>,
    /// The bytes of all regions' entries, as of the last batch.
    pub(crate) live_bytes: u64,
    /// The payload size of the records that are staged or being written.
    pub(crate) unwritten_bytes: u64,
    /// A brief round is running, which reads no entries from the disk.
    pub(crate) is_withheld: bool,
    /// Such a round has wanted to. The log is not lent until a full round has read it.
    pub(crate) is_wanted: bool,
}

/// A batch with the log that it goes to.
#[derive(Debug)]
pub(crate) struct LogBatch {
    wal: Box<Wal>,
    writes: Vec<LogWrite>,
}

impl LogBatch {
    /// One write and one sync. Any error is final.
    pub(crate) fn write(&mut self) -> Result<(), LogError> {
        let records: Vec<LogRecord<'_>> = self.writes.iter().map(LogWrite::record).collect();
        self.wal.append(&records)?;
        self.wal.sync()
    }
}

impl SharedLog {
    pub(crate) fn new(wal: Wal) -> Self {
        Self {
            live_bytes: wal.stats().live_bytes,
            wal: Some(wal.into()),
            staged: VecDeque::new(),
            fenced: BTreeMap::new(),
            unwritten_bytes: 0,
            is_withheld: false,
            is_wanted: false,
        }
    }

    /// Whether a batch is being written.
    pub(crate) fn is_lent(&self) -> bool {
        self.wal.is_none()
    }

    pub(crate) fn stage(&mut self, write: LogWrite) {
        self.unwritten_bytes += write.bytes();
        match self.fenced.get_mut(&write.record().group()) {
            Some((_, waiting)) => waiting.push(write),
            None => self.staged.push_back(write),
        }
    }

    /// Keeps the group's next records from the disk until the engine's `commit` is durable. To Raft
    /// they are slow writes, so nothing that depends on them is acknowledged.
    pub(crate) fn fence(&mut self, group: GroupId, commit: u64) {
        self.fenced.entry(group).or_default().0 = commit;
    }

    /// Stages the records that waited for the engine's commits up to `durable`.
    pub(crate) fn lift_fences(&mut self, durable: u64) {
        let lifted = self.fenced.extract_if(.., |_, (commit, _)| *commit <= durable);
        self.staged.extend(lifted.flat_map(|(_, (_, waiting))| waiting));
    }

    /// The next batch, unless one is being written or nothing waits.
    pub(crate) fn lend(&mut self, bytes_max: u64) -> Option<LogBatch> {
        let wal = self.wal.take_if(|_| !self.staged.is_empty() && !self.is_wanted)?;
        let mut bytes = 0;
        let count = self.staged.iter().enumerate().take_while(|(nth, write)| {
            bytes += write.bytes();
            *nth == 0 || bytes <= bytes_max
        });
        let count = count.count();
        rare!("log batch is full", count < self.staged.len());
        Some(LogBatch { wal, writes: self.staged.drain(..count).collect() })
    }

    /// Takes back a batch that is durable, and returns the tokens that it completes.
    pub(crate) fn take_back(&mut self, batch: LogBatch) -> Vec<(GroupId, IoToken)> {
        self.live_bytes = batch.wal.stats().live_bytes;
        self.unwritten_bytes -= batch.writes.iter().map(LogWrite::bytes).sum::<u64>();
        self.wal = Some(batch.wal);
        batch.writes.iter().filter_map(|write| write.of_node()?.token()).collect()
    }
}

/// The node only reads through this. While the log is lent, it asks again in the round in which the
/// log comes back.
impl LogStore for SharedLog {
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
        let wal = self.wal.as_mut().ok_or(LogError::Busy)?;
        self.is_wanted |= self.is_withheld;
        if self.is_withheld { Err(LogError::Busy) } else { wal.read(group, range, bytes_max) }
    }
}
