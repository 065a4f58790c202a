//! The records of further groups: which exist, and on which members.
//!
//! Each move of a group begins a new epoch. The group's leader ends it with
//! [`GroupChange::Settle`], once the group has committed exactly the members of that epoch. Only
//! that fact lets a member close or delete its replica.

use std::collections::BTreeSet;

use quorate_raft::NodeId;

use super::records::{Goal, Record, Records};
use crate::{
    Error,
    codec::{Decoder, Encoder},
};

/// The most groups beside the first.
pub(super) const OPENED_GROUPS_MAX: usize = 1024;
/// The most groups in a cluster's life, since the id of each is remembered.
pub(super) const GROUP_IDS_MAX: usize = 65_536;

/// Stands among the first voters of a group whose data is lost or in doubt, beside the one node
/// that has or restores a replica. No node has this id, so no release can run such a group.
pub(crate) const NOBODY: NodeId = NodeId(0);

/// The members of one group. Each has the role that it has in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Placement {
    /// Their numbers, so that a replacement inherits its predecessor's groups.
    pub(crate) members: BTreeSet<u64>,
    /// The nodes that deleted their replicas. Each needs a rebuild before the group returns.
    pub(crate) discarded: BTreeSet<NodeId>,
    /// Rises with each move. It is 0 until [`GroupChange::Count`], since release 0.2.0 counts none.
    pub(crate) epoch: u64,
    /// Whether the move of this epoch has ended.
    pub(crate) is_settled: bool,
    /// The earlier members that the group may need until then, removed and replaced ones too.
    pub(crate) leaving: BTreeSet<u64>,
}

/// A change of one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupChange {
    /// Begins the first epoch, in which any member may still be needed.
    Count,
    /// The group has committed exactly the members of this epoch.
    Settle(u64),
    /// A node that has left the group deletes its replica.
    Discard(NodeId),
    /// Reserves a new or lost group for a node that restores it. Only earlier releases propose it.
    Claim(NodeId),
    /// A lost or claimed group goes on with what this node has of it.
    Bootstrap(NodeId),
}

impl GroupChange {
    pub(super) fn encode(self, to: &mut Encoder) -> &mut Encoder {
        let (kind, argument) = match self {
            Self::Count => (0, 0),
            Self::Settle(epoch) => (1, epoch),
            Self::Discard(node) => (2, node.0),
            Self::Claim(node) => (3, node.0),
            Self::Bootstrap(node) => (4, node.0),
        };
        to.u8(kind).u64(argument)
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        Some(match (from.u8()?, from.u64()?) {
            (0, 0) => Self::Count,
            (1, epoch) => Self::Settle(epoch),
            (2, node) => Self::Discard(NodeId(node)),
            (3, node) => Self::Claim(NodeId(node)),
            (4, node) => Self::Bootstrap(NodeId(node)),
            _ => return None,
        })
    }
}

impl Records {
    /// Whether the member with the number `id` is to hold `group`.
    pub(crate) fn places(&self, group: u64, id: u64) -> bool {
        self.placements.get(&group).is_none_or(|it| it.members.contains(&id))
    }

    /// Whether it is a committed fact that `group` does not need the member `id`.
    pub(crate) fn has_left(&self, group: u64, id: u64) -> bool {
        let lacks = |it: &Placement| !it.members.contains(&id) && !it.leaving.contains(&id);
        self.placements.get(&group).is_some_and(|it| it.epoch > 0 && lacks(it))
    }

    /// Whether the move of `group` has not ended, and may need the replica of the member `id`.
    pub(crate) fn is_leaving(&self, group: u64, id: u64) -> bool {
        self.placements.get(&group).is_some_and(|it| it.leaving.contains(&id))
    }

    pub(crate) fn epoch(&self, group: u64) -> u64 {
        self.placements.get(&group).map_or(0, |it| it.epoch)
    }

    /// Whether a counted move of `group` has not ended.
    pub(crate) fn is_moving(&self, group: u64) -> bool {
        self.placements.get(&group).is_some_and(|it| it.epoch > 0 && !it.is_settled)
    }

