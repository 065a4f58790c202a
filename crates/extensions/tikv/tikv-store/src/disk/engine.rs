//! The engine that all regions share, and how far its commits are durable.

use std::{collections::BTreeMap, sync::Arc};

use quorate_engine::{Batch, Engine, Error, Flush, View};
use quorate_lsm::{IngestFiles, Lsm, TableRange};
use quorate_raft::Index;
use quorate_tikv_region::{RegionDescriptor, RegionId};

use crate::{RegionMachine, WriteJournal};

/// The feature level from which table files are compressed, which earlier releases cannot read.
const FORMAT_2_FEATURE_LEVEL: u8 = 5;
/// The engine's pressure when it has no room left.
pub(crate) const FULL_PRESSURE: u16 = 1_000;

/// The key ranges that a region owns in the engine.
pub(crate) fn ranges_of(machine: &dyn RegionMachine, region: &RegionDescriptor) -> Vec<TableRange> {
    let end = (!region.end.is_empty()).then(|| region.end.to_vec());
    let range =
        |table: &_| TableRange { table: *table, start: region.start.to_vec(), end: end.clone() };
    machine.tables(region.id).iter().map(range).collect()
}

/// Each region's applied index, for regions whose index has moved.
type AppliedIndexes = BTreeMap<RegionId, Index>;

#[derive(Debug)]
pub(crate) struct SharedEngine {
    pub(crate) lsm: Lsm,
    journal: Arc<WriteJournal>,
    /// The last commit.
    pub(crate) view: Arc<dyn View>,
    /// The number of commits in this run. A commit's number is the count just after it.
    pub(crate) commits: u64,
    /// The number of them that are durable.
    pub(crate) durable: u64,
    /// Something waits for a commit to be durable.
    pub(crate) is_flush_wanted: bool,
    /// The bytes committed since the pressure became full.
    overdraft_bytes: usize,
    /// The commits that the running flush covers, and their applied indexes.
    flushing: Option<(u64, AppliedIndexes)>,
    unflushed: AppliedIndexes,
    /// Durable, and not yet taken by log compaction.
    checkpoints: AppliedIndexes,
}

impl SharedEngine {
    pub(crate) fn new(lsm: Lsm, journal: Arc<WriteJournal>) -> Result<Self, Error> {
        Ok(Self {
            view: lsm.view()?,
            lsm,
            journal,
            commits: 0,
            durable: 0,
            is_flush_wanted: false,
            overdraft_bytes: 0,
            flushing: None,
            unflushed: AppliedIndexes::new(),
            checkpoints: AppliedIndexes::new(),
        })
    }

    /// Commits without waiting for the disk, whatever the pressure.
    pub(crate) fn commit(&mut self, batch: Batch) -> Result<(), Error> {
        self.draw(batch.held_bytes());
        self.journal.note(&[], &batch);
        self.lsm.commit_nowait(batch)?;
        self.committed()
    }

    /// Clears ranges, adds files and applies a batch as one commit, and asks for a flush.
    pub(crate) fn replace(
        &mut self,
        clear: &[TableRange],
        files: IngestFiles,
        batch: Batch,
    ) -> Result<(), Error> {
        // Every read pays for a pending replacement, however small it is.
        self.draw(usize::MAX);
        self.journal.note(clear, &batch);
        self.lsm.replace_nowait(clear, files, batch)?;
        self.is_flush_wanted = true;
        self.committed()
    }

    fn committed(&mut self) -> Result<(), Error> {
        self.commits += 1;
        self.view = self.lsm.view()?;
        Ok(())
    }

    fn draw(&mut self, bytes: usize) {
        self.overdraft_bytes =
            if self.is_full() { self.overdraft_bytes.saturating_add(bytes) } else { 0 };
    }

    pub(crate) fn is_full(&self) -> bool {
        self.lsm.pressure() >= FULL_PRESSURE
    }

    /// Whether the engine is full, and has taken more than `bytes` nevertheless.
    pub(crate) fn is_overdrawn_by(&self, bytes: usize) -> bool {
        self.overdraft_bytes > bytes && self.is_full()
    }

    /// Notes a region's applied index, which is committed.
    pub(crate) fn note_applied(&mut self, region: RegionId, index: Index) {
        self.unflushed.insert(region, index);
    }

    /// Clears ranges and commits a batch in one durable step. It waits for the disk, so it is only
    /// for an operator's recovery.
    pub(crate) fn replace_durably(
        &mut self,
        clear: &[TableRange],
        batch: Batch,
    ) -> Result<(), Error> {
        self.journal.note(clear, &batch);
        self.lsm.replace(clear, IngestFiles::default(), batch)?;
        self.committed()?;
        self.durable = self.commits;
        if let Some((_, applied)) = &mut self.flushing {
            self.checkpoints.append(applied);
        }
        self.checkpoints.append(&mut self.unflushed);
        self.is_flush_wanted = false;
        Ok(())
    }

    /// Completes a flush that has ended.
    pub(crate) fn end_flush(&mut self) -> Result<(), Error> {
        if self.flushing.is_some()
            && self.lsm.end_flush()?
            && let Some((commits, mut applied)) = self.flushing.take()
        {
            debug_assert!(commits <= self.commits, "a flush covers commits that were never made");
            self.durable = self.durable.max(commits);
            self.checkpoints.append(&mut applied);
        }
        Ok(())
    }

    /// Whether [`Self::begin_flush`] would begin one.
    pub(crate) fn is_flush_due(&self) -> bool {
        let is_wanted = self.is_flush_wanted || self.lsm.wants_flush();
        is_wanted && self.flushing.is_none() && self.durable != self.commits
    }

    /// The next flush, if one is due and none is running.
    pub(crate) fn begin_flush(&mut self) -> Result<Option<Flush>, Error> {
        let is_due = self.is_flush_wanted || self.lsm.wants_flush();
        if !is_due || self.flushing.is_some() {
            return Ok(None);
        }
        self.is_flush_wanted = false;
        if self.durable == self.commits {
            return Ok(None);
        }
        self.flushing = Some((self.commits, std::mem::take(&mut self.unflushed)));
        self.lsm.begin_flush().map(Some)
    }

    /// Upgrades the format of new files if the cluster's `level` rules out a downgrade.
    pub(crate) fn follow_feature_level(&self, level: u8) {
        if level >= FORMAT_2_FEATURE_LEVEL {
            self.lsm.upgrade_format();
        }
    }

    /// The next step of compaction. Also releases files that the last step replaced.
    pub(crate) fn next_compaction(&mut self) -> Result<Option<Flush>, Error> {
        let step = self.lsm.next_compaction()?;
        self.view = self.lsm.view()?;
        Ok(step)
    }

    /// The applied indexes that have become durable since the last call.
    pub(crate) fn take_checkpoints(&mut self) -> AppliedIndexes {
        std::mem::take(&mut self.checkpoints)
    }
}
