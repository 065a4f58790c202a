//! Keeping each region at its number of voters, on stores that can keep them, and far apart.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use quorate_sorted::SharedSort;
use quorate_tikv_region::{RegionId, ReplicaId, StoreId};

use super::{
    DiskState, REGIONS_PER_PASS_MAX,
    round::{Round, swapped},
};
use crate::{
    PlanCause, RegionEntry, StoreStage,
    operator::{is_placed, store_list},
};

/// The reason why replicas must leave a store, most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Eviction {
    Gone,
    Drained,
    Down,
    Full,
}

impl Eviction {
    fn cause(self) -> PlanCause {
        match self {
            Self::Gone | Self::Down => PlanCause::Repair,
            Self::Drained => PlanCause::Drain,
            Self::Full => PlanCause::Disk,
        }
    }

    fn reason(self, store: StoreId) -> String {
        match self {
            Self::Gone => format!("store {store} has left the cluster"),
            Self::Drained => format!("store {store} is being drained"),
            Self::Down => format!("store {store} has been down for too long"),
            Self::Full => format!("store {store} is running out of disk space"),
        }
    }
}

impl Round<'_> {
    fn eviction(&self, store: StoreId) -> Option<Eviction> {
        let Some(profile) = self.cluster.stores.get(&store) else { return Some(Eviction::Gone) };
        if profile.stage != StoreStage::Serving {
            Some(Eviction::Drained)
        } else if self.cluster.has_been(store, false, self.config.replace_delay) {
            Some(Eviction::Down)
        } else {
            (profile.condition.is_up && profile.disk == DiskState::Full).then_some(Eviction::Full)
        }
    }

    /// Goes straight to the regions of the stores that have to be emptied, which the sweep would
    /// take minutes to find in a large cluster.
    pub(super) fn empty_stores(&mut self, cursors: &mut BTreeMap<StoreId, RegionId>) {
        let table = self.cluster.table;
        let evicted = table.stores().filter_map(|store| Some((self.eviction(store)?, store)));
        let evicted: BTreeSet<(Eviction, StoreId)> = evicted.collect();
        let each = REGIONS_PER_PASS_MAX.div_ceil(evicted.len().max(1));
        let before = std::mem::take(cursors);
        for (eviction, store) in evicted {
            let mut cursor = before.get(&store).copied().unwrap_or(RegionId(0));
            for entry in table.on_store_after(store, cursor).take(each) {
                if !self.may_move(eviction.cause()) {
                    break;
                }
                self.repair(entry);
                cursor = entry.descriptor.id;
            }
            cursors.insert(store, cursor);
        }
    }

    pub(super) fn repair(&mut self, entry: &RegionEntry) {
        let region = &entry.descriptor;
        let evicted = |store: StoreId| Some((self.eviction(store)?, store));
        let worst = region.replicas().map(ReplicaId::store).filter_map(evicted).min();
        let voters = region.members.voters.len();
        let is_whole = voters == self.replicas && region.has_only_voters();
        let cause = worst.map_or(PlanCause::Repair, |(eviction, _)| eviction.cause());
        if (worst.is_none() && (is_whole || entry.manual_until > self.cluster.now))
            || !region.members.voters_outgoing.is_empty()
            || !self.may_move(cause)
            || !self.is_free(entry, cause)
        {
            return;
        }
        let goal = self.best_stores(entry);
        if goal.is_empty() || is_placed(region, &goal) {
            return;
        }
        let present = region.replicas().map(ReplicaId::store);
        let reason = match present.filter(|it| !goal.contains(it)).filter_map(evicted).min() {
            Some((eviction, store)) => eviction.reason(store),
            None if voters == goal.len() => "an unfinished move has left a learner".to_owned(),
            None => format!("it has {voters} voters instead of {}", self.replicas),
        };
        let effect =
            (!region.has_range()).then(|| format!("placement on stores {}", store_list(&goal)));
        let steps = self.relocation(entry, goal);
        self.propose(entry, cause, reason, steps, effect);
    }

    /// The sound voters, then new stores, and then voters that should leave but have no successor.
    fn best_stores(&self, entry: &RegionEntry) -> BTreeSet<StoreId> {
        let region = &entry.descriptor;
        let leader = entry.leader().map(ReplicaId::store);
        let (mut goal, leaving): (BTreeSet<StoreId>, BTreeSet<StoreId>) =
            region.voter_stores().into_iter().partition(|store| self.eviction(*store).is_none());
        while goal.len() > self.replicas {
            let rank = |store: &StoreId| {
                let overlap = self.overlap(*store, &goal, *store);
                (!self.is_up(*store), overlap, Some(*store) != leader, self.share(*store).voters)
            };
            let Some(surplus) = goal.iter().copied().max_by_key(rank) else { break };
            goal.remove(&surplus);
        }
        let full = leaving.iter().filter(|it| self.eviction(**it) == Some(Eviction::Full)).count();
        let learners: BTreeSet<StoreId> = region.replicas().map(ReplicaId::store).collect();
        while goal.len() < self.replicas {
            // Filling one disk to spare another would only move the trouble.
            let is_needed = goal.len() + full < self.replicas;
            let fullest = if is_needed { DiskState::Low } else { DiskState::Ok };
            let takes = |store: &StoreId| {
                !goal.contains(store)
                    && self.is_serving(*store)
                    && self.disk(*store) <= fullest
                    && self.permits(entry, *store)
            };
            let rank = |store: &StoreId| {
                let overlap = self.overlap(*store, &goal, *store);
                (overlap, self.disk(*store), !learners.contains(store), self.share(*store).voters)
            };
            let stores = self.cluster.stores.keys().copied();
            let Some(new) = stores.filter(takes).min_by_key(rank) else { break };
            goal.insert(new);
        }
        let mut kept: Vec<StoreId> = leaving.into_iter().collect();
        kept.retain(|store| self.eviction(*store) != Some(Eviction::Gone));
        kept.shared_sort_by_key(|store| (!self.is_up(*store), Reverse(self.eviction(*store))));
        let missing = self.replicas.saturating_sub(goal.len());
        goal.extend(kept.into_iter().take(missing));
        goal
    }

    /// Moves one voter of a region, if that puts its voters further apart.
    pub(super) fn spread(&mut self, entry: &RegionEntry) {
        if !self.has_locations || !self.may_move(PlanCause::Zones) || !self.rules(entry).is_empty()
        {
            return;
        }
        let voters = entry.descriptor.voter_stores();
        let leader = entry.leader().map(ReplicaId::store);
        let cost = |store: &StoreId| self.overlap(*store, &voters, *store);
        let rank = |it: &StoreId| (cost(it), Some(*it) != leader, self.share(*it).voters);
        let Some(from) = voters.iter().copied().max_by_key(rank).filter(|it| cost(it) > 0) else {
            return;
        };
        if !self.is_free(entry, PlanCause::Zones) || !self.is_at_rest(entry) {
            return;
        }
        let better = self.cluster.stores.keys().filter_map(|to| {
            let overlap = self.overlap(*to, &voters, from);
            let takes =
                !voters.contains(to) && self.is_steady(*to) && self.disk(*to) == DiskState::Ok;
            takes.then(|| (overlap, self.share(*to).voters, *to))
        });
        if let Some((.., to)) = better.min().filter(|(overlap, ..)| *overlap < cost(&from)) {
            let reason = format!("store {from} shares a zone with another of its stores");
            let goal = swapped(&voters, from, to);
            let effect = format!("its replicas are further apart, on stores {}", store_list(&goal));
            let steps = self.relocation(entry, goal);
            self.propose(entry, PlanCause::Zones, reason, steps, Some(effect));
        }
    }
}
