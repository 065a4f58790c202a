//! What a store does on a full disk.

use quorate_duties::DiskLevel;
use quorate_engine::Engine;
use quorate_region::{PLACEMENT_REGION, RegionId};

use crate::RegionStore;

impl RegionStore {
    pub(crate) fn disk_level(&self) -> DiskLevel {
        *self.inbox.disk_level.lock()
    }

    /// A full store takes no new replica. One that it has may use half of the reserve to catch up,
    /// since the deletions that would free its space reach it only then.
    pub(crate) fn has_room_for_snapshot(&self, region: RegionId) -> bool {
        match self.disk_level() {
            DiskLevel::Ok | DiskLevel::Low => true,
            DiskLevel::Full => region == PLACEMENT_REGION || self.replicas.get(region).is_some(),
            DiskLevel::Exhausted => false,
        }
    }

    /// Flushes and compacts all that was deleted, also where deletions are too sparse to be worth
    /// it otherwise.
    pub(super) fn reclaim_if_full(&mut self) {
        if !self.disk_level().is_full() {
            return;
        }
        self.engine.is_flush_wanted = true;
        if !self.engine.lsm.compaction().is_some_and(|status| status.is_full) {
            self.engine.lsm.begin_full_compaction();
        }
    }
}
