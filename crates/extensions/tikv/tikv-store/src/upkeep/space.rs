//! A store's behaviour on a full disk.

use quorate_duties::DiskLevel;
use quorate_engine::Engine;
use quorate_raft::Mono;
use quorate_tikv_region::{PLACEMENT_REGION, RegionId};

use crate::RegionStore;

/// The pause after a compaction of a full disk, in multiples of its duration.
const PAUSE_FACTOR: u64 = 4;
/// A replica that catches up from the log leaves this fraction of the reserve free.
const BACKLOG_FLOOR_DIVISOR: u64 = 4;

impl RegionStore {
    pub(crate) fn disk_level(&self) -> DiskLevel {
        self.inbox.disk.get().map_or(DiskLevel::Ok, |room| room.level())
    }

    /// Whether the rest of the reserve is kept for new entries, which are deletions by now.
    pub(super) fn is_too_full_for_backlog(&self) -> bool {
        let disk = self.inbox.disk.get();
        disk.is_some_and(|room| room.free_bytes() < room.reserve_bytes() / BACKLOG_FLOOR_DIVISOR)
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
        let is_running = self.engine.lsm.compaction().is_some_and(|status| status.is_full);
        if self.upkeep.reclaims.is_due(self.now, is_running) {
            self.engine.lsm.begin_full_compaction();
        }
    }
}

/// Paces the compactions of a full disk. If another program filled it, they free nothing, and a
/// large store would rewrite itself without a break.
#[derive(Debug)]
pub(super) struct ReclaimPace {
    began: Mono,
    due: Mono,
}

impl ReclaimPace {
    pub(super) fn new(now: Mono) -> Self {
        Self { began: now, due: now }
    }

    fn is_due(&mut self, now: Mono, is_running: bool) -> bool {
        if is_running {
            self.due = now.after(now.since(self.began).saturating_mul(PAUSE_FACTOR));
        } else if now >= self.due {
            self.began = now;
            return true;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_compaction_is_followed_by_a_longer_pause() {
        let mut pace = ReclaimPace::new(Mono(0));
        let looks = [(0, false), (1, false), (11, true), (12, false), (50, false), (51, false)];
        let due = looks.map(|(now, is_running)| pace.is_due(Mono(now), is_running));
        assert_eq!(due, [true, true, false, false, false, true]);
    }
}
