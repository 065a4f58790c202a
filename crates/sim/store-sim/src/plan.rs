//! The settings that a seed chooses before a run. Each run omits some kinds of faults and orders,
//! so that the others reach deeper states (Groce et al., "Swarm Testing", 2012).

use std::time::Duration;

use quorate_lsm::LsmConfig;
use quorate_random::SplitMix64;
use quorate_sim_kit::Quota;
use quorate_storage::wal::WalConfig;
use quorate_tikv_region::StoreId;
use quorate_tikv_store::StoreConfig;

use crate::world::{Fault, Illness, Order};

/// A millisecond of simulated time, which counts nanoseconds.
pub(crate) const MS: u64 = 1_000_000;

/// The first feature level that has stores.
const FIRST_LEVEL: u8 = 4;
/// Each store hears of a new level this much later than the one before.
const LEVEL_LAG_NS: u64 = 60 * MS;

/// The focus of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// Everything, at random rates.
    Mixed,
    /// Splits that race with leader changes.
    Splits,
    /// Merges of a few hot regions, with a fault at each of their steps.
    Merges,
    /// Moves while stores are paused or partitioned.
    Moves,
    /// Leaders that are paused while their regions move away.
    Evictions,
    /// Short logs, so that replicas catch up by snapshots, and power cuts during installs.
    Snapshots,
    /// Flipped bits on one store.
    Damage,
    /// Hundreds of regions.
    Crowd,
    /// No passing faults, and a full disk that lasts. No seed chooses it by itself.
    FullDisks,
    /// The same with a volume that is put back.
    OldCopies,
    /// The same with thin links and dozens of regions.
    ThinLinks,
}

/// Every scenario, with its weight among the seeds.
pub(crate) const SCENARIOS: [(Scenario, u64); 11] = [
    (Scenario::Mixed, 24),
    (Scenario::Splits, 6),
    (Scenario::Merges, 10),
    (Scenario::Moves, 8),
    (Scenario::Snapshots, 6),
    (Scenario::Damage, 8),
    (Scenario::Evictions, 2),
    (Scenario::Crowd, 1),
    (Scenario::FullDisks, 0),
    (Scenario::OldCopies, 0),
    (Scenario::ThinLinks, 0),
];

/// The settings of one run.
#[derive(Clone, Debug)]
pub struct StorePlan {
    /// The seed of all choices.
    pub seed: u64,
    /// The run's focus.
    pub scenario: Scenario,
    /// The settings of all stores.
    pub config: StoreConfig,
    /// Whether to keep a trace.
    pub is_traced: bool,
    /// The number of keys that the workload should use.
    pub keys: usize,
    /// The number of clients that the workload should have.
    pub clients: usize,
    pub(crate) stores: u32,
    pub(crate) first_regions: usize,
    pub(crate) split_keys_max: u64,
    pub(crate) replicas_min: u64,
    pub(crate) faults_end: u64,
    pub(crate) orders: Vec<(Order, u64)>,
    pub(crate) order_gap: u64,
    pub(crate) order_quota: Quota,
    pub(crate) faults: Vec<(Fault, u64)>,
    pub(crate) fault_gap: u64,
    pub(crate) fault_quota: Quota,
    /// One in this many changes of a region is followed by an immediate fault. 0: none.
    pub(crate) ambush_odds: u64,
    /// One in this many merges isolates the source's leader before it learns of the commit.
    pub(crate) strand_odds: u64,
    /// One in this many snapshot jobs is followed by a power cut.
    pub(crate) install_cut_odds: u64,
    pub(crate) loss_odds: u64,
    pub(crate) repeat_odds: u64,
    /// One in this many packets, jobs and rounds is delayed.
    pub(crate) delay_odds: u64,
    /// One in this many rounds that input triggers is a brief round.
    pub(crate) brief_odds: u64,
    /// The time at which the cluster rises from [`FIRST_LEVEL`] to the newest. 0: it is new.
    pub(crate) level_rise: u64,
    /// The least duration of the phase of lasting faults. 0: there is none.
    pub(crate) lasting_ns: u64,
    pub(crate) illnesses: Vec<(Illness, u64)>,
}

impl StorePlan {
    /// The plan of `seed`.
    pub fn new(seed: u64) -> Self {
        Self::of(SplitMix64::mixed(!seed).weighted(&SCENARIOS).unwrap_or(Scenario::Mixed), seed)
    }

