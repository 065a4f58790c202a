//! The identities of a group's replicas, and the entry that a current one must hold.
//!
//! A deleted replica has forgotten its votes, so the next one on that node needs another Raft id.
//! So each replica has an *incarnation*, a number that its group counts up. A replica of
//! incarnation 0 has its node's id, and a later one an id that derives from the node and the
//! incarnation. A restore gives all nodes a new incarnation at once. That begins a *timeline*,
//! which is named by this number, and whose replicas share no id with those of any earlier
//! timeline.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::Hasher,
};

use quorate_raft::{EntryId, Membership, NodeId};
use siphasher::sip::SipHasher13;

use super::{NOBODY, Records, later_node};
use crate::{
    Error,
    codec::{Decoder, Encoder},
};

/// The replicas of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lineage {
    /// The newest incarnation.
    pub(crate) newest: u64,
    /// The incarnation with which the present timeline began.
    pub(crate) timeline: u64,
    /// The timeline of the first attempt at the last restore.
    first_attempt: u64,
    /// The incarnations of the nodes whose replicas were rebuilt in this timeline.
    rebuilt: BTreeMap<NodeId, u64>,
    /// The nodes whose replicas are to leave the group, and then to begin anew.
    pub(crate) rebuilding: BTreeSet<NodeId>,
    /// Whether a rebuild has begun since the group last had all its members.
    pub(crate) is_filling: bool,
    /// The entry with which the last move or rebuild ended. A replica without it is outdated.
    /// During a restore, the last entry of its backup.
    pub(crate) floor: EntryId,
}

static FIRST: Lineage = Lineage {
    newest: 0,
    timeline: 0,
    first_attempt: 0,
    rebuilt: BTreeMap::new(),
    rebuilding: BTreeSet::new(),
    is_filling: false,
    floor: EntryId { term: quorate_raft::Term(0), index: quorate_raft::Index(0) },
};

/// A change of a group's replicas. Each names an incarnation, so a late or repeated one does no
/// harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaChange {
    /// This replica is to be replaced by a new one on its node.
    Rebuild { node: NodeId, incarnation: u64 },
    /// The group has committed a membership without this replica.
    Vacated { node: NodeId, incarnation: u64, at: EntryId },
    /// The group has committed exactly the replicas of this epoch, while `newest` was its newest
    /// incarnation.
    Filled { epoch: u64, newest: u64, at: EntryId },
    /// Begins a timeline, in which the group is lost until `node` has restored a backup that ends
    /// `at`. Only release 0.4.0 proposes it, and the next change, by themselves.
    Rebootstrap { node: NodeId, timeline: u64, at: EntryId },
    /// The first replica of this timeline is durable.
    Restored { timeline: u64 },
}

impl ReplicaChange {
    pub(super) fn encode(self, to: &mut Encoder) -> &mut Encoder {
        match self {
            Self::Rebuild { node, incarnation } => to.u8(0).u64(node.0).u64(incarnation),
            Self::Vacated { node, incarnation, at } => {
                to.u8(1).u64(node.0).u64(incarnation).entry(at)
            }
            Self::Filled { epoch, newest, at } => to.u8(2).u64(epoch).u64(newest).entry(at),
            Self::Rebootstrap { node, timeline, at } => {
                to.u8(3).u64(node.0).u64(timeline).entry(at)
            }
            Self::Restored { timeline } => to.u8(4).u64(timeline),
        }
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        Some(match from.u8()? {
            0 => Self::Rebuild { node: from.node()?, incarnation: from.u64()? },
            1 => Self::Vacated { node: from.node()?, incarnation: from.u64()?, at: from.entry()? },
            2 => Self::Filled { epoch: from.u64()?, newest: from.u64()?, at: from.entry()? },
            3 => Self::Rebootstrap { node: from.node()?, timeline: from.u64()?, at: from.entry()? },
            4 => Self::Restored { timeline: from.u64()? },
            _ => return None,
        })
    }
}

