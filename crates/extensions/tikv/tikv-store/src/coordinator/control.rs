//! Placement's orders at a region's leader, and the rule that keeps changes from crossing.

use quorate_node::NodeEvent;
use quorate_raft::{Index, ProgressState, VOTERS_MAX};
use quorate_tikv_region::{
    AdminCommand, AdminRefusal, MergeState, RegionDescriptor, RegionEpoch, RegionId, ReplicaId,
};

use super::{
    Health, RegionReplica, RegionStore,
    requests::{Obstacle, Proposed},
};
use crate::{RegionError, RegionOrder, api::OrderResponder, disk::records, wire::entry};

/// A replica that lacks more committed entries than this is not promoted and not relied on.
const LAG_ENTRIES_MAX: u64 = 2_048;

impl RegionStore {
    /// Whether this replica leads and has applied every admin and membership entry of its log. Only
    /// then may it append another: its decision rests on its applied state.
    pub(crate) fn is_settled(&self, replica: &RegionReplica) -> bool {
        let members = &replica.descriptor.members;
        replica.leads()
            && replica.applied.term == replica.term
            && replica.health != Health::Stalled
            && replica.pending_admin.is_none()
            && members.voters_outgoing.is_empty()
            && self.node.view(replica.region().group()).is_some_and(|view| {
                let is_applied = view.membership_index.is_none_or(|at| at <= replica.applied.index);
                view.term == replica.term && is_applied && view.transferee.is_none()
            })
    }

    /// Whether the newest membership in this replica's log takes its vote away.
    pub(super) fn is_leaving(&self, replica: &RegionReplica) -> bool {
        let view = self.node.view(replica.region().group());
        view.is_some_and(|view| !view.membership.voters.contains(&view.id))
    }

    /// Whether a committed entry has removed this replica, which may not have applied it yet.
    pub(super) fn has_left(&self, region: RegionId) -> bool {
        self.node.view(region.group()).is_some_and(|view| {
            !view.membership.contains(view.id)
                && view.membership_index.is_some_and(|at| at <= view.commit)
        })
    }

    /// Whether `other` is reachable and keeps up with the log of this leader.
    pub(crate) fn is_current(&self, leader: &RegionReplica, other: ReplicaId) -> bool {
        let Some(view) = self.node.view(leader.region().group()) else { return false };
        let enough = Index(view.commit.0.saturating_sub(LAG_ENTRIES_MAX)).max(view.compacted.index);
        let keeps_up = view.peers().any(|peer| {
            peer.node == other.member()
                && peer.state == ProgressState::Replicate
                && peer.match_index >= enough
        });
        other == leader.id || (keeps_up && !self.down.contains(&other.store()))
    }

    /// Proposes an admin command. The caller has seen that the replica is settled.
    pub(crate) fn propose_admin(
        &mut self,
        region: RegionId,
        command: &AdminCommand,
        responder: Option<OrderResponder>,
    ) {
        let Some(replica) = self.replicas.get_mut(region) else { return };
        let term = replica.term;
        let sequence = self.inbox.next_sequence();
        replica.pending_admin = (*command != AdminCommand::Checksum).then_some(sequence);
        let payload = entry::seal_admin(self.id, sequence, command);
        self.propose((region, sequence), term, payload, Proposed::Admin(responder));
    }

