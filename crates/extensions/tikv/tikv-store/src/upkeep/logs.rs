//! Cutting the regions' logs, within one budget for the store.
//!
//! Below half of the budget only idle regions are cut, and only while all their stores are up: a
//! store that restarts then catches up from the log instead of from snapshots.

use std::collections::BTreeMap;

use quorate_node::NodeEvent;
use quorate_probe::rare;
use quorate_raft::{Index, Mono};
use quorate_tikv_region::{RegionId, ReplicaId};

use crate::{RegionStore, coordinator::nanos};

#[derive(Debug, Default)]
pub(crate) struct UncutLogs {
    /// The regions whose logs have entries that the engine holds durably, and up to where.
    durable: BTreeMap<RegionId, Index>,
    has_news: bool,
    /// The engine's count of commits, and since when it has had it.
    last_commit: (u64, Mono),
}

impl UncutLogs {
    pub(crate) fn note_durable(&mut self, applied: BTreeMap<RegionId, Index>) {
        self.has_news |= !applied.is_empty();
        self.durable.extend(applied);
    }

    pub(super) fn has_news(&self) -> bool {
        self.has_news
    }
}

impl RegionStore {
    /// Flushes an engine that has had no commit for a while, or that holds the log over its budget.
    pub(super) fn flush_if_idle(&mut self) {
        let (commits, since) = &mut self.upkeep.logs.last_commit;
        if *commits != self.engine.commits {
            (*commits, *since) = (self.engine.commits, self.now);
        }
        let is_idle = self.now.since(*since) >= nanos(self.config.idle_flush_delay);
        self.engine.is_flush_wanted |=
            is_idle || self.log.live_bytes > self.config.log_bytes_max / 4 * 3;
    }

    pub(super) fn cut_logs(&mut self) {
        self.upkeep.logs.has_news = false;
        let live = self.log.live_bytes;
        let budget = self.config.log_bytes_max;
        let is_tight = live > budget / 2 || self.disk_level().is_full();
        let is_over = live > budget;
        let mut uncut = std::mem::take(&mut self.upkeep.logs.durable);
        let share = budget / 4 / (uncut.len() as u64).max(1);
        uncut.retain(|region, durable| {
            let Some(replica) = self.replicas.get(*region) else { return false };
            let has_all_stores = self.down.is_empty()
                || replica.descriptor.replicas().all(|other| !self.down.contains(&other.store()));
            let is_needed =
                self.transfers.is_sending(*region) || self.upkeep.moves.contains_key(region);
            if (!has_all_stores && !is_tight) || (is_needed && !is_over) {
                return true;
            }
            let Some(view) = self.node.view(region.group()) else { return true };
            let is_idle = self.is_idle(*region) && *durable >= view.last.index;
            if !is_idle && !is_tight {
                return true;
            }
            let reachable = view.peers().filter(|peer| {
                let store = ReplicaId::from(peer.node).store();
                let is_away = self.down.contains(&store) || self.leaves_behind(*region, store);
                !is_idle && !is_over && !is_away
            });
            let index = reachable.map(|peer| peer.match_index).fold(*durable, Index::min);
            rare!("log is cut under a transfer or a move", is_needed);
            let log_bytes_max = if is_idle { 0 } else { share };
            let group = region.group();
            self.step(NodeEvent::Checkpointed {
                group,
                index,
                log_bytes_kept: 0,
                log_bytes_max,
                log_hold_bytes: 0,
            });
            // The node keeps the entries that a snapshot's receiver lacks. An idle region has no
            // later flush that would list it again, so it stays listed until they are gone.
            let is_held = self.node.view(group).is_some_and(|view| view.compacted.index < index);
            rare!("idle log is held for a snapshot's receiver", is_idle && is_held);
            !is_idle || is_held
        });
        self.upkeep.logs.durable = uncut;
    }
}