    /// The plan of `seed` within one scenario.
    pub fn of(scenario: Scenario, seed: u64) -> Self {
        let rng = &mut SplitMix64::mixed(seed.rotate_left(32) ^ 0x706c_616e);
        let mut plan = Self {
            seed,
            scenario,
            config: config(rng),
            is_traced: false,
            keys: rng.one_of([12, 24, 60]),
            clients: 2 + rng.index(4),
            stores: rng.one_of([3, 4, 4, 5, 6]),
            first_regions: 1 + rng.index(5),
            split_keys_max: rng.one_of([1, 1, 3]),
            replicas_min: rng.one_of([1, 2, 3]),
            faults_end: rng.between(1_000, 2_600) * MS,
            orders: Order::ALL.map(|order| (order, rng.one_of([0, 1, 2, 4]))).into(),
            order_gap: rng.one_of([10, 30, 80]) * MS,
            order_quota: Quota::UNLIMITED,
            faults: Fault::COMMON.map(|fault| (fault, rng.one_of([0, 1, 1, 3]))).into(),
            fault_gap: rng.one_of([120, 300, 800]) * MS,
            fault_quota: Quota::UNLIMITED,
            ambush_odds: rng.one_of([0, 15, 60]),
            strand_odds: rng.one_of([0, 0, 4]),
            install_cut_odds: rng.one_of([0, 0, 30]),
            loss_odds: rng.one_of([0, 0, 100, 12]),
            repeat_odds: rng.one_of([0, 100, 12]),
            delay_odds: rng.one_of([0, 300, 40]),
            brief_odds: seed % 3,
            level_rise: 0,
            lasting_ns: 2_000 * MS,
            illnesses: Illness::ALL.into(),
        };
        plan.aim(rng);
        // A stream of their own, so that a new limit changes none of the choices above.
        let rng = &mut SplitMix64::mixed(seed ^ 0x6c69_6d69_7473);
        if rng.one_in(3) {
            plan.level_rise =
                if rng.one_in(3) { u64::MAX } else { rng.between(1, plan.faults_end) };
        }
        // Hundreds of regions would not settle in time behind such limits.
        if scenario != Scenario::Crowd && rng.one_in(2) {
            draw_inner_limits(&mut plan.config, rng);
        }
        plan
    }

    /// The feature level that `store` knows of at `now`. No release has the greatest, which
    /// switches on all that a store can do.
    pub(crate) fn level(&self, store: StoreId, now: u64) -> u8 {
        let heard_at = self.level_rise.saturating_add(u64::from(store.0) * LEVEL_LAG_NS);
        if self.level_rise > 0 && now < heard_at { FIRST_LEVEL } else { u8::MAX }
    }

    pub(crate) fn gives(&self, order: Order) -> bool {
        self.orders.iter().any(|(given, weight)| *given == order && *weight > 0)
    }

    /// Returns the plan with this duration of the phase of lasting faults, if one is given.
    #[must_use]
    pub fn with_lasting_ns(self, lasting_ns: Option<u64>) -> Self {
        Self { lasting_ns: lasting_ns.unwrap_or(self.lasting_ns), ..self }
    }

    fn focus_on(&mut self, illness: Illness) {
        self.illnesses = vec![(illness, 1)];
        self.faults_end = 400 * MS;
        self.fault_quota = Quota(0);
    }