    /// Whether the group is known to have filled the replica of `node`, whose number is `id`.
    /// During a move, that replica may be left from an earlier epoch.
    pub(crate) fn has_filled(&self, group: u64, id: u64, node: NodeId) -> bool {
        self.places(group, id)
            && !self.is_moving(group)
            && !self.lineage(group).rebuilding.contains(&node)
    }

    /// Whether the member `id` is known not to have been in `group` when its last move ended.
    pub(crate) fn was_outside(&self, group: u64, id: u64) -> bool {
        // A move lists all earlier members as leaving, and a removal only the removed one.
        let stays = |id: &u64| self.members.iter().all(|it| it.id != *id || it.is_live());
        let is_new = |it: &Placement| {
            it.epoch > 1 && !it.leaving.contains(&id) && it.leaving.iter().any(stays)
        };
        self.has_left(group, id) || self.placements.get(&group).is_some_and(is_new)
    }

    /// Whether `group` waits to be restored or given up.
    pub(crate) fn is_lost(&self, group: u64) -> bool {
        self.groups.get(&group).is_some_and(|voters| voters.contains(&NOBODY))
    }

    /// Whether `node` is to delete its replica of `group`.
    pub(crate) fn retires(&self, group: u64, node: NodeId) -> bool {
        self.removed_groups.contains(&group)
            || self.placements.get(&group).is_some_and(|it| it.discarded.contains(&node))
    }

    /// Whether `group` has a majority of voters without the member `id`.
    pub(crate) fn can_spare(&self, group: u64, id: u64) -> bool {
        2 * self.voters(group).filter(|it| it.id != id).count() > self.voters(group).count()
    }

