//! One round of planning: the stores' shares as they will be when all plans are done, and the
//! limits on new plans.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_tikv_region::{RegionId, ReplicaId, StoreId};

use super::{ClusterFacts, DiskState, Scheduler, SchedulerConfig};
use crate::{Operator, PlanCause, PlanDraft, PlanState, RegionEntry, StoreStage};

/// The most splits that run at a time. They have their own limit, since they don't wait for
/// snapshots.
const SCHEDULED_SPLITS_MAX: usize = 8;
/// The same for leaders that leave evicted stores.
const SCHEDULED_HANDOVERS_MAX: usize = 64;

/// A store's projected share.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Share {
    pub(super) voters: u64,
    pub(super) leaders: u64,
    pub(super) load: u64,
    /// The largest load among its regions whose average is not trusted yet.
    pub(super) doubt: u64,
}

/// An open or a new plan, as far as the limits count it.
struct Slot {
    cause: PlanCause,
    is_split: bool,
    is_handover: bool,
    is_proposed: bool,
}

pub(super) struct Round<'a> {
    pub(super) config: &'a SchedulerConfig,
    pub(super) cluster: &'a ClusterFacts<'a>,
    /// Over the stores that take leaders.
    pub(super) mean_load: u64,
    pub(super) highest_load: u64,
    /// The target number of voters per region.
    pub(super) replicas: usize,
    /// Whether the stores are in more than one location.
    pub(super) has_locations: bool,
    /// The regions with a trusted load, by the store that leads them.
    pub(super) active: BTreeMap<StoreId, Vec<(u64, &'a RegionEntry)>>,
    scheduler: &'a Scheduler,
    shares: BTreeMap<StoreId, Share>,
    /// The regions that have a plan, each with whether that is only a proposal.
    busy: BTreeMap<RegionId, bool>,
    slots: Vec<Slot>,
    drafts: Vec<PlanDraft>,
    /// The stores to which the drafts give a replica, if that rate is limited.
    received: BTreeSet<StoreId>,
    allowance: usize,
}

impl<'a> Round<'a> {
    pub(super) fn new(
        scheduler: &'a Scheduler,
        cluster: &'a ClusterFacts<'a>,
        allowance: usize,
    ) -> Self {
        let config = &scheduler.config;
        let stores = cluster.stores;
        let share = |store: &StoreId| {
            let counts = cluster.table.counts(*store);
            let voters = counts.voters as u64;
            let leaders = counts.leaders as u64;
            (*store, Share { voters, leaders, ..Share::default() })
        };
        let unretired = stores.values().filter(|it| it.stage != StoreStage::Retired).count();
        let first = stores.values().next().map(|store| &store.location);
        let mut round = Self {
            config,
            cluster,
            mean_load: 0,
            highest_load: 0,
            replicas: config.replicas.min(unretired),
            has_locations: stores.values().any(|store| Some(&store.location) != first),
            active: BTreeMap::new(),
            scheduler,
            shares: stores.keys().map(share).collect(),
            busy: BTreeMap::new(),
            slots: Vec::new(),
            drafts: Vec::new(),
            received: BTreeSet::new(),
            allowance,
        };
        round.add_load();
        for plan in cluster.plans {
            let is_back = plan.state == PlanState::RollingBack;
            let steps = if is_back { &plan.draft.undo } else { &plan.draft.steps };
            round.count(&plan.draft, steps, plan.state == PlanState::Proposed);
        }
        round
    }

    fn add_load(&mut self) {
        let ClusterFacts { table, load, .. } = *self.cluster;
        for (store, rates) in load.unlisted() {
            self.change(store, |share| share.load = rates.load());
        }
        for (entry, average) in load.active(table) {
            let Some(store) = entry.leader().map(ReplicaId::store) else { continue };
            let load = average.rates().load();
            let doubt = average.doubt(entry);
            self.change(store, |share| {
                share.load = share.load.saturating_add(load);
                share.doubt = share.doubt.max(doubt.unwrap_or(0));
            });
            if doubt.is_none() {
                self.active.entry(store).or_default().push((load, entry));
            }
        }
        let serving = self.shares.iter().filter(|(store, _)| self.takes_leaders(**store));
        let loads: Vec<u64> = serving.map(|(_, share)| share.load).collect();
        self.highest_load = loads.iter().copied().max().unwrap_or(0);
        let total = loads.iter().copied().fold(0, u64::saturating_add);
        self.mean_load = total.checked_div(loads.len() as u64).unwrap_or(0);
    }

