//! The scheduler: the region table and the stores' conditions in, operators out.
//!
//! In order of urgency it splits large regions, repairs replicas, merges small neighbours, and
//! evens out counts. One pass looks at a bounded slice of the regions.
//!
//! Balancing can't oscillate: it runs alone, and a move from a store to one with at least two fewer
//! lowers the sum of the squares of the counts. A merge can't undo a split by size, since its result
//! is at most a quarter of the size that splits.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use quorate_region::{PLACEMENT_REGION, RegionId, ReplicaId, StoreId};

use crate::{Operator, RegionEntry, RegionTable, operator::is_placed};

/// How many regions one pass looks at.
const REGIONS_PER_PASS_MAX: usize = 256;
/// How many splits run at a time. They have their own limit, since they don't wait for snapshots.
const SCHEDULED_SPLITS_MAX: usize = 8;
/// How many moves, merges and transfers run at a time.
const SCHEDULED_MOVES_MAX: usize = 4;
/// How long a region is left alone after its operator has failed.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);
/// Counts that differ by less than this fraction are even.
const TOLERANCE_DIVISOR: usize = 20;

/// The scheduler's settings.
#[derive(Clone, Debug)]
pub struct SchedulerConfig {
    /// How many voters a region has, if there are as many stores.
    pub replicas: usize,
    /// Neighbours merge if together they have at most these bytes and keys.
    pub merge_size: (u64, u64),
    /// How long a range stays before it may be merged.
    pub merge_delay: Duration,
    /// The same for a boundary that a client asked for.
    pub requested_merge_delay: Duration,
    /// How long a store is down before its replicas are replaced.
    pub replace_delay: Duration,
    /// How long a store is up before it is given more by balancing.
    pub steady_delay: Duration,
    /// The least time between two operators that balance.
    pub balance_interval: Duration,
    /// Whether a boundary is never merged away.
    pub is_fixed: fn(&[u8]) -> bool,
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
            is_fixed: |_| false,
        }
    }
}

/// A store of the cluster. One that has no condition is gone for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreCondition {
    /// Whether it is reachable.
    pub is_up: bool,
    /// Since when it has been so, or not.
    pub since: Duration,
}

/// The ids for a split's new regions, from `2 * count` unused ones that begin at `first`.
///
/// A requested split takes odd ids, and a split by size even ones. A new region ends at its split
/// key, and keeps that end in later splits and scheduled merges. So the id tells every later
/// scheduler whether a client asked for the boundary.
pub fn ids_for_split(first: u64, is_requested: bool) -> impl Iterator<Item = RegionId> {
    (first..).filter(move |id| id.is_multiple_of(2) != is_requested).map(RegionId)
}

/// Starts operators, and remembers which are running.
#[derive(Debug)]
pub struct Scheduler {
    config: SchedulerConfig,
    /// The running operators, each by the region that it was started for.
    running: BTreeMap<RegionId, Operator>,
    /// Regions whose operator failed, each with the end of its pause.
    paused: BTreeMap<RegionId, Duration>,
    /// The last region that a pass looked at.
    cursor: RegionId,
    next_balance: Duration,
}

impl Scheduler {
    /// A scheduler with nothing running.
    pub fn new(config: SchedulerConfig) -> Self {
        Self {
            config,
            running: BTreeMap::new(),
            paused: BTreeMap::new(),
            cursor: RegionId(0),
            next_balance: Duration::ZERO,
        }
    }

