//! What a member knows of the further groups.

use std::collections::BTreeSet;

use quorate_raft::GroupId;

use super::Member;
use crate::{
    FatalError, StateMachine,
    process::ReplicaPhase,
    replicated::{Record, Records},
};

/// A further group, as one member knows it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The group's id.
    pub id: u64,
    /// The numbers of the members that are to hold it.
    pub members: BTreeSet<u64>,
    /// Those of them that run no copy: they are down or out of reach, or their replica has failed
    /// or is still to be filled. A member counts as down after six seconds without a report.
    pub missing: BTreeSet<u64>,
    /// It rises with each move. It is 0 while the group's moves are not counted: a member with a
    /// [factory](crate::Config::groups) starts that once all members are upgraded.
    pub epoch: u64,
    /// Whether the group has yet to confirm these members, or a rebuilt replica.
    pub is_moving: bool,
    /// The leader's number, if this member's replica is open or has failed, and knows one.
    pub leader: Option<u64>,
    /// The state of this member's replica.
    pub replica: ReplicaState,
    /// Why that replica has [failed](ReplicaState::Failed).
    pub failure: Option<FatalError>,
}

/// The state of a member's replica of a further group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaState {
    /// The member has none.
    Absent,
    /// It has its files and no state machine: it is not open yet, or the group has moved away.
    Closed,
    /// It applies commands and serves calls.
    Open,
    /// Its state machine has failed, or it could not be created or opened.
    Failed,
    /// The cluster has [no current copy](crate::Error::GroupLost) of the group.
    Lost,
}

impl<M: StateMachine> Member<M> {
    /// The further group `id` as this member knows it now; `None` if it knows no such group.
    pub fn group_status(&self, id: u64) -> Option<GroupStatus> {
        self.status_of(&self.process().records_or_seed(), &self.process().known(), id)
    }

    /// The [status](Self::group_status) of every further group, by id.
    pub fn group_statuses(&self) -> Vec<GroupStatus> {
        let records = self.process().records_or_seed();
        let known = self.process().known();
        records.groups.keys().filter_map(|id| self.status_of(&records, &known, *id)).collect()
    }

    fn status_of(&self, records: &Records, known: &[Record], id: u64) -> Option<GroupStatus> {
        records.groups.get(&id)?;
        let process = self.process();
        let placement = records.placements.get(&id);
        let group = process.living(id);
        let (replica, failure) = match group.as_ref().map(|group| group.phase()) {
            _ if records.is_lost(id) => (ReplicaState::Lost, None),
            Some(ReplicaPhase::Open) => (ReplicaState::Open, None),
            Some(ReplicaPhase::Failed { error, .. }) => (ReplicaState::Failed, Some(error)),
            Some(_) => (ReplicaState::Closed, None),
            None => match process.creation_failure(id) {
                Some(error) => (ReplicaState::Failed, Some(error)),
                None => (ReplicaState::Absent, None),
            },
        };
        let group = group.filter(|_| matches!(replica, ReplicaState::Open | ReplicaState::Failed));
        let leader = group.and_then(|group| process.leader_of(&group));
        let placed = records.members.iter().filter(|it| it.is_live() && records.places(id, it.id));
        let holders = process.holders(GroupId(id));
        Some(GroupStatus {
            id,
            missing: placed
                .clone()
                .filter(|it| !holders.contains(&it.node))
                .map(|it| it.id)
                .collect(),
            members: placed.map(|it| it.id).collect(),
            epoch: placement.map_or(0, |it| it.epoch),
            is_moving: records.lineage(id).is_filling
                || placement.is_some_and(|it| match it.epoch {
                    0 => {
                        process.config.groups.factory.is_some() || !process.is_settled(GroupId(id))
                    }
                    _ => !it.is_settled,
                }),
            leader: known.iter().find(|it| Some(it.node) == leader).map(|it| it.id),
            replica,
            failure,
        })
    }
}