impl Lineage {
    /// Whether a replica of this incarnation is of an interrupted restore, and so has never served.
    pub(crate) fn never_served(&self, incarnation: u64) -> bool {
        (self.first_attempt..self.timeline).contains(&incarnation)
    }

    pub(super) fn encode<'e>(&self, to: &'e mut Encoder) -> &'e mut Encoder {
        to.u64(self.newest).u64(self.timeline).u64(self.first_attempt);
        to.list(&self.rebuilt, |to, (node, incarnation)| to.u64(node.0).u64(*incarnation));
        to.nodes(&self.rebuilding).flag(self.is_filling).entry(self.floor)
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        Some(Self {
            newest: from.u64()?,
            timeline: from.u64()?,
            first_attempt: from.u64()?,
            rebuilt: from.list(|from| Some((from.node()?, from.u64()?)))?,
            rebuilding: from.list(Decoder::node)?,
            is_filling: from.flag()?,
            floor: from.entry()?,
        })
    }
}

/// A hash of three numbers that is the same on every machine.
pub(crate) fn mix(first: u64, second: u64, third: u64) -> u64 {
    let mut hasher = SipHasher13::new_with_keys(first, second);
    hasher.write(&third.to_le_bytes());
    hasher.finish()
}

/// The Raft id of a replica.
pub(crate) fn replica_id(cluster_id: u64, node: NodeId, incarnation: u64) -> NodeId {
    if incarnation == 0 {
        node
    } else {
        later_node(mix(cluster_id, node.0, incarnation), node.is_witness())
    }
}

impl Records {
    pub(crate) fn lineage(&self, group: u64) -> &Lineage {
        self.lineages.get(&group).unwrap_or(&FIRST)
    }

    /// The incarnation of the replica of `group` that `node` has, or is to get.
    pub(crate) fn incarnation(&self, group: u64, node: NodeId) -> u64 {
        let lineage = self.lineage(group);
        lineage.rebuilt.get(&node).copied().unwrap_or(lineage.timeline)
    }

    /// The id of that replica.
    pub(crate) fn replica_on(&self, group: u64, node: NodeId) -> NodeId {
        replica_id(self.cluster_id, node, self.incarnation(group, node))
    }

    /// The node of a replica; [`NOBODY`] if it has been superseded.
    pub(crate) fn node_with(&self, group: u64, replica: NodeId) -> NodeId {
        if self.lineage(group).newest == 0 {
            return replica;
        }
        let mut nodes = self.members.iter().map(|it| it.node);
        nodes.find(|node| self.replica_on(group, *node) == replica).unwrap_or(NOBODY)
    }

    /// A membership of `group`, with the nodes in place of their replicas.
    pub(crate) fn nodes_in(&self, group: u64, mut membership: Membership) -> Membership {
        let Membership { voters, voters_outgoing, learners, .. } = &mut membership;
        for set in [voters, voters_outgoing, learners] {
            *set = set.iter().map(|replica| self.node_with(group, *replica)).collect();
        }
        membership
    }

    /// The membership with which the present timeline of `group` began.
    pub(crate) fn first_membership(&self, group: u64) -> Membership {
        let nodes = self.groups.get(&group).into_iter().flatten().filter(|it| **it != NOBODY);
        let timeline = self.lineage(group).timeline;
        Membership::of_voters(nodes.map(|node| replica_id(self.cluster_id, *node, timeline)))
    }

    /// Whether no voter is left to fill the replicas that are being rebuilt.
    pub(super) fn lacks_source(&self, group: u64, lineage: &Lineage) -> bool {
        let mut sources = self.voters(group).filter(|it| it.may_lead());
        !lineage.rebuilding.is_empty() && sources.all(|it| lineage.rebuilding.contains(&it.node))
    }