    pub(crate) fn voters(&self, group: u64) -> impl Iterator<Item = &Record> {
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
            return is_same.then_some(()).ok_or(Error::Invalid(
                "the group exists, with other members: move it, or take another id",
            ));
        }
        let voters =
            self.voters(0).filter(|it| members.contains(&it.id)).map(|it| it.node).collect();
        self.add_group(group, voters)?;
        self.place_group(group, members)
    }

    /// No move leads to a group's first members, so their epoch is settled. The group counts as
    /// filling until its leader has confirmed them.
    pub(super) fn create_counted(
        &mut self,
        group: u64,
        members: BTreeSet<u64>,
    ) -> Result<(), Error> {
        let is_new = !self.groups.contains_key(&group);
        self.create_group(group, members)?;
        self.prune_placement(group)?;
        if let Some(placement) = self.placements.get_mut(&group).filter(|_| is_new) {
            placement.epoch = 1;
            placement.is_settled = true;
            self.lineages.entry(group).or_default().is_filling = true;
        }
        Ok(())
    }

    pub(super) fn place_group(&mut self, group: u64, members: BTreeSet<u64>) -> Result<(), Error> {
        self.check_listed(group)?;
        if self.is_lost(group) && self.lineage(group).timeline > 0 {
            return Err(Error::GroupLost);
        }
        for id in &members {
            let node = self.live(*id)?.node;
            if self.retires(group, node) {
                return Err(Error::Invalid(
                    "a member has just discarded its replica of this group: try again",
                ));
            }
        }
        let placement = self.placements.entry(group).or_default();
        if placement.epoch > 0 && placement.members != members {
            placement.leaving.extend(&placement.members);
            (placement.epoch, placement.is_settled) = (placement.epoch + 1, false);
        }
        placement.members = members;
        let has_data = self.voters(group).any(Record::may_lead);
        has_data.then_some(()).ok_or(Error::Invalid("a group needs a voter with data"))?;
        self.polls.unmoved.remove(&group);
        Ok(())
    }

    /// Begins a move of the groups that are on the member `id`, whose node is being removed.
    pub(super) fn vacate(&mut self, id: u64) {
        let placements = self.placements.values_mut();
        for placement in placements.filter(|it| it.epoch > 0 && it.members.contains(&id)) {
            placement.leaving.insert(id);
            (placement.epoch, placement.is_settled) = (placement.epoch + 1, false);
        }
    }

    pub(super) fn remove_group(&mut self, group: u64) -> Result<(), Error> {
        if !self.removed_groups.contains(&group) {
            self.check_listed(group)?;
            self.groups.remove(&group);
            self.placements.remove(&group);
            self.lineages.remove(&group);
            self.end_hold(group);
            self.polls.unmoved.remove(&group);
            self.origins.remove(&group);
            self.bases.remove(&group);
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

    pub(super) fn change_group(&mut self, group: u64, change: GroupChange) -> Result<(), Error> {
        if matches!(change, GroupChange::Claim(_)) && group != 0 {
            self.add_group(group, [NOBODY].into())?;
        }
        self.check_listed(group)?;
        let live = self.members.iter().filter(|record| record.is_live());
        match (change, self.placements.get_mut(&group)) {
            (GroupChange::Count, Some(placement)) if placement.epoch == 0 => {
                let others = live.map(|it| it.id).filter(|id| !placement.members.contains(id));
                (placement.leaving, placement.epoch) = (others.collect(), 1);
            }
            (GroupChange::Settle(epoch @ 1..), Some(placement)) if epoch == placement.epoch => {
                placement.is_settled = true;
                placement.leaving.clear();
            }
            // It is repeated, or a later move has overtaken it.
            (GroupChange::Count | GroupChange::Settle(_), _) => {}
            (GroupChange::Discard(node), _) => {
                if !live.filter(|it| it.node == node).any(|it| self.has_left(group, it.id)) {
                    return Err(Error::Invalid(
                        "the group may still need this member: move it away, and wait for that",
                    ));
                }
                self.discard_replica(group, node)?;
            }
            (GroupChange::Claim(node), _) => {
                self.rebootstrap(group, node, [NOBODY, node].into())?;
            }
            (GroupChange::Bootstrap(node), _)
                if self.groups.get(&group) == Some(&[node].into()) => {}
            (GroupChange::Bootstrap(node), _) => self.rebootstrap(group, node, [node].into())?,
        }
        Ok(())
    }

    /// Puts a lost group on `node` alone.
    fn rebootstrap(
        &mut self,
        group: u64,
        node: NodeId,
        voters: BTreeSet<NodeId>,
    ) -> Result<(), Error> {
        if !self.is_lost(group) {
            return Err(Error::Invalid(
                "the group exists: take a new id, or call `Member::recover`",
            ));
        }
        if self.lineage(group).timeline > 0 {
            return Err(Error::Invalid("a recovery of the group has begun: repeat that call"));
        }
        let mut others = self.members.iter().filter(|it| it.is_live() && it.node != node);
        if others.any(|other| self.groups.get(&group).is_some_and(|it| it.contains(&other.node))) {
            return Err(Error::Invalid(
                "another member has a replica of this lost group: make the call there",
            ));
        }
        self.put_alone(group, node, voters)
    }

    /// Begins an epoch in which `group` is on `node` alone, with these first voters.
    pub(super) fn put_alone(
        &mut self,
        group: u64,
        node: NodeId,
        voters: BTreeSet<NodeId>,
    ) -> Result<(), Error> {
        let record = self.members.iter().find(|it| it.node == node && it.may_lead());
        let id = record.ok_or(Error::Invalid("make the call at a voter with data"))?.id;
        self.groups.insert(group, voters);
        let placement = self.placements.entry(group).or_default();
        (placement.members, placement.leaving) = ([id].into(), BTreeSet::new());
        (placement.epoch, placement.is_settled) = (placement.epoch + 1, true);
        Ok(())
    }

    /// Makes a `change` of `group` whole or not at all, without a copy of the other groups.
    pub(super) fn change_one_group(
        &mut self,
        group: u64,
        change: impl FnOnce(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let before = (self.groups.get(&group).cloned(), self.placements.get(&group).cloned());
        let outcome = change(self).and_then(|()| self.prune_placement(group));
        if outcome.is_err() {
            self.groups.remove(&group);
            self.groups.extend(before.0.map(|voters| (group, voters)));
            self.placements.remove(&group);
            self.placements.extend(before.1.map(|placement| (group, placement)));
        }
        outcome
    }

    pub(crate) fn check_listed(&self, group: u64) -> Result<(), Error> {
        if group == 0 {
            Err(Error::Invalid("group 0 is always on all members"))
        } else if self.removed_groups.contains(&group) {
            Err(Error::GroupRemoved)
        } else {
            self.groups.get(&group).map(drop).ok_or(Error::Invalid("the cluster has no such group"))
        }
    }

    /// Takes removed members out of the groups, and checks the share of witnesses in each.
    pub(super) fn prune_placements(&mut self) -> Result<(), Error> {
        let groups: BTreeSet<_> =
            self.placements.keys().chain(self.lineages.keys()).copied().chain([0]).collect();
        groups.into_iter().try_for_each(|group| self.prune_placement(group))
    }

    fn prune_placement(&mut self, group: u64) -> Result<(), Error> {
        let live = || self.members.iter().filter(|record| record.is_live());
        if let Some(placement) = self.placements.get_mut(&group) {
            placement.members.retain(|id| live().any(|record| record.id == *id));
            placement.discarded.retain(|node| live().any(|record| record.node == *node));
        }
        if self.lacks_source(group, self.lineage(group)) {
            return Err(Error::Invalid(
                "a group's last voter would be one that is being rebuilt: wait for `Member::group_moved`",
            ));
        }
        if 2 * self.voters(group).filter(|it| it.may_lead()).count() < self.voters(group).count() {
            return Err(Error::Invalid("more than half of a group's voters would be witnesses"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{GroupChange::*, *};
    use crate::replicated::{Change, library_state, sessions::Sessions};

    fn three_members() -> Records {
        let voter = |id| {
            let address = format!("host-{id}:1");
            Record { node: NodeId(id), id, address, goal: Goal::Voter, follows_config: false }
        };
        Records { members: (1..=3).map(voter).collect(), ..Records::default() }
    }

    fn apply(records: &mut Records, change: Change) -> bool {
        records.apply(Records::default(), change).is_ok()
    }

    /// Group 7, which has moved from 1 to 2 and is moving back, after 3 has discarded its replica.
    fn moving() -> Records {
        let mut records = three_members();
        for change in [
            Change::CreateGroup(7, [1].into()),
            Change::PlaceGroup(7, [2].into()),
            Change::Group(7, Count),
            Change::Group(7, Settle(1)),
            Change::Group(7, Discard(NodeId(3))),
            Change::PlaceGroup(7, [1].into()),
        ] {
            assert!(apply(&mut records, change));
        }
        records
    }

    #[test]
    fn replica_is_discarded_only_after_the_move_of_its_epoch() {
        let mut records = moving();
        let discard = || Change::Group(7, Discard(NodeId(2)));
        for stale in [Count, Settle(0), Settle(1), Settle(3)] {
            assert!(apply(&mut records, Change::Group(7, stale)));
            assert!(!apply(&mut records, discard()), "{stale:?}");
        }
        assert_eq!(records, moving());
        assert!(apply(&mut records, Change::Group(7, Settle(2))));
        assert!(apply(&mut records, discard()));
        assert!(records.retires(7, NodeId(2)) && !records.retires(7, NodeId(1)));
    }

    #[test]
    fn replica_is_trusted_only_after_the_move_to_it() {
        let mut records = three_members();
        // After each change: the members that are filled, and those that were outside.
        let steps: [(_, &[u64], &[u64]); 7] = [
            (Change::CreateGroup(7, [1].into()), &[1], &[]),
            (Change::PlaceGroup(7, [1, 2].into()), &[1, 2], &[]),
            (Change::Group(7, Count), &[], &[]),
            (Change::Group(7, Settle(1)), &[1, 2], &[3]),
            (Change::PlaceGroup(7, [1, 3].into()), &[], &[3]),
            (Change::Group(7, Settle(2)), &[1, 3], &[2]),
            (Change::Remove(NodeId(3)), &[], &[2]),
        ];
        for (change, filled, outside) in steps {
            assert!(apply(&mut records, change.clone()));
            for id in 1..=3 {
                let found = (records.has_filled(7, id, NodeId(id)), records.was_outside(7, id));
                assert_eq!(found, (filled.contains(&id), outside.contains(&id)), "{change:?} {id}");
            }
        }
    }

    #[test]
    fn removal_leaves_the_first_members_inside_until_they_have_left() {
        let place = |members: &[u64]| Change::PlaceGroup(7, members.iter().copied().collect());
        let settle = |epoch| Change::Group(7, Settle(epoch));
        // The initial members, what follows the creation, and whether 1 was outside once 3 is
        // removed.
        for (initial_members, changes, is_outside) in [
            ([1, 3], vec![], false),
            ([2, 3], vec![place(&[1])], true),
            ([1, 3], vec![place(&[2, 3]), settle(2), place(&[1])], true),
        ] {
            let mut records = three_members();
            let begin = [Change::CreateCounted(7, initial_members.into())];
            for change in begin.into_iter().chain(changes).chain([Change::Remove(NodeId(3))]) {
                assert!(apply(&mut records, change));
            }
            assert_eq!(records.was_outside(7, 1), is_outside, "{:?}", records.placements);
        }
    }

    #[test]
    fn removals_do_not_hide_that_an_initial_member_has_left_and_returned() {
        let mut records = three_members();
        records.members.push(Record { node: NodeId(4), id: 4, ..records.members[0].clone() });
        for change in [
            Change::CreateGroup(7, [1, 3, 4].into()),
            Change::Group(7, Count),
            Change::PlaceGroup(7, [2, 3, 4].into()),
            Change::Group(7, Settle(2)),
            Change::PlaceGroup(7, [1].into()),
            Change::Remove(NodeId(3)),
            Change::Remove(NodeId(4)),
        ] {
            assert!(apply(&mut records, change));
        }
        assert!(records.was_outside(7, 1));
    }

    #[test]
    fn only_the_node_that_claimed_a_group_bootstraps_it() {
        let mut records = moving();
        let mut change = |group, change| apply(&mut records, Change::Group(group, change));
        assert!(!change(7, Claim(NodeId(2))) && !change(0, Claim(NodeId(2))));
        assert!(!change(8, Bootstrap(NodeId(2))) && !change(8, Claim(NodeId(9))));
        assert!(change(8, Claim(NodeId(2))) && change(8, Claim(NodeId(2))));
        assert!(!change(8, Claim(NodeId(1))) && !change(8, Bootstrap(NodeId(1))));
        assert!(change(8, Bootstrap(NodeId(2))) && change(8, Bootstrap(NodeId(2))));
        assert!(!records.is_lost(8) && records.places(8, 2) && records.has_left(8, 1));
    }

    #[test]
    fn removal_or_replacement_of_a_member_is_a_move() {
        let replace = Change::Replace { old: NodeId(2), new: NodeId(9), address: "new:1".into() };
        for change in [Change::Remove(NodeId(2)), replace] {
            let mut records = moving();
            assert!(apply(&mut records, Change::PlaceGroup(7, [1, 2].into())));
            assert!(apply(&mut records, Change::Group(7, Settle(3))));
            assert!(apply(&mut records, change));
            for (epoch, is_needed) in [(3, true), (4, false)] {
                assert!(apply(&mut records, Change::Group(7, Settle(epoch))));
                assert_eq!(records.is_leaving(7, 2), is_needed);
            }
        }
    }

    #[test]
    fn removed_node_does_not_hold_a_lost_group() {
        let mut records = three_members();
        records.groups.insert(7, [NOBODY, NodeId(1)].into());
        assert!(!apply(&mut records, Change::Group(7, Claim(NodeId(2)))));
        assert!(apply(&mut records, Change::Remove(NodeId(1))));
        assert!(apply(&mut records, Change::Group(7, Claim(NodeId(2)))));
    }

    /// Release 0.2.0 reads up to version 2.
    #[test]
    fn snapshot_has_version_3_only_with_an_epoch() {
        let mut uncounted = three_members();
        assert!(apply(&mut uncounted, Change::CreateGroup(7, [1].into())));
        assert_eq!(library_state::encode(&uncounted, &Sessions::default()).first(), Some(&2));
        let fixture = include_bytes!("../../testdata/library-state-3");
        assert_eq!(library_state::records(fixture).unwrap(), moving());
        let encoded = library_state::encode(&moving(), &Sessions::default());
        assert_eq!(library_state::records(&encoded).unwrap(), moving());
    }
}
