//! Driving a region towards a set of stores. `quorate_tikv_region::next_placing_step` decides each
//! step.

use std::collections::BTreeSet;

use quorate_node::{MembershipChange, NodeEvent};
use quorate_probe::rare;
use quorate_raft::{Index, Membership, Mono};
use quorate_tikv_region::{
    AdminCommand, MergeState, PlacingStep, RegionDescriptor, RegionId, ReplicaId, StoreId,
    next_placing_step,
};

use super::copies::CopyCheck;
use crate::{RegionStore, api::OrderResponder, coordinator::nanos};

/// A move, at its region's leader.
#[derive(Debug)]
pub(super) struct Move {
    stores: BTreeSet<StoreId>,
    /// A damaged replica, which is removed first.
    discard: Option<ReplicaId>,
    /// The known state of the copies that would remain after the next change.
    check: Option<CopyCheck>,
    /// The leader's applied index when the move began.
    began: Index,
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
        let (discard, check) = earlier.map_or((None, None), |it| (it.discard, it.check));
        let began = self.replicas.get(region).map_or_default(|it| it.applied.index);
        let goal = Move { stores, discard, check, began, deadline, responder };
        self.upkeep.moves.insert(region, goal);
        self.advance_move(region);
    }

    /// Removes a damaged replica, and gives its store a new one.
    pub(super) fn replace_damaged(&mut self, region: RegionId, damaged: ReplicaId) {
        let Some(replica) = self.replicas.get(region).filter(|replica| replica.leads()) else {
            return;
        };
        let members = &replica.descriptor.members;
        if damaged == replica.id || !members.contains(damaged.member()) {
            return;
        }
        let deadline = self.now.after(nanos(self.config.move_timeout));
        // Learners are left over from a move that was given up, perhaps since their stores are ill.
        let stores = replica.descriptor.voter_stores();
        let began = replica.applied.index;
        let idle = Move { stores, discard: None, check: None, began, deadline, responder: None };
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
            // A patch may have repaired it meanwhile.
            let discard = goal.discard.filter(|it| self.is_known_damaged(replica, *it));
            next_placing_step(descriptor, &goal.stores, discard, |it| self.is_current(replica, it))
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
                rare!("move times out");
                tracing::warn!(%region, "a move did not finish in time");
                self.upkeep.moves.remove(&region);
            }
            PlacingStep::Wait => {}
            PlacingStep::Change(to) => self.change_members(region, to),
        }
    }

    /// Proposes a change, or first has the replicas that would outlast it read their data.
    fn change_members(&mut self, region: RegionId, to: Membership) {
        let (Some(goal), Some(replica)) =
            (self.upkeep.moves.get_mut(&region), self.replicas.get(region))
        else {
            return;
        };
        let conf_version = replica.descriptor.epoch.conf_version;
        let check = goal.check.take().filter(|check| check.conf_version == conf_version);
        let mut check = check.unwrap_or_else(|| CopyCheck::new(replica));
        let began = goal.began;
        let is_safe = self.check_change(replica, &to, &check, began).is_ok();
        let from = replica.descriptor.members.clone();
        let may_be_whole = to.voters.iter().any(|it| !self.is_known_damaged(replica, (*it).into()));
        let pause_ns = nanos(self.config.election_timeout);
        let verifies = !is_safe && may_be_whole && check.requests(self.now, pause_ns);
        self.upkeep.moves.entry(region).and_modify(|goal| goal.check = Some(check));
        if is_safe {
            // A leader that removes itself hands over once the change is committed.
            let change = Box::new(MembershipChange { from, to });
            self.step(NodeEvent::ChangeMembership { group: region.group(), id: 0, change });
        } else if verifies {
            rare!("move waits for a verified replica");
            self.propose_admin(region, &AdminCommand::Checksum, None);
        }
    }

    /// A store has read all of its replica, as of `index`.
    pub(super) fn note_verified(&mut self, region: RegionId, by: StoreId, index: Index, sum: u32) {
        if let Some(check) = self.upkeep.moves.get_mut(&region).and_then(|it| it.check.as_mut()) {
            check.note(by, index, sum);
        }
    }
}
