//! Moving a region: the next membership on the way to a set of stores.
//!
//! New replicas join as learners, catch up, and replace the old voters in one joint change. Each
//! step depends only on the present descriptor, so any leader can continue or reverse a move.

use std::collections::BTreeSet;

use quorate_raft::{Membership, NodeId};

use crate::{RegionDescriptor, ReplicaId, StoreId};

/// A leader's next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlacingStep {
    /// The region is where it should be.
    Done,
    /// A replica has to catch up, or a joint change has to end.
    Wait,
    /// Change the membership to this one.
    Change(Membership),
}

/// The next step towards one voter on each of `stores` and no other replica.
///
/// `discard` names a replica to remove first, even if its store should have a voter. `is_current`
/// returns whether a replica is reachable and keeps up with the log. No step leaves the region
/// without a quorum of current voters.
pub fn next_placing_step(
    region: &RegionDescriptor,
    stores: &BTreeSet<StoreId>,
    discard: Option<ReplicaId>,
    is_current: impl Fn(ReplicaId) -> bool,
) -> PlacingStep {
    let now = &region.members;
    if !now.voters_outgoing.is_empty() {
        return PlacingStep::Wait;
    }
    let current = |member: &&NodeId| is_current(ReplicaId::from(**member));
    let is_wanted = |member: &NodeId| stores.contains(&ReplicaId::from(*member).store());
    let mut next = now.clone();
    if let Some(discard) = discard.filter(|replica| now.contains(replica.member())) {
        next.learners.remove(&discard.member());
        let was_voter = next.voters.remove(&discard.member());
        let has_quorum = 2 * next.voters.iter().filter(current).count() > next.voters.len();
        return if was_voter && !has_quorum {
            PlacingStep::Wait
        } else {
            PlacingStep::Change(next)
        };
    }
    next.learners.retain(is_wanted);
    let missing = stores.iter().filter(|store| region.replica_on(**store).is_none());
    let generation = region.epoch.conf_version + 1;
    next.learners.extend(missing.map(|store| ReplicaId::new(*store, generation).member()));
    if next != *now {
        return PlacingStep::Change(next);
    }
    let have_caught_up = next.learners.iter().all(|learner| current(&learner));
    next.voters.retain(is_wanted);
    next.voters.append(&mut next.learners);
    if next == *now {
        PlacingStep::Done
    } else if have_caught_up && 2 * next.voters.iter().filter(current).count() > next.voters.len() {
        PlacingStep::Change(next)
    } else {
        PlacingStep::Wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RegionState, descriptor::tests::bootstrapped};

    fn stores(ids: &[u32]) -> BTreeSet<StoreId> {
        ids.iter().copied().map(StoreId).collect()
    }

    /// Takes steps while there are any, with the replicas on `down` never current.
    fn place(
        mut region: RegionDescriptor,
        goal: &[u32],
        discard: Option<ReplicaId>,
        down: &[u32],
    ) -> (RegionDescriptor, PlacingStep) {
        loop {
            let is_current = |replica: ReplicaId| !down.contains(&replica.store().0);
            match next_placing_step(&region, &stores(goal), discard, is_current) {
                PlacingStep::Change(next) => {
                    region = RegionState::new(region).with_members(next).descriptor;
                    assert_eq!(region.problem(), None);
                }
                step @ (PlacingStep::Done | PlacingStep::Wait) => return (region, step),
            }
        }
    }

    #[test]
    fn region_that_returns_to_a_store_gets_a_new_replica() {
        let first = ReplicaId::new(StoreId(1), 1);
        let (away, step) = place(bootstrapped().remove(1), &[2, 3, 4], None, &[1]);
        assert_eq!((away.voter_stores(), step), (stores(&[2, 3, 4]), PlacingStep::Done));
        let (back, _) = place(away, &[1, 2, 3], None, &[]);
        assert!(back.replica_on(StoreId(1)) > Some(first) && back.excludes(first));
    }

    #[test]
    fn lagging_learner_is_not_promoted_and_can_be_dropped() {
        let (stuck, step) = place(bootstrapped().remove(1), &[2, 3, 4], None, &[4]);
        assert_eq!((stuck.voter_stores(), step), (stores(&[1, 2, 3]), PlacingStep::Wait));
        let (back, step) = place(stuck, &[1, 2, 3], None, &[4]);
        assert_eq!((back.replicas().count(), step), (3, PlacingStep::Done));
    }

    #[test]
    fn no_step_loses_the_quorum() {
        let first = Some(ReplicaId::new(StoreId(1), 1));
        let region = bootstrapped().remove(1);
        let unchanged = (region.clone(), PlacingStep::Wait);
        assert_eq!(place(region.clone(), &[2, 3], None, &[3]), unchanged);
        assert_eq!(place(region.clone(), &[1, 2, 3], first, &[3]), unchanged);
        let (renewed, step) = place(region, &[1, 2, 3], first, &[]);
        assert_eq!((renewed.voter_stores(), step), (stores(&[1, 2, 3]), PlacingStep::Done));
        assert!(renewed.replica_on(StoreId(1)) > first);
    }
}
