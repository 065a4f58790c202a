//! The scheduler: statistics in, plans out.
//!
//! | File | Rules, in order of urgency |
//! |---|---|
//! | `ranges` | split large regions; later, merge small and idle neighbours |
//! | `evict` | hand over the leaders of evicted stores |
//! | `repair` | replace replicas on lost, draining and full stores; spread them over zones |
//! | `zones` | bring regions to the zones that a rule names |
//! | `hot` | relieve the busiest stores |
//! | `counts` | even out replicas and leaders |
//!
//! A round looks at the active regions and at bounded slices of the others, and counts open plans
//! as done. No rule undoes an earlier one: balancing never brings replicas closer together, and
//! evening out counts never gives a store enough load to be relieved. A merge's result is at most
//! a quarter of the size, and a fifth of the load, at which a region splits.

mod counts;
mod evict;
mod hot;
mod ranges;
mod repair;
mod round;
mod stores;
mod zones;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_tikv_region::{PLACEMENT_REGION, RegionId, StoreId};

use self::round::Round;
pub(crate) use self::stores::LOCATION_LABELS;
pub use self::stores::{DiskState, StoreCondition, StoreLocation, StoreProfile};
use crate::{
    CopyFacts, LoadTable, PlanCause, PlanDraft, PlanState, RegionPlan, RegionTable, SchedulerMode,
    SchedulerSettings, ZoneRule,
};

/// The most regions that one round sweeps, and the most that it examines on stores that must be
/// emptied.
const REGIONS_PER_PASS_MAX: usize = 256;
/// The time for which a region gets no plan after its plan has failed.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);
/// The same after a client has cancelled a plan that the cluster can do without.
const CANCEL_PAUSE: Duration = Duration::from_mins(10);
/// The time for which a region stays in place after it was moved for its load.
const LOAD_PAUSE: Duration = Duration::from_secs(30);

/// The scheduler's limits and delays.
#[derive(Clone, Debug)]
pub struct SchedulerConfig {
    /// The number of voters per region, if there are enough stores.
    pub replicas: usize,
    /// Neighbours merge if together they have at most these bytes and keys.
    pub merge_size: (u64, u64),
    /// The time for which a range must be unchanged before it may be merged.
    pub merge_delay: Duration,
    /// The same for a boundary that a client asked for.
    pub requested_merge_delay: Duration,
    /// The time for which a store must be down before its replicas are replaced.
    pub replace_delay: Duration,
    /// The time for which a store must be up before balancing gives it more.
    pub steady_delay: Duration,
    /// The least time between two rounds that even out counts.
    pub balance_interval: Duration,
    /// The least time between two plans that give one store a replica.
    pub move_interval: Duration,
    /// A store with less [load](crate::LoadRates::load) is not relieved.
    pub hot_load: u64,
    /// Whether a boundary is never merged away.
    pub is_fixed: fn(&[u8]) -> bool,
    /// The boundary that is made for a split key that a store has reported.
    pub boundary_for: fn(&[u8]) -> Vec<u8>,
}

impl Default for SchedulerConfig {
    fn default() -> Self {
        Self {
            replicas: 3,
            merge_size: (24 << 20, 500_000),
            merge_delay: Duration::from_mins(10),
            requested_merge_delay: Duration::from_hours(1),
            replace_delay: Duration::from_mins(30),
            steady_delay: Duration::from_secs(10),
            balance_interval: Duration::from_millis(500),
            move_interval: Duration::ZERO,
            hot_load: 100,
            is_fixed: |_| false,
            boundary_for: <[u8]>::to_vec,
        }
    }
}

/// The cluster at one moment, as placement's leader sees it.
#[derive(Clone, Copy, Debug)]
pub struct ClusterFacts<'a> {
    /// The regions.
    pub table: &'a RegionTable,
    /// Their load.
    pub load: &'a LoadTable,
    /// The stores.
    pub stores: &'a BTreeMap<StoreId, StoreProfile>,
    /// The open plans.
    pub plans: &'a [RegionPlan],
    /// The ranges that are tied to zones, in the order of their keys.
    pub rules: &'a [ZoneRule],
    /// The replicated settings.
    pub settings: SchedulerSettings,
    /// The leader's monotonic time.
    pub now: Duration,
}

impl ClusterFacts<'_> {
    pub(crate) fn copies(&self) -> CopyFacts<'_> {
        CopyFacts { table: self.table, stores: self.stores, rules: self.rules }
    }

    /// Whether the store has been up, or down, for at least `time`.
    pub(crate) fn has_been(&self, store: StoreId, is_up: bool, time: Duration) -> bool {
        let condition = self.stores.get(&store).map(|it| it.condition);
        condition.is_some_and(|it| it.is_up == is_up && self.now.saturating_sub(it.since) >= time)
    }
}

/// The ids for a split's new regions, from `2 * count` unused ones that begin at `first`.
///
/// A requested split takes odd ids, and a scheduled one even ones. A new region ends at its split
/// key, and keeps that end in later splits and scheduled merges. So the id shows every later
/// scheduler whether a client asked for the boundary.
pub fn ids_for_split(first: u64, is_requested: bool) -> impl Iterator<Item = RegionId> {
    (first..).filter(move |id| id.is_multiple_of(2) != is_requested).map(RegionId)
}

