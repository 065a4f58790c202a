//! Driving a region towards a set of stores. `quorate_region::next_placing_step` decides each step.

use std::collections::BTreeSet;

use quorate_node::{MembershipChange, NodeEvent};
use quorate_raft::Mono;
use quorate_region::{
    MergeState, PlacingStep, RegionDescriptor, RegionId, ReplicaId, StoreId, next_placing_step,
};

use crate::{RegionStore, api::OrderResponder, coordinator::nanos};

/// A move, at its region's leader.
#[derive(Debug)]
pub(super) struct Move {
    stores: BTreeSet<StoreId>,
    /// A damaged replica, which goes first.
    discard: Option<ReplicaId>,
    deadline: Mono,
    responder: Option<OrderResponder>,
}

impl RegionStore {
    pub(crate) fn begin_move(
        &mut self,
        region: RegionId,
        stores: BTreeSet<StoreId>,
        responder: Option<OrderResponder>,
    ) {
        let deadline = self.now.after(nanos(self.config.move_timeout));
        let earlier = self.upkeep.moves.remove(&region);
        // The earlier order gets `Undetermined`: its last change may be in the log already.
        let discard = earlier.and_then(|earlier| earlier.discard);
        self.upkeep.moves.insert(region, Move { stores, discard, deadline, responder });
        self.advance_move(region);
    }

    /// Removes a damaged replica, and gives its store a new one.
    pub(crate) fn replace_damaged(&mut self, region: RegionId, damaged: ReplicaId) {
        let Some(replica) = self.replicas.get(region).filter(|replica| replica.leads()) else {
            return;
        };
        let members = &replica.descriptor.members;
        if damaged == replica.id || !members.contains(damaged.member()) {
            return;
        }
        let deadline = self.now.after(nanos(self.config.move_timeout));
        let stores = replica.descriptor.replicas().map(ReplicaId::store).collect();
        let idle = Move { stores, discard: None, deadline, responder: None };
        self.upkeep.moves.entry(region).or_insert(idle).discard = Some(damaged);
    }

    pub(crate) fn advance_move(&mut self, region: RegionId) {
        let (Some(goal), Some(replica)) =
            (self.upkeep.moves.get(&region), self.replicas.get(region))
        else {
            return;
        };
        let descriptor = &replica.descriptor;
        let step = if self.is_settled(replica) && replica.merge == MergeState::Idle {
            next_placing_step(descriptor, &goal.stores, goal.discard, |it| {
                self.is_current(replica, it)
            })
        } else if descriptor.excludes(replica.id)
            && descriptor.has_only_voters()
            && descriptor.voter_stores() == goal.stores
        {
            // The move has ended with the removal of the leader that made it.
            PlacingStep::Done
        } else {
            PlacingStep::Wait
        };
        match step {
            PlacingStep::Done => {
                let result = vec![RegionDescriptor::clone(descriptor)];
                if let Some(responder) =
                    self.upkeep.moves.remove(&region).and_then(|it| it.responder)
                {
                    responder.respond(Ok(result));
                }
            }
            _ if goal.deadline <= self.now => {
                tracing::warn!(%region, "a move did not finish in time");
                self.upkeep.moves.remove(&region);
            }
            PlacingStep::Wait => {}
            // A leader that removes itself hands over once the change is committed.
            PlacingStep::Change(to) => {
                let change = Box::new(MembershipChange { from: descriptor.members.clone(), to });
                self.step(NodeEvent::ChangeMembership { group: region.group(), id: 0, change });
            }
        }
    }
}