    fn aim(&mut self, rng: &mut SplitMix64) {
        use Order::{Checksum, Merge, Place, Split, Transfer};
        match self.scenario {
            Scenario::Mixed => {}
            Scenario::Splits => {
                self.orders = vec![(Split, 3), (Merge, 2), (Transfer, 4)];
                (self.keys, self.clients, self.order_gap) = (12, 5, 10 * MS);
            }
            Scenario::Merges => {
                self.orders =
                    vec![(Split, 3), (Merge, 5), (Transfer, 2), (Place, rng.between(0, 1))];
                (self.keys, self.clients, self.order_gap) = (6, 5, 20 * MS);
                (self.ambush_odds, self.strand_odds) = rng.one_of([(8, 0), (15, 3), (0, 1)]);
                self.faults.push((Fault::Crash, 4));
                self.fault_gap = 1_000 * MS;
            }
            Scenario::Moves => {
                self.orders = vec![(Place, 8), (Split, 1), (Merge, 2), (Transfer, 1)];
                self.orders.push((Order::Learn, rng.one_of([0, 3])));
                self.faults.extend([(Fault::Pause, 10), (Fault::Isolate, 4)]);
                self.faults.push((Fault::Outage, rng.one_of([0, 12])));
                (self.stores, self.order_gap) = (rng.one_of([5, 6]), 20 * MS);
            }
            Scenario::Evictions => {
                self.orders = vec![(Place, 12), (Split, 1), (Merge, 1), (Order::Learn, 1)];
                self.faults = vec![(Fault::PauseLeader, 1)];
                (self.stores, self.first_regions, self.replicas_min) = (5, 2, 3);
                (self.order_gap, self.fault_gap, self.ambush_odds) = (40 * MS, 200 * MS, 0);
            }
            Scenario::Snapshots => {
                self.faults.push((Fault::Isolate, 10));
                (self.config.log_bytes_max, self.install_cut_odds) = (256, 4);
                (self.fault_gap, self.clients) = (300 * MS, 5);
            }
            Scenario::Damage => {
                self.orders.extend([(Checksum, 2), (Split, 1)]);
                self.faults.push((Fault::Flip, 12));
                (self.replicas_min, self.fault_gap, self.keys) = (3, 200 * MS, 60);
                self.config.engine.cache_bytes = 1 << 10;
            }
            Scenario::FullDisks => self.focus_on(Illness::FullDisk),
            Scenario::OldCopies => self.focus_on(Illness::PutBack),
            Scenario::ThinLinks => {
                self.focus_on(Illness::ThinLink);
                self.keys = 60;
                self.first_regions = 60;
            }
            Scenario::Crowd => {
                self.orders = vec![(Split, 4), (Merge, 3), (Place, 3), (Transfer, 1)];
                (self.keys, self.first_regions) = (600, 100 + rng.index(150));
                (self.split_keys_max, self.order_gap) = (8, 10 * MS);
                (self.config.wakes_per_heartbeat, self.ambush_odds) = (32, 0);
                (self.faults_end, self.fault_gap) = (1_500 * MS, 400 * MS);
            }
        }
    }
}

/// Limits so small that a few hundred writes reach them.
fn config(rng: &mut SplitMix64) -> StoreConfig {
    let ms = Duration::from_millis;
    let wakes_per_heartbeat = rng.one_of([1, 4, 64]);
    StoreConfig {
        engine: LsmConfig::tiny(),
        wal: WalConfig { segment_bytes: 32 << 10, spare_segments_max: 1, on_sync: None },
        heartbeat_interval: ms(40),
        election_timeout: ms(200),
        wakes_per_heartbeat,
        waits_full_timeout: wakes_per_heartbeat == 4,
        hold_time: ms(rng.one_of([20, 200])),
        requests_max: rng.one_of([4, 64, 64]),
        request_bytes_max: 4 << 10,
        packet_backlog_bytes_max: rng.one_of([8 << 10, 1 << 20]),
        log_bytes_max: rng.one_of([512, 4 << 10, 1 << 20]),
        idle_flush_delay: ms(200),
        apply_workers: 1 + rng.index(3),
        parallel_steps_min: 2,
        parallel_apply_entries_min: 2,
        apply_step_bytes: 64,
        split_bytes: 512,
        split_keys: 16,
        transfers_max: 1 + rng.index(3),
        chunk_bytes: rng.one_of([32, 256, 4 << 10]),
        transfer_timeout: ms(600),
        merge_timeout: ms(rng.one_of([60, 400])),
        move_timeout: ms(3_000),
        checksum_interval: rng.one_in(8).then_some(ms(500)),
        disk_notice_life: ms(400),
        flight_bytes_max: 256 << 10,
        ..StoreConfig::default()
    }
}

/// The limits of batches, caches and files, down to one item each.
fn draw_inner_limits(config: &mut StoreConfig, rng: &mut SplitMix64) {
    config.log_batch_bytes_max = rng.one_of([1, 256, config.log_batch_bytes_max]);
    config.entry_cache_bytes_max = rng.one_of([1, 512, config.entry_cache_bytes_max]);
    config.early_votes_max = rng.one_of([1, config.early_votes_max]);
    config.sweep_regions_max = rng.one_of([8, config.sweep_regions_max]);
    config.apply_step_bytes = rng.one_of([1, 64, 8 << 20]);
    config.move_timeout = Duration::from_millis(rng.one_of([400, 3_000, 3_000]));
    config.wal.segment_bytes = rng.one_of([16 << 10, 32 << 10]);
    config.wal.spare_segments_max = rng.index(3);
    let engine = &mut config.engine;
    engine.memtable_bytes = rng.one_of([1 << 10, 2 << 10, 64 << 10]);
    engine.block_bytes = rng.one_of([32, 128, 1 << 10]);
    engine.file_bytes = rng.one_of([512, 2 << 10]);
    engine.open_files_max = rng.one_of([1, 4, 64]);
    engine.level0_runs = rng.one_of([2, 4]);
    engine.compactions_max = 1 + rng.index(2);
}