/// Makes plans. The state that it keeps between rounds only paces it, so a new leader starts
/// afresh.
#[derive(Debug)]
pub struct Scheduler {
    config: SchedulerConfig,
    /// The time until which a region gets no plan at all, after a failure.
    paused: BTreeMap<RegionId, Duration>,
    /// The time until which a region gets no plan for a cause that was cancelled.
    withdrawn: BTreeMap<RegionId, Duration>,
    /// The time until which a region is not moved for balance.
    resting: BTreeMap<RegionId, Duration>,
    /// The stores that have gone over the upper limit of load, and not yet under the lower.
    relieved: BTreeSet<StoreId>,
    /// The last region that the sweep looked at.
    cursor: RegionId,
    /// The same for each store that has to be emptied.
    store_cursors: BTreeMap<StoreId, RegionId>,
    /// The same for each evicted store.
    leader_cursors: BTreeMap<StoreId, RegionId>,
    /// When each store was last given a replica, within the move interval.
    received: BTreeMap<StoreId, Duration>,
    next_balance: Duration,
    holds_counts: bool,
    last_plan: Option<Duration>,
}

impl Scheduler {
    /// A scheduler that has planned nothing yet.
    pub fn new(config: SchedulerConfig) -> Self {
        Self {
            config,
            paused: BTreeMap::new(),
            withdrawn: BTreeMap::new(),
            resting: BTreeMap::new(),
            relieved: BTreeSet::new(),
            cursor: RegionId(0),
            store_cursors: BTreeMap::new(),
            leader_cursors: BTreeMap::new(),
            received: BTreeMap::new(),
            next_balance: Duration::ZERO,
            holds_counts: false,
            last_plan: None,
        }
    }

    /// Replaces its limits and delays.
    pub fn configure(&mut self, config: SchedulerConfig) {
        self.config = config;
    }

    /// One round: the plans to add to the open ones.
    pub fn plan(&mut self, cluster: &ClusterFacts<'_>) -> Vec<PlanDraft> {
        let table = cluster.table;
        let now = cluster.now;
        for pauses in [&mut self.paused, &mut self.withdrawn, &mut self.resting] {
            pauses.retain(|_, until| *until > now);
        }
        self.received.retain(|_, at| *at + self.config.move_interval > now);
        let allowance = self.allowance(cluster);
        if allowance == 0 {
            return Vec::new();
        }
        let mut relieved = std::mem::take(&mut self.relieved);
        let mut store_cursors = std::mem::take(&mut self.store_cursors);
        let mut leader_cursors = std::mem::take(&mut self.leader_cursors);
        let slice: Vec<_> = table.cycle_after(self.cursor).take(REGIONS_PER_PASS_MAX).collect();
        let with_placement =
            || table.get(PLACEMENT_REGION).into_iter().chain(slice.iter().copied());
        let mut round = Round::new(self, cluster, allowance);
        table.oversized().take(REGIONS_PER_PASS_MAX).for_each(|entry| round.split_large(entry));
        round.evict_leaders(&mut leader_cursors);
        table.get(PLACEMENT_REGION).into_iter().for_each(|entry| round.repair(entry));
        round.empty_stores(&mut store_cursors);
        for entry in &slice {
            round.repair(entry);
        }
        for entry in &slice {
            round.follow_rule(entry);
        }
        with_placement().for_each(|entry| round.spread(entry));
        round.relieve_stores(&mut relieved);
        for entry in &slice {
            round.merge_cold(entry);
        }
        if self.next_balance <= now && !self.holds_counts {
            round.even_out(&slice);
        }
        let (drafts, received) = round.finish();
        self.received.extend(received.into_iter().map(|store| (store, now)));
        self.leader_cursors = leader_cursors;
        (self.relieved, self.store_cursors) = (relieved, store_cursors);
        if drafts.iter().any(|draft| draft.cause == PlanCause::Count) {
            self.next_balance = now + self.config.balance_interval;
        }
        if !drafts.is_empty() {
            self.last_plan = Some(now);
        }
        self.cursor = slice.last().map_or(self.cursor, |entry| entry.descriptor.id);
        drafts
    }

    /// Suspends or resumes evening out counts, the one rule that can wait for a quieter time.
    pub fn hold_counts(&mut self, holds: bool) {
        self.holds_counts = holds;
    }

    /// Notes that a plan has ended.
    pub fn ended(&mut self, plan: &RegionPlan, now: Duration) {
        let PlanDraft { region, cause, .. } = plan.draft;
        if plan.state != PlanState::Done {
            self.paused.insert(region, now + FAILURE_PAUSE);
            if plan.is_withdrawn {
                self.withdrawn.insert(region, now + CANCEL_PAUSE);
            }
        } else if cause == PlanCause::Load && !plan.draft.is_split() {
            self.resting.insert(region, now + LOAD_PAUSE);
        }
    }

    /// The number of plans that the settings allow now.
    fn allowance(&self, cluster: &ClusterFacts<'_>) -> usize {
        let SchedulerSettings { mode, plans_per_minute, .. } = cluster.settings;
        match Duration::from_mins(1).checked_div(plans_per_minute) {
            _ if mode == SchedulerMode::Paused => 0,
            None => usize::MAX,
            Some(interval) => self.last_plan.is_none_or(|at| at + interval <= cluster.now).into(),
        }
    }
}