    /// The operators to start. Each must be [`finish`](Self::finish)ed under its region.
    pub fn plan(
        &mut self,
        table: &RegionTable,
        stores: &BTreeMap<StoreId, StoreCondition>,
        now: Duration,
    ) -> Vec<(RegionId, Operator)> {
        self.paused.retain(|_, until| *until > now);
        let mut started = Vec::new();
        let config = self.config.clone();
        let cluster = Cluster { config: &config, table, stores, now };
        for entry in table.oversized().take(REGIONS_PER_PASS_MAX) {
            self.offer(&cluster, entry, Cluster::split, &mut started);
        }
        let slice: Vec<_> = table.cycle_after(self.cursor).take(REGIONS_PER_PASS_MAX).collect();
        for entry in table.get(PLACEMENT_REGION).into_iter().chain(slice.iter().copied()) {
            self.offer(&cluster, entry, Cluster::repair, &mut started);
        }
        for entry in &slice {
            self.offer(&cluster, entry, Cluster::merge, &mut started);
        }
        for rule in [Cluster::balance_voters, Cluster::balance_leaders] {
            for entry in &slice {
                if self.count_running(false) == 0
                    && self.next_balance <= now
                    && self.offer(&cluster, entry, rule, &mut started)
                {
                    self.next_balance = now + config.balance_interval;
                }
            }
        }
        self.cursor = slice.last().map_or(self.cursor, |entry| entry.descriptor.id);
        started
    }

    /// Ends the operator that was started for `region`.
    pub fn finish(&mut self, region: RegionId, has_succeeded: bool, now: Duration) {
        self.running.remove(&region);
        if !has_succeeded {
            self.paused.insert(region, now + FAILURE_PAUSE);
        }
    }

    /// Starts what `rule` wants for a region, if the region is free and the limits allow.
    fn offer<'a>(
        &mut self,
        cluster: &Cluster<'a>,
        entry: &RegionEntry,
        rule: fn(&Cluster<'a>, &RegionEntry) -> Option<Operator>,
        started: &mut Vec<(RegionId, Operator)>,
    ) -> bool {
        let id = entry.descriptor.id;
        if !self.is_free(id) || !cluster.takes_orders(entry) {
            return false;
        }
        let Some(operator) = rule(cluster, entry) else { return false };
        let is_split = matches!(operator, Operator::Split(_));
        let limit = if is_split { SCHEDULED_SPLITS_MAX } else { SCHEDULED_MOVES_MAX };
        let may_start = self.count_running(is_split) < limit
            && operator.regions(cluster.table).into_iter().all(|region| self.is_free(region));
        if may_start {
            self.running.insert(id, operator.clone());
            started.push((id, operator));
        }
        may_start
    }

    fn is_free(&self, region: RegionId) -> bool {
        let is_target =
            |it: &Operator| matches!(it, Operator::Merge { target, .. } if *target == region);
        !self.running.contains_key(&region)
            && !self.paused.contains_key(&region)
            && !self.running.values().any(is_target)
    }

    fn count_running(&self, splits: bool) -> usize {
        self.running.values().filter(|it| matches!(it, Operator::Split(_)) == splits).count()
    }
}

/// What one pass sees. Each rule gives the operator that it wants for a region.
struct Cluster<'a> {
    config: &'a SchedulerConfig,
    table: &'a RegionTable,
    stores: &'a BTreeMap<StoreId, StoreCondition>,
    now: Duration,
}