    pub(super) fn change_replicas(
        &mut self,
        group: u64,
        change: ReplicaChange,
    ) -> Result<(), Error> {
        self.check_listed(group)?;
        let mut lineage = self.lineage(group).clone();
        match change {
            ReplicaChange::Rebuild { node, incarnation }
                if incarnation == self.incarnation(group, node) =>
            {
                if self.is_lost(group) {
                    return Err(Error::GroupLost);
                }
                lineage.rebuilding.insert(node);
                lineage.is_filling = true;
                if self.lacks_source(group, &lineage) {
                    return Err(Error::Invalid(
                        "no other voter has this group: mend this replica and move the group to \
                         more members, or call `Member::recover` with a backup",
                    ));
                }
            }
            ReplicaChange::Vacated { node, incarnation, at }
                if incarnation == self.incarnation(group, node) =>
            {
                lineage.rebuilding.remove(&node);
                lineage.newest += 1;
                lineage.rebuilt.insert(node, lineage.newest);
                lineage.floor = lineage.floor.max(at);
                self.placements.entry(group).and_modify(|it| _ = it.discarded.remove(&node));
            }
            ReplicaChange::Filled { epoch, newest, at }
                if (epoch, newest) == (self.epoch(group), lineage.newest)
                    && lineage.rebuilding.is_empty() =>
            {
                self.change_group(group, super::GroupChange::Settle(epoch))?;
                (lineage.is_filling, lineage.floor) = (false, lineage.floor.max(at));
            }
            ReplicaChange::Rebootstrap { node, timeline, at } if timeline == lineage.newest + 1 => {
                let is_repeated = self.is_lost(group) && lineage.timeline > 0;
                let first_attempt = if is_repeated { lineage.first_attempt } else { timeline };
                self.put_alone(group, node, [NOBODY, node].into())?;
                self.origins.remove(&group);
                self.placements.entry(group).and_modify(|it| it.discarded.clear());
                lineage = Lineage {
                    newest: timeline,
                    timeline,
                    first_attempt,
                    floor: at,
                    ..Lineage::default()
                };
            }
            ReplicaChange::Restored { timeline } if timeline == lineage.timeline => {
                if self.is_lost(group) {
                    lineage.floor = EntryId::default();
                }
                self.groups.entry(group).and_modify(|voters| _ = voters.remove(&NOBODY));
            }
            ReplicaChange::Rebootstrap { .. } | ReplicaChange::Restored { .. } => {
                return Err(Error::Invalid(
                    "another call has restored or rebuilt the group meanwhile: look at its status",
                ));
            }
            ReplicaChange::Rebuild { .. }
            | ReplicaChange::Vacated { .. }
            | ReplicaChange::Filled { .. } => return Ok(()),
        }
        lineage.rebuilt.retain(|node, _| self.members.iter().any(|it| it.node == *node));
        self.lineages.insert(group, lineage);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::{Index, Term};

    use super::{ReplicaChange::*, *};
    use crate::replicated::{Change, Goal, GroupChange, Record, library_state, sessions::Sessions};

    const AT: EntryId = EntryId { term: Term(2), index: Index(9) };
    const ONE: NodeId = NodeId(1);
    const TWO: NodeId = NodeId(2);

    fn apply(records: &mut Records, change: Change) -> bool {
        records.apply(Records::default(), change).is_ok()
    }

    fn change(records: &mut Records, change: ReplicaChange) -> bool {
        apply(records, Change::Replicas(7, change))
    }

    /// Group 7 is on two members, of which the second has a new replica.
    fn rebuilt() -> Records {
        let voter = |id| {
            let address = format!("host-{id}:1");
            Record { node: NodeId(id), id, address, goal: Goal::Voter, follows_config: false }
        };
        let mut records = Records { members: (1..=2).map(voter).collect(), ..Records::default() };
        assert!(apply(&mut records, Change::CreateGroup(7, [1, 2].into())));
        assert!(apply(&mut records, Change::Group(7, GroupChange::Count)));
        assert!(change(&mut records, Rebuild { node: TWO, incarnation: 0 }));
        assert!(!change(&mut records, Rebuild { node: ONE, incarnation: 0 }));
        for refused in [Change::PlaceGroup(7, [2].into()), Change::Remove(ONE), Change::Demote(1)] {
            assert!(!apply(&mut records, refused));
        }
        assert!(change(&mut records, Filled { epoch: 1, newest: 0, at: AT }));
        assert!(records.is_moving(7));
        assert!(change(&mut records, Vacated { node: TWO, incarnation: 0, at: AT }));
        records
    }

    #[test]
    fn replica_that_is_being_rebuilt_is_not_filled() {
        let mut records = rebuilt();
        assert!(change(&mut records, Filled { epoch: 1, newest: 1, at: AT }));
        assert!(change(&mut records, Rebuild { node: TWO, incarnation: 1 }));
        assert!(records.has_filled(7, 1, ONE) && !records.has_filled(7, 2, TWO));
    }

    #[test]
    fn late_facts_do_not_touch_a_new_replica() {
        let mut records = rebuilt();
        for late in [
            Rebuild { node: TWO, incarnation: 0 },
            Vacated { node: TWO, incarnation: 0, at: AT },
            Filled { epoch: 1, newest: 0, at: AT },
            Filled { epoch: 0, newest: 1, at: AT },
        ] {
            assert!(change(&mut records, late));
            assert_eq!(records, rebuilt(), "{late:?}");
        }
        assert!(records.is_moving(7) && records.lineage(7).is_filling);
        assert!(change(&mut records, Filled { epoch: 1, newest: 1, at: EntryId::default() }));
        assert!(!records.is_moving(7) && !records.lineage(7).is_filling);
        assert_eq!(records.lineage(7).floor, AT);
        let replicas = [ONE, TWO, records.replica_on(7, TWO)];
        assert_eq!(replicas.map(|it| records.node_with(7, it)), [ONE, NOBODY, TWO]);
    }

    #[test]
    fn only_the_newest_restore_ends_the_loss_of_a_group() {
        let mut records = rebuilt();
        let old = [ONE, TWO].map(|node| records.replica_on(7, node));
        assert!(!change(&mut records, Rebootstrap { node: ONE, timeline: 1, at: AT }));
        assert!(change(&mut records, Rebootstrap { node: ONE, timeline: 2, at: AT }));
        assert!(change(&mut records, Rebootstrap { node: TWO, timeline: 3, at: AT }));
        assert!(!change(&mut records, Restored { timeline: 2 }));
        assert!(!change(&mut records, Rebuild { node: ONE, incarnation: 3 }));
        assert!(!apply(&mut records, Change::Group(7, GroupChange::Bootstrap(TWO))));
        assert!(!apply(&mut records, Change::PlaceGroup(7, [1].into())));
        assert!(records.is_lost(7) && change(&mut records, Restored { timeline: 3 }));
        assert!(
            !records.is_lost(7)
                && !change(&mut records, Rebootstrap { node: TWO, timeline: 3, at: AT })
        );
        assert!((0..5).filter(|incarnation| records.lineage(7).never_served(*incarnation)).eq([2]));
        assert_eq!(old.map(|it| records.node_with(7, it)), [NOBODY; 2]);
        assert_eq!(records.first_membership(7).voters, [records.replica_on(7, TWO)].into());
        assert!(change(&mut records, Rebootstrap { node: ONE, timeline: 4, at: AT }));
        assert!(!records.lineage(7).never_served(3));
    }

    /// Logs and snapshots hold these ids.
    #[test]
    fn fixture_keeps_its_replicas_and_their_ids() {
        let encoded = library_state::encode(&rebuilt(), &Sessions::default());
        for bytes in [&include_bytes!("../../testdata/library-state-5")[..], &encoded] {
            assert_eq!(library_state::records(bytes).unwrap(), rebuilt());
        }
        assert_eq!(rebuilt().replica_on(7, TWO), NodeId(0x51fc_5ac2_9ad1_1ae0));
        assert!(replica_id(1, NodeId::witness(5), 1).is_witness());
    }
}