    pub(super) fn finish(self) -> (Vec<PlanDraft>, BTreeSet<StoreId>) {
        (self.drafts, self.received)
    }

    pub(super) fn share(&self, store: StoreId) -> Share {
        self.shares.get(&store).copied().unwrap_or_default()
    }

    pub(super) fn load_of(&self, region: RegionId) -> u64 {
        self.cluster.load.get(region).map_or(0, |load| load.rates().load())
    }

    pub(super) fn is_up(&self, store: StoreId) -> bool {
        self.cluster.has_been(store, true, Duration::ZERO)
    }

    /// Whether the store is up and not leaving.
    pub(super) fn is_serving(&self, store: StoreId) -> bool {
        let profile = self.cluster.stores.get(&store);
        profile.is_some_and(|it| it.condition.is_up && it.stage == StoreStage::Serving)
    }

    /// Whether balancing may make the store lead more.
    pub(super) fn is_steady(&self, store: StoreId) -> bool {
        self.is_serving(store) && self.cluster.has_been(store, true, self.config.steady_delay)
    }

    pub(super) fn disk(&self, store: StoreId) -> DiskState {
        self.cluster.stores.get(&store).map_or(DiskState::Full, |it| it.disk)
    }

    /// The stores to which balancing may move a replica, in the order of `key`.
    pub(super) fn receivers(&self, key: fn(&Share) -> u64) -> Vec<StoreId> {
        let takes = |store: &StoreId| self.is_steady(*store) && self.disk(*store) == DiskState::Ok;
        let mut stores: Vec<StoreId> = self.shares.keys().copied().filter(takes).collect();
        stores.sort_by_cached_key(|store| key(&self.share(*store)));
        stores
    }

    /// The cost of a replica on `store` beside those on `others`, except `without`.
    pub(super) fn overlap(
        &self,
        store: StoreId,
        others: &BTreeSet<StoreId>,
        without: StoreId,
    ) -> u64 {
        let location = |store: &StoreId| self.cluster.stores.get(store).map(|it| &it.location);
        let Some(own) = location(&store).filter(|_| self.has_locations) else { return 0 };
        let others = others.iter().filter(|other| **other != without).filter_map(location);
        others.map(|other| own.overlap(other)).sum()
    }

    /// Whether replacing the voter on `from` by one on `to` leaves the voters as far apart, and in
    /// the zones of the region's rule.
    pub(super) fn keeps_apart(
        &self,
        entry: &RegionEntry,
        voters: &BTreeSet<StoreId>,
        from: StoreId,
        to: StoreId,
    ) -> bool {
        !voters.contains(&to)
            && self.overlap(to, voters, from) <= self.overlap(from, voters, from)
            && (self.rules(entry).is_empty() || self.zone(from) == self.zone(to))
            && self.permits(entry, to)
    }

    /// A leader on a store that has left the cluster may still be running, and has to move.
    fn takes_orders(&self, entry: &RegionEntry) -> bool {
        let is_down = |it: ReplicaId| self.cluster.has_been(it.store(), false, Duration::ZERO);
        !entry.measured.is_merging && entry.leader().is_some_and(|leader| !is_down(leader))
    }

    /// Whether the region has only voters, and neither a client nor its load has moved it lately.
    pub(super) fn is_settled(&self, entry: &RegionEntry) -> bool {
        entry.descriptor.has_only_voters()
            && entry.manual_until <= self.cluster.now
            && entry.measured.split_key.is_none()
            && !self.scheduler.resting.contains_key(&entry.descriptor.id)
    }

    /// Whether it is settled, and all its stores are steady.
    pub(super) fn is_at_rest(&self, entry: &RegionEntry) -> bool {
        self.is_settled(entry)
            && entry.descriptor.voter_stores().into_iter().all(|store| self.is_steady(store))
    }

