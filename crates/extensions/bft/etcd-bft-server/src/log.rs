//! The engine's records, votes and blocks, as the entries of one group of the write-ahead log.
//!
//! An entry's term holds the lowest height at which a checkpoint makes the record obsolete.

use std::{collections::VecDeque, path::Path, sync::Arc};

use anyhow::{Context, Result};
use bytes::Bytes;
use quorate_node::{Entry, LogRecord, LogStore};
use quorate_raft::{
    EntryId, EntryKind, EntryMeta, EntryRange, GroupId, Index, Membership, SnapshotMeta, Term,
};
use quorate_storage::{Wal, WalConfig};
use quorate_vfs::Vfs;

const GROUP: GroupId = GroupId(1);

/// An append-only list of records, of which a prefix can be cut.
#[derive(Debug)]
pub(crate) struct RecordLog {
    wal: Wal,
    /// The index of the first record.
    first: u64,
    /// The height of each written record.
    heights: VecDeque<u64>,
    /// The records that wait for the next sync.
    unwritten: Vec<Entry>,
}

impl RecordLog {
    pub(crate) fn open(vfs: Arc<dyn Vfs>, dir: &Path, config: WalConfig) -> Result<Self> {
        let (wal, mut groups) = Wal::open(vfs, dir, config).context("open the log")?;
        let found = groups.remove(&GROUP);
        let base = found.as_ref().and_then(|group| group.base.as_ref());
        let first = base.map_or(1, |base| base.last.index.0 + 1);
        let heights = found.iter().flat_map(|group| &group.entries).map(|meta| meta.term.0);
        Ok(Self { wal, first, heights: heights.collect(), unwritten: Vec::new() })
    }

    /// All records, in order.
    pub(crate) fn records(&mut self) -> Result<Vec<Bytes>> {
        self.sync()?;
        let mut records = Vec::with_capacity(self.heights.len());
        while records.len() < self.heights.len() {
            let first = Index(self.first + records.len() as u64);
            let range = EntryRange { first, last: Index(self.next() - 1) };
            let entries = self.wal.read(GROUP, range, u64::MAX).context("read the log")?;
            records.extend(entries.into_iter().map(|entry| entry.payload));
        }
        Ok(records)
    }

    pub(crate) fn push(&mut self, height: u64, payload: Bytes) -> Result<()> {
        let bytes = payload.len().try_into().context("a record is too large")?;
        let meta = EntryMeta { term: Term(height), kind: EntryKind::Normal, bytes };
        self.unwritten.push(Entry { meta, payload });
        Ok(())
    }

    /// Makes all records durable, with one write and one sync.
    pub(crate) fn sync(&mut self) -> Result<()> {
        if !self.unwritten.is_empty() {
            let first = Index(self.next());
            let entries = &*self.unwritten;
            let save = LogRecord::Save { group: GROUP, hard_state: None, first, entries };
            self.wal.append(&[save]).context("write the log")?;
            self.heights.extend(self.unwritten.drain(..).map(|entry| entry.meta.term.0));
        }
        self.wal.sync().context("sync the log")
    }

    /// Drops the leading records that the durable checkpoint at `height` makes obsolete.
    pub(crate) fn cut(&mut self, height: u64) -> Result<()> {
        // The records that replace them, a later vote among them, must be durable first.
        self.sync()?;
        let count = self.heights.iter().take_while(|own| **own <= height).count();
        if count == 0 {
            return Ok(());
        }
        self.heights.drain(..count);
        self.first += count as u64;
        let last = EntryId { term: Term(height), index: Index(self.first - 1) };
        let base = &SnapshotMeta { last, membership: Membership::default() };
        self.wal.append(&[LogRecord::Compacted { group: GROUP, base }]).context("cut the log")
    }

    fn next(&self) -> u64 {
        self.first + self.heights.len() as u64
    }
}
