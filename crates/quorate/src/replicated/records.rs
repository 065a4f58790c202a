//! The intended members and the list of groups, replicated in the first group.
//!
//! A program names a member by a number that survives its replacement. Raft names it by a node id
//! that is never reused: an initial member's is its number, and every later one is drawn. Each
//! group's leader moves its Raft membership towards the records' goals. A node's removal is final,
//! so a leader may act on it with stale records; before it takes any other vote away, it reads
//! anew.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{NodeId, VOTERS_MAX};

use super::{
    lineage::{Lineage, ReplicaChange},
    placement::{GroupChange, Placement},
    polls::{PollChange, Polls},
    restores::{Hold, Origin, RestoreChange},
};
use crate::{
    Error,
    codec::{Decoder, Encoder},
    command,
};

/// The number of removed members that are remembered, so that they learn of it if they return.
const REMOVED_RECORDS_MAX: usize = 256;

/// A node's intended role in each of its groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    Learner = 0,
    Voter = 1,
    Removed = 2,
}

/// One node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) node: NodeId,
    /// The program's number for it.
    pub(crate) id: u64,
    pub(crate) address: String,
    pub(crate) goal: Goal,
    /// An initial member that was never moved: the configuration's address overrides this one.
    pub(crate) follows_config: bool,
}

/// All records; empty until the first change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Records {
    /// A restored or forced cluster has another id, so the records that it inherits are void.
    pub(crate) cluster_id: u64,
    /// Removed ones are in the order of their removal.
    pub(crate) members: Vec<Record>,
    /// The first voters of each further group.
    pub(crate) groups: BTreeMap<u64, BTreeSet<NodeId>>,
    /// The groups that have members of their own. The others are on all members.
    pub(crate) placements: BTreeMap<u64, Placement>,
    /// The ids of removed groups, which are never used again.
    pub(crate) removed_groups: BTreeSet<u64>,
    /// The groups whose replicas have a record.
    pub(crate) lineages: BTreeMap<u64, Lineage>,
    /// The groups that are being recovered, also those that are still to be created.
    pub(crate) holds: BTreeMap<u64, Hold>,
    /// The groups whose timeline was restored from a backup.
    pub(crate) origins: BTreeMap<u64, Origin>,
    /// The members' answers to holds.
    pub(crate) polls: Polls,
    /// The index after which a group's first timeline began, if that is not 0.
    pub(crate) bases: BTreeMap<u64, u64>,
}

/// A change of the records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Add(Record),
    Promote(u64),
    /// It names the node, so a late one cannot hit a later member with the same number.
    Remove(NodeId),
    /// Puts the node `new` in the place of `old`, with its number and goal.
    Replace {
        old: NodeId,
        new: NodeId,
        address: String,
    },
    Move(u64, String),
    /// Adds a group on all members, with these first voters.
    AddGroup(u64, BTreeSet<NodeId>),
    Demote(u64),
    /// Adds a group on the members with these numbers.
    CreateGroup(u64, BTreeSet<u64>),
    /// Moves a group to the members with these numbers.
    PlaceGroup(u64, BTreeSet<u64>),
    RemoveGroup(u64),
    /// A node deletes its replica. Only release 0.2.0 proposes it: it rests on no committed fact.
    DiscardReplica(u64, NodeId),
    /// A change of one group that needs command version 4.
    Group(u64, GroupChange),
    /// A change of one group's replicas, which needs command version 5.
    Replicas(u64, ReplicaChange),
    /// A step of one group's recovery, which needs command version 6.
    Restore(u64, RestoreChange),
    /// As `CreateGroup`, with these members as the first epoch. It needs command version 6.
    CreateCounted(u64, BTreeSet<u64>),
    /// A step of a recovery or removal that the members answer. It needs command version 7.
    Poll(u64, PollChange),
    /// A change of one group. If it founds the group, or gives up a lost one, the log begins after
    /// this index. It needs command version 8.
    After(u64, Box<Self>),
}

/// Derives a later member's node id from a random number. No store has such an id.
pub(crate) fn later_node(number: u64, is_witness: bool) -> NodeId {
    if is_witness {
        NodeId::witness((number >> 32) as u32)
    } else {
        NodeId(0x51 << 56 | number >> 8)
    }
}