    pub(super) fn check_order(
        &self,
        replica: &RegionReplica,
        epoch: RegionEpoch,
        order: &RegionOrder,
    ) -> Result<(), Obstacle> {
        let region = &replica.descriptor;
        let invalid = |what| Err(Obstacle::Final(RegionError::Invalid(what)));
        if epoch != region.epoch {
            let error = self.epoch_changed(region);
            return Err(if epoch < region.epoch {
                Obstacle::Final(error)
            } else {
                Obstacle::Passing(error)
            });
        }
        match order {
            RegionOrder::Place(stores) if !(1..=VOTERS_MAX).contains(&stores.len()) => {
                invalid("a region needs 1 to 31 voters")
            }
            RegionOrder::Place(stores) if !stores.iter().all(|store| store.is_valid()) => {
                invalid("a store's id is out of range")
            }
            RegionOrder::Place(_) => Ok(()),
            RegionOrder::TransferLeader(store) => match region.replica_on(*store) {
                Some(to) if !region.members.voters.contains(&to.member()) => {
                    invalid("the replica on that store is not a voter")
                }
                Some(_) if self.leaves_behind(region.id, *store) => {
                    invalid("the disk of that store is full")
                }
                Some(_) if self.upkeep.congestion.is_late(*store) => {
                    invalid("that store answers late")
                }
                Some(to) if self.is_current(replica, to) => Ok(()),
                Some(_) => {
                    Err(Obstacle::Passing(RegionError::Invalid("that replica lags or is down")))
                }
                None => invalid("that store has no replica of the region"),
            },
            RegionOrder::Split(_) | RegionOrder::Absorb(_) | RegionOrder::Checksum => {
                if !self.is_settled(replica) {
                    return Err(Obstacle::Passing(RegionError::Changing));
                }
                let command = self.command_for(replica, order)?;
                match replica.state().apply(Index(0), &command) {
                    Ok(_) => Ok(()),
                    Err(AdminRefusal::Invalid(what)) => invalid(what),
                    Err(AdminRefusal::Busy | AdminRefusal::Outdated) => {
                        Err(Obstacle::Passing(RegionError::Changing))
                    }
                }
            }
        }
    }

    /// The admin command of a split, a merge or a checksum.
    fn command_for(
        &self,
        replica: &RegionReplica,
        order: &RegionOrder,
    ) -> Result<AdminCommand, Obstacle> {
        let epoch = replica.descriptor.epoch;
        if let RegionOrder::Split(children) = order {
            // A child that has been here gets no replica, and its range is cleared.
            let is_unused = |id: RegionId| {
                self.replicas.get(id).is_none()
                    && records::tombstone(&*self.engine.view, id).is_ok_and(|it| it.is_none())
            };
            if !children.iter().all(|(_, id)| is_unused(*id)) {
                return Err(Obstacle::Final(RegionError::Invalid(
                    "a new region needs an unused id",
                )));
            }
            return Ok(AdminCommand::Split { epoch, children: children.clone() });
        }
        let RegionOrder::Absorb(source) = order else { return Ok(AdminCommand::Checksum) };
        let absent = RegionError::Invalid("only regions on the same stores can merge");
        let source = self.replicas.get(*source).ok_or(Obstacle::Passing(absent))?;
        if source.merge != MergeState::Idle || !self.may_merge(replica, source) {
            return Err(Obstacle::Passing(RegionError::Changing));
        }
        Ok(AdminCommand::BeginMerge { epoch, source: RegionDescriptor::clone(&source.descriptor) })
    }

    /// Begins an order that has passed [`Self::check_order`].
    pub(super) fn carry_out(
        &mut self,
        region: RegionId,
        order: RegionOrder,
        responder: OrderResponder,
    ) {
        let Some(replica) = self.replicas.get(region) else { return };
        match order {
            RegionOrder::Place(stores) => self.begin_move(region, stores, Some(responder)),
            RegionOrder::TransferLeader(store) => {
                let descriptor = RegionDescriptor::clone(&replica.descriptor);
                if let Some(to) = descriptor.replica_on(store) {
                    self.step(NodeEvent::TransferLeader { group: region.group(), to: to.member() });
                }
                responder.respond(Ok(vec![descriptor]));
            }
            RegionOrder::Split(_) | RegionOrder::Absorb(_) | RegionOrder::Checksum => {
                match self.command_for(replica, &order) {
                    Ok(command) => self.propose_admin(region, &command, Some(responder)),
                    Err(Obstacle::Final(error) | Obstacle::Passing(error)) => {
                        responder.respond(Err(error));
                    }
                }
            }
        }
    }
}