    /// Whether the region can get a plan for this cause. A drain displaces a proposal.
    pub(super) fn is_free(&self, entry: &RegionEntry, cause: PlanCause) -> bool {
        let region = &entry.descriptor.id;
        let is_needed = matches!(cause, PlanCause::Repair | PlanCause::Drain | PlanCause::Disk);
        self.busy.get(region).is_none_or(|is_proposed| *is_proposed && cause == PlanCause::Drain)
            && !self.scheduler.paused.contains_key(region)
            && (is_needed || !self.scheduler.withdrawn.contains_key(region))
            && self.takes_orders(entry)
    }

    pub(super) fn may_split(&self) -> bool {
        let splits = self.slots.iter().filter(|slot| slot.is_split).count();
        self.drafts.len() < self.allowance && splits < SCHEDULED_SPLITS_MAX
    }

    pub(super) fn may_hand_over(&self) -> bool {
        let handovers = self.slots.iter().filter(|slot| slot.is_handover).count();
        self.drafts.len() < self.allowance && handovers < SCHEDULED_HANDOVERS_MAX
    }

    /// Proposals that can wait do not keep a repair from being proposed, or a drain from running.
    pub(super) fn may_move(&self, cause: PlanCause) -> bool {
        let is_urgent = |cause| matches!(cause, PlanCause::Repair | PlanCause::Disk);
        let competes = |slot: &&Slot| {
            let yields = cause == PlanCause::Drain || (is_urgent(cause) && !is_urgent(slot.cause));
            !(slot.is_split
                || slot.is_handover
                || slot.cause == PlanCause::Request
                || (slot.is_proposed && yields))
        };
        let moves = self.slots.iter().filter(competes).count();
        self.drafts.len() < self.allowance && moves < self.cluster.settings.moves as usize
    }

    /// The store that leads once the region is on `goal`: the same, or the idlest voter that stays.
    pub(super) fn heir(&self, entry: &RegionEntry, goal: &BTreeSet<StoreId>) -> Option<StoreId> {
        let leader = entry.leader().map(ReplicaId::store).filter(|store| goal.contains(store));
        let voters = entry.descriptor.voter_stores();
        let staying = voters.intersection(goal).copied().filter(|store| self.is_up(*store));
        let rank = |store: &StoreId| {
            (self.is_evicted(*store), self.share(*store).load, self.share(*store).leaders)
        };
        leader.or_else(|| staying.min_by_key(rank))
    }

    /// The steps to `goal`. A leader that has to leave hands over first.
    pub(super) fn relocation(&self, entry: &RegionEntry, goal: BTreeSet<StoreId>) -> Vec<Operator> {
        let region = entry.descriptor.id;
        let leader = entry.leader().map(ReplicaId::store);
        let heir = self.heir(entry, &goal).filter(|heir| Some(*heir) != leader);
        let lead = heir.map(|heir| Operator::Lead(region, heir));
        lead.into_iter().chain([Operator::Place(region, goal)]).collect()
    }

    /// Adds a plan if it is safe, and returns whether it did. Without an `effect` it gets the
    /// changes to the stores' shares.
    pub(super) fn propose(
        &mut self,
        entry: &RegionEntry,
        cause: PlanCause,
        reason: String,
        steps: Vec<Operator>,
        effect: Option<String>,
    ) -> bool {
        // It would only hold one of the few slots until its time is over.
        let copies = self.cluster.copies();
        let table = self.cluster.table;
        if steps.iter().any(|step| copies.check_order(&step.step(table)).is_err()) {
            return false;
        }
        if !self.book_receivers(entry, &steps) {
            return false;
        }
        let mut draft = PlanDraft::new(self.cluster.table, entry, cause, reason, steps);
        let mut stores = entry.descriptor.voter_stores();
        for step in &draft.steps {
            if let Operator::Place(_, goal) = step {
                stores.extend(goal);
            }
        }
        let before: Vec<_> = stores.into_iter().map(|store| (store, self.share(store))).collect();
        self.count(&draft, &draft.steps, false);
        draft.effect = effect.unwrap_or_else(|| self.changes_since(&before));
        self.drafts.push(draft);
        true
    }