impl Record {
    /// Whether it is to vote and hold the data.
    pub(crate) fn may_lead(&self) -> bool {
        self.goal == Goal::Voter && !self.node.is_witness()
    }

    pub(crate) fn is_live(&self) -> bool {
        self.goal != Goal::Removed
    }

    pub(crate) fn encode<'e>(&self, to: &'e mut Encoder) -> &'e mut Encoder {
        to.u64(self.node.0).u64(self.id).bytes(&self.address);
        to.u8(self.goal as u8).flag(self.follows_config)
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        let node = from.node()?;
        let id = from.u64()?;
        let address = from.text()?;
        let goal = *[Goal::Learner, Goal::Voter, Goal::Removed].get(usize::from(from.u8()?))?;
        Some(Self { node, id, address, goal, follows_config: from.flag()? })
    }
}

impl Records {
    /// Whether they describe the cluster with this id.
    pub(crate) fn are_of(&self, cluster_id: u64) -> bool {
        self.cluster_id == cluster_id && !self.members.is_empty()
    }

    /// Makes a change, after starting from `seed` if these records are not its cluster's. A
    /// repeated change succeeds, so it can be retried.
    pub(crate) fn apply(&mut self, seed: Self, change: Change) -> Result<(), Error> {
        if !self.are_of(seed.cluster_id) {
            *self = seed;
        }
        if let Some(group) = change.group() {
            let runs = |it: &Self| it.groups.contains_key(&group) && !it.is_lost(group);
            let base = if let Change::After(base, _) = change { Some(base) } else { None };
            let base = base.filter(|_| !runs(self));
            self.change_one_group(group, |records| records.change(change))?;
            if let Some(base) = base.filter(|_| runs(self)) {
                self.bases.insert(group, base);
            }
            return Ok(());
        }
        let mut changed = self.clone();
        changed.change(change)?;
        changed.prune_placements()?;
        *self = changed;
        Ok(())
    }

    /// The index after which a new replica of `group` begins. A later timeline begins with a
    /// snapshot instead.
    pub(crate) fn base(&self, group: u64) -> u64 {
        self.bases.get(&group).copied().filter(|_| self.lineage(group).timeline == 0).unwrap_or(0)
    }

    /// Whether every removed node is still listed.
    pub(crate) fn lists_all_nodes(&self) -> bool {
        self.members.iter().filter(|record| !record.is_live()).count() < REMOVED_RECORDS_MAX
    }

    fn change(&mut self, change: Change) -> Result<(), Error> {
        match change {
            Change::Add(record) => self.add(record),
            Change::Promote(id) => self.live(id).map(|record| record.goal = Goal::Voter),
            Change::Remove(node)
                if self.members.iter().any(|it| it.node == node && !it.is_live()) =>
            {
                Ok(())
            }
            Change::Remove(node) => self.remove(node).map(drop),
            Change::Replace { new, .. } if self.members.iter().any(|it| it.node == new) => Ok(()),
            Change::Replace { old, new, address } => {
                self.check_free(&address, old)?;
                let old = self.remove(old)?;
                self.members.push(Record { node: new, address, follows_config: false, ..old });
                Ok(())
            }
            Change::Move(id, address) => {
                let node = self.live(id)?.node;
                self.check_free(&address, node)?;
                let record = self.live(id)?;
                (record.address, record.follows_config) = (address, false);
                Ok(())
            }
            Change::AddGroup(group, voters) => self.add_group(group, voters),
            Change::Demote(id) => {
                let node = self.live(id)?.node;
                if node.is_witness() {
                    return Err(Error::Invalid("a witness cannot be a learner: remove it"));
                }
                self.check_spare(node, "the last voter cannot be demoted")?;
                self.live(id).map(|record| record.goal = Goal::Learner)
            }
            Change::CreateGroup(group, members) => self.create_group(group, members),
            Change::PlaceGroup(group, members) => self.place_group(group, members),
            Change::RemoveGroup(group) => self.remove_group(group),
            Change::DiscardReplica(group, node) => self.discard_replica(group, node),
            Change::Group(group, change) => self.change_group(group, change),
            Change::Replicas(group, change) => self.change_replicas(group, change),
            Change::Restore(group, change) => self.change_restore(group, change),
            Change::CreateCounted(group, members) => self.create_counted(group, members),
            Change::Poll(group, change) => self.change_poll(group, change),
            Change::After(_, change) => self.change(*change),
        }
    }

