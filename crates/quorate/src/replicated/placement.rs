//! The records of further groups: which exist, and on which members.

use std::collections::BTreeSet;

use quorate_raft::NodeId;

use super::records::{Goal, Record, Records};
use crate::Error;

/// The most groups beside the first. Each has a thread.
pub(super) const OPENED_GROUPS_MAX: usize = 1024;
/// The most groups in a cluster's life, since the id of each is remembered.
pub(super) const GROUP_IDS_MAX: usize = 65_536;

/// The members of one group. Each has the role that it has in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Placement {
    /// Their numbers, so that a replacement inherits its predecessor's groups.
    pub(crate) members: BTreeSet<u64>,
    /// The nodes that deleted their replicas. They have forgotten their votes, and cannot return.
    pub(crate) discarded: BTreeSet<NodeId>,
}

impl Records {
    /// Whether the member with the number `id` is to hold `group`.
    pub(crate) fn places(&self, group: u64, id: u64) -> bool {
        self.placements.get(&group).is_none_or(|it| it.members.contains(&id))
    }

    /// Whether `node` is to delete its replica of `group`. That is final.
    pub(crate) fn retires(&self, group: u64, node: NodeId) -> bool {
        self.removed_groups.contains(&group)
            || self.placements.get(&group).is_some_and(|it| it.discarded.contains(&node))
    }

    /// Whether each group with its own members has a majority of voters without the member `id`.
    pub(crate) fn groups_can_spare(&self, id: u64) -> bool {
        self.placements.keys().all(|group| {
            2 * self.voters(*group).filter(|it| it.id != id).count() > self.voters(*group).count()
        })
    }

    fn voters(&self, group: u64) -> impl Iterator<Item = &Record> {
        self.members.iter().filter(move |it| it.goal == Goal::Voter && self.places(group, it.id))
    }

    pub(super) fn add_group(&mut self, group: u64, voters: BTreeSet<NodeId>) -> Result<(), Error> {
        if self.groups.contains_key(&group) {
            Ok(())
        } else if self.removed_groups.contains(&group) {
            Err(Error::GroupRemoved)
        } else if self.groups.len() >= OPENED_GROUPS_MAX {
            Err(Error::Invalid("the cluster has too many groups"))
        } else if self.groups.len() + self.removed_groups.len() >= GROUP_IDS_MAX {
            Err(Error::Invalid("the cluster has had too many groups: restore it from a backup"))
        } else {
            self.groups.insert(group, voters);
            Ok(())
        }
    }

    pub(super) fn create_group(&mut self, group: u64, members: BTreeSet<u64>) -> Result<(), Error> {
        if group == 0 || self.groups.contains_key(&group) {
            let is_same = self.placements.get(&group).is_some_and(|it| it.members == members);
            return is_same
                .then_some(())
                .ok_or(Error::Invalid("the group exists, with other members"));
        }
        let voters =
            self.voters(0).filter(|it| members.contains(&it.id)).map(|it| it.node).collect();
        self.add_group(group, voters)?;
        self.place_group(group, members)
    }

    pub(super) fn place_group(&mut self, group: u64, members: BTreeSet<u64>) -> Result<(), Error> {
        self.check_listed(group)?;
        for id in &members {
            let node = self.live(*id)?.node;
            if self.retires(group, node) {
                return Err(Error::Invalid(
                    "a member has discarded its replica of this group: choose another, or replace it",
                ));
            }
        }
        self.placements.entry(group).or_default().members = members;
        let has_data = self.voters(group).any(Record::may_lead);
        has_data.then_some(()).ok_or(Error::Invalid("a group needs a voter with data"))
    }

    pub(super) fn remove_group(&mut self, group: u64) -> Result<(), Error> {
        if !self.removed_groups.contains(&group) {
            self.check_listed(group)?;
            self.groups.remove(&group);
            self.placements.remove(&group);
            self.removed_groups.insert(group);
        }
        Ok(())
    }

    pub(super) fn discard_replica(&mut self, group: u64, node: NodeId) -> Result<(), Error> {
        self.check_discard(group, node)?;
        self.placements.entry(group).and_modify(|it| it.discarded.extend([node]));
        Ok(())
    }

    /// Checks that `group` exists, and is meant for other members than `node`.
    pub(crate) fn check_discard(&self, group: u64, node: NodeId) -> Result<(), Error> {
        self.check_listed(group)?;
        if self.members.iter().any(|it| it.node == node && self.places(group, it.id)) {
            return Err(Error::Invalid("the member belongs to this group: move the group first"));
        }
        Ok(())
    }

    fn check_listed(&self, group: u64) -> Result<(), Error> {
        if group == 0 {
            Err(Error::Invalid("group 0 is always on all members"))
        } else if self.removed_groups.contains(&group) {
            Err(Error::GroupRemoved)
        } else {
            self.groups.get(&group).map(drop).ok_or(Error::Invalid("the cluster has no such group"))
        }
    }

    /// Takes removed members out of the groups, and checks the share of witnesses in each.
    pub(super) fn settle_placements(&mut self) -> Result<(), Error> {
        let live: Vec<_> = self.members.iter().filter(|record| record.is_live()).collect();
        for Placement { members, discarded } in self.placements.values_mut() {
            members.retain(|id| live.iter().any(|record| record.id == *id));
            discarded.retain(|node| live.iter().any(|record| record.node == *node));
        }
        for &group in self.placements.keys().chain(&[0]) {
            if 2 * self.voters(group).filter(|it| it.may_lead()).count()
                < self.voters(group).count()
            {
                return Err(Error::Invalid(
                    "more than half of a group's voters would be witnesses",
                ));
            }
        }
        Ok(())
    }
}