    /// Whether the move rate allows the replicas that `steps` add. If so, they count against it.
    fn book_receivers(&mut self, entry: &RegionEntry, steps: &[Operator]) -> bool {
        if self.config.move_interval.is_zero() {
            return true;
        }
        let goal = |step: &Operator| match step {
            Operator::Place(_, goal) => Some(goal.clone()),
            Operator::Merge { target, .. } => {
                Some(self.cluster.table.get(*target)?.descriptor.voter_stores())
            }
            Operator::Split(_) | Operator::Lead(..) => None,
        };
        let stores = steps.iter().filter_map(goal).flatten();
        let new: Vec<_> = stores.filter(|it| entry.descriptor.replica_on(*it).is_none()).collect();
        let is_resting =
            |it| self.received.contains(it) || self.scheduler.received.contains_key(it);
        let is_allowed = !new.iter().any(is_resting);
        if is_allowed {
            self.received.extend(new);
        }
        is_allowed
    }

    /// Such as `replicas of store 1: 9 -> 8, of store 4: 0 -> 1`.
    fn changes_since(&self, before: &[(StoreId, Share)]) -> String {
        let changes = |name: &str, figure: fn(&Share) -> u64| {
            let changes = before.iter().filter_map(|(store, old)| {
                let old = figure(old);
                let new = figure(&self.share(*store));
                (old != new).then(|| format!("of store {store}: {old} -> {new}"))
            });
            let changes: Vec<String> = changes.collect();
            (!changes.is_empty()).then(|| format!("{name} {}", changes.join(", ")))
        };
        let parts = [
            changes("load", |share| share.load),
            changes("replicas", |share| share.voters),
            changes("leaders", |share| share.leaders),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        if parts.is_empty() { "no store's share changes".into() } else { parts.join("; ") }
    }

    /// Books a plan as if `steps` were done.
    fn count(&mut self, draft: &PlanDraft, steps: &[Operator], is_proposed: bool) {
        self.busy.extend(draft.regions().into_iter().map(|region| (region, is_proposed)));
        let cause = draft.cause;
        let is_split = draft.is_split();
        let is_handover = cause == PlanCause::Drain && matches!(*draft.steps, [Operator::Lead(..)]);
        self.slots.push(Slot { cause, is_split, is_handover, is_proposed });
        let Some(entry) = self.cluster.table.get(draft.region) else { return };
        let voters = entry.descriptor.voter_stores();
        let leader = entry.leader().map(ReplicaId::store);
        let mut goal = &voters;
        let mut heir = leader;
        let load = self.load_of(draft.region);
        for step in steps {
            match step {
                Operator::Place(region, stores) if *region == draft.region => goal = stores,
                Operator::Lead(_, store) => heir = Some(*store),
                // The halves' load is not known until they have been measured.
                Operator::Split(_) => leader.into_iter().for_each(|store| {
                    self.change(store, |share| share.doubt = share.doubt.max(load));
                }),
                Operator::Place(..) | Operator::Merge { .. } => {}
            }
        }
        if !entry.descriptor.has_range() {
            return;
        }
        for store in voters.difference(goal) {
            self.change(*store, |share| share.voters = share.voters.saturating_sub(1));
        }
        for store in goal.difference(&voters) {
            self.change(*store, |share| share.voters += 1);
        }
        if let Some(store) = leader {
            self.change(store, |share| {
                share.leaders = share.leaders.saturating_sub(1);
                share.load = share.load.saturating_sub(load);
            });
        }
        if let Some(store) = heir.filter(|heir| goal.contains(heir)).or(goal.first().copied()) {
            self.change(store, |share| {
                share.leaders += 1;
                share.load = share.load.saturating_add(load);
            });
        }
    }

    fn change(&mut self, store: StoreId, change: impl FnOnce(&mut Share)) {
        self.shares.entry(store).and_modify(change);
    }
}

/// `voters` with `to` in the place of `from`.
pub(super) fn swapped(voters: &BTreeSet<StoreId>, from: StoreId, to: StoreId) -> BTreeSet<StoreId> {
    voters.iter().map(|store| if *store == from { to } else { *store }).collect()
}