    pub(super) fn live(&mut self, id: u64) -> Result<&mut Record, Error> {
        let found = self.members.iter_mut().find(|record| record.id == id && record.is_live());
        found.ok_or(Error::NotAMember(id))
    }

    fn add(&mut self, new: Record) -> Result<(), Error> {
        if let Ok(known) = self.live(new.id) {
            let is_same = known.address == new.address
                && known.goal == new.goal
                && known.node.is_witness() == new.node.is_witness();
            return if is_same { Ok(()) } else { Err(Error::AlreadyAMember(new.id)) };
        }
        self.check_free(&new.address, new.node)?;
        if self.members.iter().filter(|record| record.is_live()).count() >= VOTERS_MAX {
            return Err(Error::Invalid("the cluster has too many members"));
        }
        self.members.push(new);
        Ok(())
    }

    /// Returns the record as it was.
    fn remove(&mut self, node: NodeId) -> Result<Record, Error> {
        let place = self.members.iter().position(|it| it.node == node && it.is_live());
        let place = place.ok_or(Error::Invalid("the member was removed or replaced meanwhile"))?;
        self.check_spare(node, "the last voter cannot be removed or replaced")?;
        let old = self.members.remove(place);
        self.vacate(old.id);
        self.members.push(Record { goal: Goal::Removed, ..old.clone() });
        if self.members.iter().filter(|record| !record.is_live()).count() > REMOVED_RECORDS_MAX
            && let Some(oldest) = self.members.iter().position(|record| !record.is_live())
        {
            self.members.remove(oldest);
        }
        Ok(old)
    }

    /// Checks that the cluster and each group have a voter with data besides `node`.
    fn check_spare(&self, node: NodeId, if_last: &'static str) -> Result<(), Error> {
        let others = || self.members.iter().filter(|it| it.node != node && it.may_lead());
        if others().next().is_none() {
            return Err(Error::Invalid(if_last));
        }
        if !self.placements.values().all(|group| others().any(|it| group.members.contains(&it.id)))
        {
            return Err(Error::Invalid(
                "the member is the last voter of a group: move, recover or remove that group \
                 first. `Member::set_group_members` works even if the member is lost",
            ));
        }
        Ok(())
    }

    fn check_free(&self, address: &str, of: NodeId) -> Result<(), Error> {
        if self.members.iter().any(|it| it.is_live() && it.node != of && it.address == address) {
            return Err(Error::Invalid("another member has this address"));
        }
        Ok(())
    }

    pub(crate) fn encode<'e>(&self, to: &'e mut Encoder) -> &'e mut Encoder {
        to.u64(self.cluster_id).list(&self.members, |to, record| record.encode(to));
        to.list(&self.groups, |to, (group, voters)| to.u64(*group).nodes(voters))
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        let cluster_id = from.u64()?;
        let members = from.list(Record::decode)?;
        let groups = from.list(|from| Some((from.u64()?, from.list(Decoder::node)?)))?;
        Some(Self { cluster_id, members, groups, ..Self::default() })
    }
}

impl Change {
    /// The oldest command version that has this change.
    pub(crate) fn version(&self) -> u8 {
        match self {
            Self::Add(record) if record.node.is_witness() => command::PLACING_VERSION,
            Self::Add(_)
            | Self::Promote(_)
            | Self::Remove(_)
            | Self::Replace { .. }
            | Self::Move(..)
            | Self::AddGroup(..) => command::VERSION,
            Self::Demote(_)
            | Self::CreateGroup(..)
            | Self::PlaceGroup(..)
            | Self::RemoveGroup(_)
            | Self::DiscardReplica(..) => command::PLACING_VERSION,
            Self::Group(..) => command::EPOCHS_VERSION,
            Self::Replicas(..) => command::LINEAGE_VERSION,
            Self::Restore(..) | Self::CreateCounted(..) => command::RESTORES_VERSION,
            Self::Poll(..) => command::DEPLOYS_VERSION,
            Self::After(..) => command::NAMES_VERSION,
        }
    }

