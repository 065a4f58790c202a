//! The engine that all regions share, and how far its commits are durable.

use std::{collections::BTreeMap, sync::Arc};

use quorate_engine::{Batch, Durability, Engine, Error, Flush, View};
use quorate_lsm::{IngestFiles, Lsm, TableRange};
use quorate_raft::Index;
use quorate_tikv_region::{RegionDescriptor, RegionId};

use crate::RegionMachine;

/// The feature level from which table files are compressed, which earlier releases cannot read.
const FORMAT_2_FEATURE_LEVEL: u8 = 5;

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
    /// The last commit.
    pub(crate) view: Arc<dyn View>,
    /// The number of commits in this run. A commit's number is the count just after it.
    pub(crate) commits: u64,
    /// The number of them that are durable.
    pub(crate) durable: u64,
    /// Something waits for a commit to be durable.
    pub(crate) is_flush_wanted: bool,
    /// The commits that the running flush covers, and their applied indexes.
    flushing: Option<(u64, AppliedIndexes)>,
    unflushed: AppliedIndexes,
    /// Durable, and not yet taken by log compaction.
    checkpoints: AppliedIndexes,
}

impl SharedEngine {
    pub(crate) fn new(lsm: Lsm) -> Result<Self, Error> {
        Ok(Self {
            view: lsm.view()?,
            lsm,
            commits: 0,
            durable: 0,
            is_flush_wanted: false,
            flushing: None,
            unflushed: AppliedIndexes::new(),
            checkpoints: AppliedIndexes::new(),
        })
    }

    pub(crate) fn commit(&mut self, batch: Batch) -> Result<(), Error> {
        self.lsm.commit(batch, Durability::Relaxed)?;
        self.commits += 1;
        self.view = self.lsm.view()?;
        Ok(())
    }

    /// Notes a region's applied index, which is committed.
    pub(crate) fn note_applied(&mut self, region: RegionId, index: Index) {
        self.unflushed.insert(region, index);
    }

    /// Clears ranges, adds files and commits a batch in one durable step. It waits for the disk.
    pub(crate) fn replace(
        &mut self,
        clear: &[TableRange],
        files: IngestFiles,
        batch: Batch,
    ) -> Result<(), Error> {
        self.lsm.replace(clear, files, batch)?;
        self.commits += 1;
        self.view = self.lsm.view()?;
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