impl Cluster<'_> {
    fn has_been(&self, store: StoreId, is_up: bool, time: Duration) -> bool {
        let condition = self.stores.get(&store);
        condition.is_some_and(|it| it.is_up == is_up && self.now.saturating_sub(it.since) >= time)
    }

    fn is_up(&self, store: StoreId) -> bool {
        self.has_been(store, true, Duration::ZERO)
    }

    fn is_steady(&self, store: StoreId) -> bool {
        self.has_been(store, true, self.config.steady_delay)
    }

    /// A leader on a store that has left the cluster may still be running, and has to move.
    fn takes_orders(&self, entry: &RegionEntry) -> bool {
        let is_down = |leader: ReplicaId| self.has_been(leader.store(), false, Duration::ZERO);
        !entry.measured.is_merging && entry.leader().is_some_and(|leader| !is_down(leader))
    }

    /// Whether the region is whole and healthy, and no client has arranged it lately.
    fn is_at_rest(&self, entry: &RegionEntry) -> bool {
        let region = &entry.descriptor;
        region.has_range()
            && region.has_only_voters()
            && entry.manual_until <= self.now
            && entry.measured.split_key.is_none()
            && region.voter_stores().into_iter().all(|store| self.is_steady(store))
    }

    #[expect(clippy::unused_self, reason = "all rules have one signature")]
    fn split(&self, entry: &RegionEntry) -> Option<Operator> {
        let key = entry.measured.split_key.clone()?;
        let is_inside = key != entry.descriptor.start && entry.descriptor.contains(&key);
        is_inside.then(|| Operator::Split([key].into()))
    }

    fn repair(&self, entry: &RegionEntry) -> Option<Operator> {
        let region = &entry.descriptor;
        let voters = region.voter_stores();
        let is_lost = |store: &StoreId| {
            !self.stores.contains_key(store)
                || self.has_been(*store, false, self.config.replace_delay)
        };
        let wanted = self.config.replicas.min(self.stores.len());
        let is_sound = !voters.iter().any(is_lost);
        if (is_sound && entry.manual_until > self.now)
            || (is_sound && voters.len() == wanted && region.has_only_voters())
            || !region.members.voters_outgoing.is_empty()
        {
            return None;
        }
        // Voters that are sound, then stores that are up, then voters that may yet return.
        let rank = |store: &StoreId| match (voters.contains(store), self.is_up(*store)) {
            (true, true) => Some(0),
            (true, false) if !is_lost(store) => Some(1),
            (false, true) if region.replica_on(*store).is_some() => Some(2),
            (false, true) => Some(3),
            (true, false) => Some(4),
            (false, false) => None,
        };
        let leader = entry.leader().map(ReplicaId::store);
        let ranked = self.stores.keys().filter_map(|store| {
            Some((rank(store)?, Some(*store) != leader, self.table.counts(*store).voters, *store))
        });
        let best = ranked.collect::<BTreeSet<_>>().into_iter().take(wanted);
        let goal: BTreeSet<StoreId> = best.map(|(.., store)| store).collect();
        (!goal.is_empty() && !is_placed(region, &goal)).then_some(Operator::Place(region.id, goal))
    }

    /// The right neighbour absorbs the region, and so keeps its id and its end.
    fn merge(&self, left: &RegionEntry) -> Option<Operator> {
        let boundary: &Bytes = &left.descriptor.end;
        let right = self.table.find(boundary).filter(|_| !boundary.is_empty())?;
        let ((left_bytes, left_keys), (bytes, keys)) = (left.measured.size?, right.measured.size?);
        let is_small = left_bytes.saturating_add(bytes) <= self.config.merge_size.0
            && left_keys.saturating_add(keys) <= self.config.merge_size.1;
        let is_requested = !left.descriptor.id.0.is_multiple_of(2);
        let delay =
            if is_requested { self.config.requested_merge_delay } else { self.config.merge_delay };
        let is_due = self.now.saturating_sub(left.range_since) >= delay
            && self.now.saturating_sub(right.range_since) >= self.config.merge_delay;
        let may_merge = is_small
            && is_due
            && !(self.config.is_fixed)(boundary)
            && self.takes_orders(right)
            && self.is_at_rest(left)
            && self.is_at_rest(right);
        may_merge.then(|| Operator::merge(&left.descriptor, right.descriptor.id))
    }

    fn balance_voters(&self, entry: &RegionEntry) -> Option<Operator> {
        let mut voters = entry.descriptor.voter_stores();
        let count = |store: &StoreId| self.table.counts(*store).voters;
        let others = self.stores.keys().filter(|it| !voters.contains(it) && self.is_steady(**it));
        let to = others.copied().min_by_key(count)?;
        let from = voters.iter().copied().max_by_key(count)?;
        voters.remove(&from);
        voters.insert(to);
        (is_uneven(count(&from), count(&to)) && self.is_at_rest(entry))
            .then_some(Operator::Place(entry.descriptor.id, voters))
    }

    fn balance_leaders(&self, entry: &RegionEntry) -> Option<Operator> {
        let count = |store: &StoreId| self.table.counts(*store).leaders;
        let from = entry.leader()?.store();
        let to = entry.descriptor.voter_stores().into_iter().min_by_key(count)?;
        (is_uneven(count(&from), count(&to)) && self.is_at_rest(entry))
            .then_some(Operator::Lead(entry.descriptor.id, to))
    }
}

fn is_uneven(more: usize, fewer: usize) -> bool {
    more >= fewer + 2 + fewer / TOLERANCE_DIVISOR
}
