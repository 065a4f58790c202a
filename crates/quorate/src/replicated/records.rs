//! The intended members and the list of groups, replicated in the first group.
//!
//! A program names a member by a number that survives its replacement. Raft names it by a node id
//! that is never reused: a founder's is its number, and every later one is drawn. A record's goal
//! only moves forward, from learner to voter to removed, and each group's leader moves its Raft
//! membership towards the goals. So a leader with stale records undoes nothing that matters.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{NodeId, VOTERS_MAX};

use crate::{
    Error,
    codec::{Decoder, Encoder},
};

/// The number of removed members that are remembered, so that they learn of it if they return.
const REMOVED_RECORDS_MAX: usize = 256;
/// The most groups beside the first. Each has a thread.
const OPENED_GROUPS_MAX: usize = 1024;

/// A node's intended role in every group.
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
    /// A founder that was never moved: the configuration's address overrides this one.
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
    AddGroup(u64, BTreeSet<NodeId>),
}

/// Derives a non-founder's node id from a random number. No witness or store has this top byte.
pub(crate) fn later_node(number: u64) -> NodeId {
    NodeId(0x51 << 56 | number >> 8)
}

impl Record {
    pub(crate) fn is_live(&self) -> bool {
        self.goal != Goal::Removed
    }

    pub(crate) fn encode<'e>(&self, to: &'e mut Encoder) -> &'e mut Encoder {
        to.u64(self.node.0).u64(self.id).bytes(&self.address);
        to.u8(self.goal as u8).flag(self.follows_config)
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        let (node, id, address) = (from.node()?, from.u64()?, from.text()?);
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
            Change::AddGroup(group, voters) => {
                if !self.groups.contains_key(&group) && self.groups.len() >= OPENED_GROUPS_MAX {
                    return Err(Error::Invalid("the cluster has too many groups"));
                }
                self.groups.entry(group).or_insert(voters);
                Ok(())
            }
        }
    }

    fn live(&mut self, id: u64) -> Result<&mut Record, Error> {
        let found = self.members.iter_mut().find(|record| record.id == id && record.is_live());
        found.ok_or(Error::NotAMember(id))
    }

    fn add(&mut self, new: Record) -> Result<(), Error> {
        if let Ok(known) = self.live(new.id) {
            let is_same = known.address == new.address && known.goal == new.goal;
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
        if !self.members.iter().any(|other| other.node != node && other.goal == Goal::Voter) {
            return Err(Error::Invalid("the last voter cannot be removed or replaced"));
        }
        let old = self.members.remove(place);
        self.members.push(Record { goal: Goal::Removed, ..old.clone() });
        if self.members.iter().filter(|record| !record.is_live()).count() > REMOVED_RECORDS_MAX
            && let Some(oldest) = self.members.iter().position(|record| !record.is_live())
        {
            self.members.remove(oldest);
        }
        Ok(old)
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
        let (cluster_id, members) = (from.u64()?, from.list(Record::decode)?);
        let groups = from.list(|from| Some((from.u64()?, from.list(Decoder::node)?)))?;
        Some(Self { cluster_id, members, groups })
    }
}

impl Change {
    pub(crate) fn encode<'e>(&self, to: &'e mut Encoder) -> &'e mut Encoder {
        match self {
            Self::Add(record) => record.encode(to.u8(0)),
            Self::Promote(id) => to.u8(1).u64(*id),
            Self::Remove(node) => to.u8(2).u64(node.0),
            Self::Replace { old, new, address } => to.u8(3).u64(old.0).u64(new.0).bytes(address),
            Self::Move(id, address) => to.u8(4).u64(*id).bytes(address),
            Self::AddGroup(group, voters) => to.u8(5).u64(*group).nodes(voters),
        }
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        Some(match from.u8()? {
            0 => Self::Add(Record::decode(from)?),
            1 => Self::Promote(from.u64()?),
            2 => Self::Remove(from.node()?),
            3 => Self::Replace { old: from.node()?, new: from.node()?, address: from.text()? },
            4 => Self::Move(from.u64()?, from.text()?),
            5 => Self::AddGroup(from.u64()?, from.list(Decoder::node)?),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(id: u64) -> Record {
        let address = format!("host-{id}:1");
        Record { node: NodeId(id), id, address, goal: Goal::Voter, follows_config: false }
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