    /// The group, if the change concerns one alone.
    fn group(&self) -> Option<u64> {
        match self {
            Self::Add(_)
            | Self::Promote(_)
            | Self::Remove(_)
            | Self::Replace { .. }
            | Self::Move(..)
            | Self::Demote(_) => None,
            Self::AddGroup(group, _)
            | Self::CreateGroup(group, _)
            | Self::PlaceGroup(group, _)
            | Self::RemoveGroup(group)
            | Self::DiscardReplica(group, _)
            | Self::Group(group, _)
            | Self::Restore(group, _)
            | Self::CreateCounted(group, _)
            | Self::Poll(group, _)
            | Self::Replicas(group, _) => Some(*group),
            Self::After(_, change) => change.group(),
        }
    }

    pub(crate) fn encode<'e>(&self, to: &'e mut Encoder) -> &'e mut Encoder {
        match self {
            Self::Add(record) => record.encode(to.u8(0)),
            Self::Promote(id) => to.u8(1).u64(*id),
            Self::Remove(node) => to.u8(2).u64(node.0),
            Self::Replace { old, new, address } => to.u8(3).u64(old.0).u64(new.0).bytes(address),
            Self::Move(id, address) => to.u8(4).u64(*id).bytes(address),
            Self::AddGroup(group, voters) => to.u8(5).u64(*group).nodes(voters),
            Self::Demote(id) => to.u8(6).u64(*id),
            Self::CreateGroup(group, members) => to.u8(7).u64(*group).numbers(members),
            Self::PlaceGroup(group, members) => to.u8(8).u64(*group).numbers(members),
            Self::RemoveGroup(group) => to.u8(9).u64(*group),
            Self::DiscardReplica(group, node) => to.u8(10).u64(*group).u64(node.0),
            Self::Group(group, change) => change.encode(to.u8(11).u64(*group)),
            Self::Replicas(group, change) => change.encode(to.u8(12).u64(*group)),
            Self::Restore(group, change) => change.encode(to.u8(13).u64(*group)),
            Self::CreateCounted(group, members) => to.u8(14).u64(*group).numbers(members),
            Self::Poll(group, change) => change.encode(to.u8(15).u64(*group)),
            Self::After(base, change) => change.encode(to.u8(16).u64(*base)),
        }
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        match from.u8()? {
            16 => Some(Self::After(from.u64()?, Self::decode_plain(from.u8()?, from)?.into())),
            kind => Self::decode_plain(kind, from),
        }
    }

    fn decode_plain(kind: u8, from: &mut Decoder<'_>) -> Option<Self> {
        Some(match kind {
            0 => Self::Add(Record::decode(from)?),
            1 => Self::Promote(from.u64()?),
            2 => Self::Remove(from.node()?),
            3 => Self::Replace { old: from.node()?, new: from.node()?, address: from.text()? },
            4 => Self::Move(from.u64()?, from.text()?),
            5 => Self::AddGroup(from.u64()?, from.list(Decoder::node)?),
            6 => Self::Demote(from.u64()?),
            7 => Self::CreateGroup(from.u64()?, from.list(Decoder::u64)?),
            8 => Self::PlaceGroup(from.u64()?, from.list(Decoder::u64)?),
            9 => Self::RemoveGroup(from.u64()?),
            10 => Self::DiscardReplica(from.u64()?, from.node()?),
            11 => Self::Group(from.u64()?, GroupChange::decode(from)?),
            12 => Self::Replicas(from.u64()?, ReplicaChange::decode(from)?),
            13 => Self::Restore(from.u64()?, RestoreChange::decode(from)?),
            14 => Self::CreateCounted(from.u64()?, from.list(Decoder::u64)?),
            15 => Self::Poll(from.u64()?, PollChange::decode(from)?),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::placement::{GROUP_IDS_MAX, OPENED_GROUPS_MAX};

    fn voter(id: u64) -> Record {
        let address = format!("host-{id}:1");
        Record { node: NodeId(id), id, address, goal: Goal::Voter, follows_config: false }
    }

    #[test]
    fn ids_of_removed_groups_are_bounded_and_never_reused() {
        let removed_groups = (2..=GROUP_IDS_MAX as u64).collect();
        let mut records = Records { members: vec![voter(1)], removed_groups, ..Records::default() };
        let mut apply = |change| records.apply(Records::default(), change);
        apply(Change::CreateGroup(1, [1].into())).unwrap();
        apply(Change::RemoveGroup(1)).unwrap();
        assert_eq!(apply(Change::CreateGroup(1, [1].into())), Err(Error::GroupRemoved));
        assert!(matches!(apply(Change::CreateGroup(1 << 40, [1].into())), Err(Error::Invalid(_))));
    }

    #[test]
    fn only_the_change_that_begins_a_group_sets_its_base() {
        let groups = [(8, [crate::replicated::NOBODY].into())].into();
        let mut records = Records { members: vec![voter(1)], groups, ..Records::default() };
        let add = |group| Change::AddGroup(group, [NodeId(1)].into());
        let give_up = || Change::Group(8, GroupChange::Bootstrap(NodeId(1)));
        for (base, change, bases) in [
            (10, Change::CreateGroup(7, [2].into()), [0, 0]),
            (20, add(7), [20, 0]),
            (30, add(7), [20, 0]),
            (40, add(8), [20, 0]),
            (50, give_up(), [20, 50]),
            (60, give_up(), [20, 50]),
            (70, Change::RemoveGroup(7), [0, 50]),
        ] {
            let encoded = Encoder::collect(|to| Change::After(base, change.into()).encode(to));
            let change = Decoder::whole(&encoded, Change::decode).unwrap();
            let _ = records.apply(Records::default(), change);
            assert_eq!([7, 8].map(|group| records.base(group)), bases, "{base}");
        }
        records.lineages.entry(8).or_default().timeline = 1;
        assert_eq!(records.base(8), 0);
    }

    #[test]
    fn every_group_keeps_a_voter_with_data() {
        let witness = |id| Record { node: later_node(id << 32, true), ..voter(id) };
        let members = vec![voter(1), voter(2), witness(3), witness(4)];
        let mut records = Records { members, ..Records::default() };
        records.apply(Records::default(), Change::CreateGroup(7, [2, 3].into())).unwrap();
        let before = records.clone();
        for change in [
            Change::Add(witness(5)),
            Change::Demote(1),
            Change::Demote(3),
            Change::Replace { old: NodeId(2), new: NodeId(9), address: "new:1".into() },
            Change::PlaceGroup(7, [].into()),
            Change::PlaceGroup(7, [2, 3, 4].into()),
            Change::PlaceGroup(7, [2, 8].into()),
            Change::CreateGroup(7, [1].into()),
            Change::CreateGroup(0, [1].into()),
            Change::DiscardReplica(7, NodeId(2)),
        ] {
            assert!(records.apply(Records::default(), change.clone()).is_err(), "{change:?}");
            assert_eq!(records, before);
        }
    }

    #[test]
    fn records_of_members_and_groups_are_bounded() {
        let mut records = Records { members: vec![voter(1)], ..Records::default() };
        let mut apply = |change| records.apply(Records::default(), change);
        for id in 1_000..1_300 {
            apply(Change::Add(voter(id))).unwrap();
            apply(Change::Remove(NodeId(id))).unwrap();
        }
        assert!(apply(Change::Remove(NodeId(1_000))).is_err());
        assert_eq!(apply(Change::Remove(NodeId(1_299))), Ok(()));
        let added = (2..40).filter(|id| apply(Change::Add(voter(*id))).is_ok()).count();
        assert_eq!(added, VOTERS_MAX - 1);
        let mut add_group = |group| apply(Change::AddGroup(group, [NodeId(1)].into())).is_ok();
        assert_eq!((1..2_000).filter(|group| add_group(*group)).count(), OPENED_GROUPS_MAX);
        assert!(add_group(1));
        assert_eq!(records.members.len(), VOTERS_MAX + REMOVED_RECORDS_MAX);
        let encoded = Encoder::collect(|to| records.encode(to));
        assert_eq!(Decoder::whole(&encoded, Records::decode), Some(records));
    }
}
