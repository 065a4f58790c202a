//! A store's periodic work.
//!
//! *Ticks* come four times a heartbeat interval, and only while something is under way: a merge, a
//! move, a transfer or a held request. *Sweeps* come once an election timeout and look at a bounded
//! slice of the regions. So an idle store's work does not grow with its regions.

mod checksums;
mod congestion;
mod copies;
mod damage;
mod hung_log;
mod logs;
mod merges;
mod moves;
mod patches;
mod room;
mod sizes;
mod slow_commits;
mod space;

use std::collections::{BTreeMap, BTreeSet};

use quorate_engine::Engine;
use quorate_raft::Mono;
use quorate_tikv_region::{RegionId, ReplicaId, StoreId};

use self::{checksums::Checksums, logs::UncutLogs, merges::Merge, moves::Move};
pub use self::{patches::RECOVERY_FEATURE_LEVEL, room::DISK_NOTICE_FEATURE_LEVEL};
use crate::{
    RegionStore, StoreError,
    coordinator::{Health, RegionReplica, nanos},
    wire::StoreMessage,
};

const TICKS_PER_HEARTBEAT: u64 = 4;

#[derive(Debug)]
pub(crate) struct Upkeep {
    pub(crate) logs: UncutLogs,
    /// The undecided merges, by target.
    merges: BTreeMap<RegionId, Merge>,
    /// The stores for which a merge has waited in vain, and until when they take part in none.
    unconfirming: BTreeMap<StoreId, Mono>,
    moves: BTreeMap<RegionId, Move>,
    unmeasured: BTreeSet<RegionId>,
    damaged: BTreeSet<RegionId>,
    /// The other stores' replicas that have reported damage, and until when that counts.
    damage_reports: BTreeMap<(RegionId, ReplicaId), Mono>,
    patch_jobs: usize,
    checksums: Checksums,
    reclaims: space::ReclaimPace,
    full: room::FullStores,
    log_watch: hung_log::LogWatch,
    pub(crate) commit_watch: slow_commits::CommitWatch,
    pub(crate) congestion: congestion::Congestion,
    next_tick: Mono,
    next_sweep: Mono,
    /// The last region that a sweep looked at.
    swept: RegionId,
}

impl Upkeep {
    pub(crate) fn new(now: Mono) -> Self {
        Self {
            logs: UncutLogs::default(),
            reclaims: space::ReclaimPace::new(now),
            full: room::FullStores::default(),
            congestion: congestion::Congestion::default(),
            log_watch: hung_log::LogWatch::default(),
            commit_watch: slow_commits::CommitWatch::default(),
            merges: BTreeMap::new(),
            unconfirming: BTreeMap::new(),
            moves: BTreeMap::new(),
            unmeasured: BTreeSet::new(),
            damaged: BTreeSet::new(),
            damage_reports: BTreeMap::new(),
            patch_jobs: 0,
            checksums: Checksums::new(now),
            next_tick: now,
            next_sweep: now,
            swept: RegionId(0),
        }
    }

    pub(crate) fn measure_soon(&mut self, region: RegionId) {
        self.unmeasured.insert(region);
    }

    pub(crate) fn is_moving(&self, region: RegionId) -> bool {
        self.moves.contains_key(&region)
    }

    /// The next leader takes over. Orders that wait here get `Undetermined`, except for a move that
    /// is kept.
    pub(crate) fn leadership_ended(&mut self, region: RegionId, keeps_move: bool) {
        if let Some(merge) = self.merges.get_mut(&region) {
            merge.responder = None;
        }
        if !keeps_move {
            self.moves.remove(&region);
        }
    }
}

impl RegionStore {
    fn needs_ticks(&self) -> bool {
        let Upkeep { moves, unmeasured, .. } = &self.upkeep;
        !moves.is_empty()
            || !unmeasured.is_empty()
            || !self.replicas.merging.is_empty()
            || !self.lifecycle.dormant.is_empty()
            || self.requests.needs_ticks()
            || self.transfers.needs_ticks()
    }

