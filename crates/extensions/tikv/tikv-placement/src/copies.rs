//! Regions as [`check_step`] sees them: which stores have a copy, and in what state.

use std::collections::{BTreeMap, BTreeSet};

use quorate_duties::{CopyState, GroupCopies, ReplicaCopy, ReplicaStep, UnsafeStep, check_step};
use quorate_sorted::SharedSort;
use quorate_tikv_region::{RegionDescriptor, RegionId, ReplicaId, StoreId};

use crate::{OperatorStep, RegionTable, StoreProfile, ZoneRule};

/// The facts that decide whether a replica may be added, removed or lost.
#[derive(Clone, Copy, Debug)]
pub struct CopyFacts<'a> {
    /// The regions, and which of their replicas are damaged.
    pub table: &'a RegionTable,
    /// The stores. One that is missing is gone for good, with its replicas.
    pub stores: &'a BTreeMap<StoreId, StoreProfile>,
    /// The ranges that are tied to zones, in the order of their keys.
    pub rules: &'a [ZoneRule],
}

impl CopyFacts<'_> {
    /// The copies of a region; the holders are store ids. A learner counts as empty, since only
    /// its promotion shows that it has caught up.
    pub fn group(&self, region: &RegionDescriptor) -> GroupCopies {
        let members = &region.members;
        let copy = |replica: ReplicaId| {
            let store = replica.store();
            let state = if !members.is_voter(replica.member()) {
                CopyState::Empty
            } else if self.table.is_damaged(region.id, store) {
                CopyState::Damaged
            } else {
                CopyState::Whole
            };
            let is_up = self.stores.get(&store)?.condition.is_up;
            Some(ReplicaCopy { holder: holder(store), is_up, state })
        };
        let voters = [&members.voters, &members.voters_outgoing]
            .map(|set| set.iter().map(|voter| holder(ReplicaId::from(*voter).store())).collect());
        let rules = ZoneRule::covering(self.rules, region);
        let is_forbidden =
            |it: &StoreProfile| !rules.iter().all(|rule| rule.permits(it.location.zone()));
        let forbidden = self.stores.iter().filter(|(_, profile)| is_forbidden(profile));
        GroupCopies {
            name: format!("region {}", region.id),
            voters: voters.into(),
            replicas: region.replicas().filter_map(copy).collect(),
            forbidden: forbidden.map(|(store, _)| holder(*store)).collect(),
        }
    }

    /// The groups that have a replica on `store`, placement's own included.
    ///
    /// # Errors
    /// The table has a hole, where such a region may be.
    pub fn groups_on(&self, store: StoreId) -> Result<Vec<GroupCopies>, UnsafeStep> {
        if !self.table.is_complete() {
            return Err(UnsafeStep::Unknown { why: "not all regions are known here yet".into() });
        }
        let regions = self.table.on_store_after(store, RegionId(0));
        Ok(regions.map(|entry| self.group(&entry.descriptor)).collect())
    }

    /// Whether `store` may be given up with all its replicas, without a drain.
    pub fn check_store_loss(&self, store: StoreId) -> Result<(), UnsafeStep> {
        check_step(&self.groups_on(store)?, ReplicaStep::Lose(holder(store)))
    }

    /// Whether an operator's next order may be given.
    pub fn check_order(&self, step: &OperatorStep) -> Result<(), UnsafeStep> {
        match step {
            OperatorStep::Place(region, goal) => self.check_move(*region, goal),
            OperatorStep::Absorb(target, source) => self.check_merge(*target, *source),
            OperatorStep::Done
            | OperatorStep::Failed(_)
            | OperatorStep::Wait
            | OperatorStep::Split(..)
            | OperatorStep::Lead(..) => Ok(()),
        }
    }

    /// Whether a region may move to the voters `goal`: first the new replicas are filled, and then
    /// the others are removed.
    pub fn check_move(&self, region: RegionId, goal: &BTreeSet<StoreId>) -> Result<(), UnsafeStep> {
        let unknown = |why| UnsafeStep::Unknown { why };
        let entry = self.table.get(region);
        let entry = entry.ok_or_else(|| unknown(format!("region {region} is not known here")))?;
        let mut group = self.group(&entry.descriptor);
        let voters = entry.descriptor.voter_stores();
        let has_source = group.replicas.iter().any(|it| it.is_up && it.state == CopyState::Whole);
        let state = if has_source { CopyState::Whole } else { CopyState::Empty };
        for store in goal.difference(&voters) {
            let profile = self.stores.get(store);
            let profile = profile.ok_or_else(|| unknown(format!("store {store} is not known")))?;
            let holder = holder(*store);
            let is_up = profile.condition.is_up;
            check_step([&group], ReplicaStep::Add(holder))?;
            group.replicas.retain(|it| it.holder != holder);
            group.replicas.push(ReplicaCopy { holder, is_up, state });
        }
        let mut staying: BTreeSet<u64> = voters.union(goal).copied().map(holder).collect();
        // All go in one change, so only its result counts. In this order no step is worse off.
        let mut leaving: Vec<StoreId> = voters.difference(goal).copied().collect();
        leaving.shared_sort_by_key(|store| {
            self.stores.get(store).is_some_and(|it| it.condition.is_up)
        });
        for holder in leaving.into_iter().map(holder) {
            group.voters = vec![staying.clone()];
            check_step([&group], ReplicaStep::Remove(holder))?;
            staying.remove(&holder);
            group.replicas.retain(|it| it.holder != holder);
        }
        Ok(())
    }

    /// Whether two regions on the same stores may become one, whose replica is damaged wherever
    /// either's is. That is like removing those replicas from the target.
    pub fn check_merge(&self, target: RegionId, source: RegionId) -> Result<(), UnsafeStep> {
        let Some(entry) = self.table.get(target) else { return Ok(()) };
        let mut group = self.group(&entry.descriptor);
        for store in entry.descriptor.voter_stores() {
            if self.table.is_damaged(source, store) {
                check_step([&group], ReplicaStep::Remove(holder(store)))?;
                let spoilt = group.replicas.iter_mut().filter(|it| it.holder == holder(store));
                spoilt.for_each(|it| it.state = CopyState::Damaged);
            }
        }
        Ok(())
    }
}

fn holder(store: StoreId) -> u64 {
    store.0.into()
}