    pub(crate) fn upkeep_deadline(&self) -> Mono {
        let Upkeep { next_tick, next_sweep, .. } = self.upkeep;
        if self.needs_ticks() { next_tick.min(next_sweep) } else { next_sweep }
    }

    pub(crate) fn keep_up(&mut self) -> Result<(), StoreError> {
        if self.upkeep.next_tick <= self.now && self.needs_ticks() {
            let interval_ns = nanos(self.config.heartbeat_interval) / TICKS_PER_HEARTBEAT;
            self.upkeep.next_tick = self.now.after(interval_ns.max(1));
            self.tick()?;
        }
        if self.upkeep.next_sweep <= self.now {
            self.upkeep.next_sweep = self.now.after(nanos(self.config.election_timeout));
            self.sweep()?;
            self.follow_split_size();
            self.inbox.damaged.lock().clone_from(&self.upkeep.damaged);
        }
        if self.upkeep.logs.has_news() {
            self.cut_logs();
        }
        Ok(())
    }

    fn tick(&mut self) -> Result<(), StoreError> {
        let starts = (self.config.wakes_per_heartbeat as u64).div_ceil(TICKS_PER_HEARTBEAT);
        for _ in 0..starts {
            let Some(region) = self.lifecycle.dormant.pop_front() else { break };
            self.wake(region, false)?;
        }
        self.requests.tick(self.now);
        self.tick_transfers();
        self.tick_merges()?;
        for region in self.upkeep.moves.keys().copied().collect::<Vec<_>>() {
            self.advance_move(region);
        }
        self.measure_some()
    }

    /// The most leaderships that an ill store gives up in a sweep. Each costs an election.
    fn hand_overs_per_sweep(&self) -> usize {
        self.config.wakes_per_heartbeat.max(self.config.sweep_regions_max)
    }

    fn sweep(&mut self) -> Result<(), StoreError> {
        self.reclaim_if_full();
        self.sweep_full_stores();
        self.sweep_links();
        self.hand_over_if_log_hangs();
        self.hand_over_if_commits_are_late();
        self.compact_engine()?;
        self.sweep_throttle()?;
        self.find_damage()?;
        self.flush_if_idle();
        self.cut_logs();
        self.begin_checksum();
        let slice =
            self.replicas.cycle_after(self.upkeep.swept).take(self.config.sweep_regions_max);
        for region in slice.map(RegionReplica::region).collect::<Vec<_>>() {
            self.upkeep.swept = region;
            self.look_at(region)?;
        }
        let mut replicas = 0;
        let mut leaders = 0;
        for replica in self.replicas.iter() {
            replicas += 1;
            leaders += u64::from(replica.leads());
        }
        (self.stats.replicas, self.stats.leaders) = (replicas, leaders);
        self.stats.damaged_replicas = self.upkeep.damaged.len() as u64;
        self.stats.engine_bytes = self.engine.lsm.size_bytes()?.total;
        self.stats.log_bytes = self.log.live_bytes;
        Ok(())
    }

    /// Checks a region's core. A leader measures the region, since compaction changes its size.
    /// Each replica makes sure that it has not been removed while it was idle or cut off.
    fn look_at(&mut self, region: RegionId) -> Result<(), StoreError> {
        let Some(replica) = self.replicas.get(region).filter(|it| it.is_running()) else {
            return Ok(());
        };
        self.node.check(region.group()).map_err(|broken| StoreError::of_region(region, broken))?;
        let is_in_doubt = replica.is_frozen()
            || replica.health != Health::Sound
            || self
                .node
                .view(region.group())
                .is_some_and(|view| !view.membership.contains(view.id));
        match replica.leader.filter(|_| !is_in_doubt) {
            Some(_) if replica.leads() => {
                self.measure(region)?;
                self.probe_members(region);
            }
            Some(leader) => {
                self.outbox
                    .push(leader.store(), StoreMessage::Query { region, replica: replica.id });
            }
            None => self.query_members(region),
        }
        self.query_any_store(region);
        Ok(())
    }
}
