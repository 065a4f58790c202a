//! The identities of a group's replicas, and the entry that a current one must hold.
//!
//! A deleted replica has forgotten its votes, so the next one on that node needs another Raft id.
//! Each group counts such *births*. A replica of birth 0 has its node's id, and a later one an id
//! that derives from the node and the birth. A restore is a birth on all nodes at once: it begins a
//! *run*, whose replicas share no id with those of any earlier run.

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
    /// The newest birth.
    pub(crate) births: u64,
    /// The birth with which the present run began.
    pub(crate) run: u64,
    /// The run of the first attempt at the last restore.
    first_attempt: u64,
    /// The nodes with a later birth than `run`.
    born: BTreeMap<NodeId, u64>,
    /// The nodes whose replicas are to leave the group, and then to begin anew.
    pub(crate) rebuilding: BTreeSet<NodeId>,
    /// Whether a rebuild has begun since the group last had all its members.
    pub(crate) is_filling: bool,
    /// The entry with which the last move or rebuild ended. A replica without it is outdated.
    /// During a restore, the last entry of its backup.
    pub(crate) floor: EntryId,
}

static FIRST: Lineage = Lineage {
    births: 0,
    run: 0,
    first_attempt: 0,
    born: BTreeMap::new(),
    rebuilding: BTreeSet::new(),
    is_filling: false,
    floor: EntryId { term: quorate_raft::Term(0), index: quorate_raft::Index(0) },
};

/// A change of a group's replicas. Each names a birth, so a late or repeated one does no harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaChange {
    /// This replica is to be replaced by a new one on its node.
    Rebuild { node: NodeId, birth: u64 },
    /// The group has committed a membership without this replica.
    Vacated { node: NodeId, birth: u64, at: EntryId },
    /// The group has committed exactly the replicas of this epoch and these births.
    Filled { epoch: u64, births: u64, at: EntryId },
    /// Begins a run, in which the group is lost until `node` has restored a backup that ends `at`.
    /// Only release 0.4.0 proposes it, and the next change, by themselves.
    Rebootstrap { node: NodeId, run: u64, at: EntryId },
    /// The first replica of this run is durable.
    Restored { run: u64 },
}

impl ReplicaChange {
    pub(super) fn encode(self, to: &mut Encoder) -> &mut Encoder {
        match self {
            Self::Rebuild { node, birth } => to.u8(0).u64(node.0).u64(birth),
            Self::Vacated { node, birth, at } => to.u8(1).u64(node.0).u64(birth).entry(at),
            Self::Filled { epoch, births, at } => to.u8(2).u64(epoch).u64(births).entry(at),
            Self::Rebootstrap { node, run, at } => to.u8(3).u64(node.0).u64(run).entry(at),
            Self::Restored { run } => to.u8(4).u64(run),
        }
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        Some(match from.u8()? {
            0 => Self::Rebuild { node: from.node()?, birth: from.u64()? },
            1 => Self::Vacated { node: from.node()?, birth: from.u64()?, at: from.entry()? },
            2 => Self::Filled { epoch: from.u64()?, births: from.u64()?, at: from.entry()? },
            3 => Self::Rebootstrap { node: from.node()?, run: from.u64()?, at: from.entry()? },
            4 => Self::Restored { run: from.u64()? },
            _ => return None,
        })
    }
}

impl Lineage {
    /// Whether a replica of this birth is of an interrupted restore, and so has never served.
    pub(crate) fn never_served(&self, birth: u64) -> bool {
        (self.first_attempt..self.run).contains(&birth)
    }

    pub(super) fn encode<'e>(&self, to: &'e mut Encoder) -> &'e mut Encoder {
        to.u64(self.births).u64(self.run).u64(self.first_attempt);
        to.list(&self.born, |to, (node, birth)| to.u64(node.0).u64(*birth));
        to.nodes(&self.rebuilding).flag(self.is_filling).entry(self.floor)
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        Some(Self {
            births: from.u64()?,
            run: from.u64()?,
            first_attempt: from.u64()?,
            born: from.list(|from| Some((from.node()?, from.u64()?)))?,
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
pub(crate) fn replica_id(cluster_id: u64, node: NodeId, birth: u64) -> NodeId {
    if birth == 0 { node } else { later_node(mix(cluster_id, node.0, birth), node.is_witness()) }
}

impl Records {
    pub(crate) fn lineage(&self, group: u64) -> &Lineage {
        self.lineages.get(&group).unwrap_or(&FIRST)
    }

    /// The birth of the replica of `group` that `node` has, or is to get.
    pub(crate) fn birth(&self, group: u64, node: NodeId) -> u64 {
        let lineage = self.lineage(group);
        lineage.born.get(&node).copied().unwrap_or(lineage.run)
    }

    /// The id of that replica.
    pub(crate) fn replica_on(&self, group: u64, node: NodeId) -> NodeId {
        replica_id(self.cluster_id, node, self.birth(group, node))
    }

    /// The node of a replica; [`NOBODY`] if it has been superseded.
    pub(crate) fn node_with(&self, group: u64, replica: NodeId) -> NodeId {
        if self.lineage(group).births == 0 {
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

    /// The membership with which the present run of `group` began.
    pub(crate) fn first_membership(&self, group: u64) -> Membership {
        let nodes = self.groups.get(&group).into_iter().flatten().filter(|it| **it != NOBODY);
        let run = self.lineage(group).run;
        Membership::of_voters(nodes.map(|node| replica_id(self.cluster_id, *node, run)))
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
            ReplicaChange::Rebuild { node, birth } if birth == self.birth(group, node) => {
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
            ReplicaChange::Vacated { node, birth, at } if birth == self.birth(group, node) => {
                lineage.rebuilding.remove(&node);
                lineage.births += 1;
                lineage.born.insert(node, lineage.births);
                lineage.floor = lineage.floor.max(at);
                self.placements.entry(group).and_modify(|it| _ = it.discarded.remove(&node));
            }
            ReplicaChange::Filled { epoch, births, at }
                if (epoch, births) == (self.epoch(group), lineage.births)
                    && lineage.rebuilding.is_empty() =>
            {
                self.change_group(group, super::GroupChange::Settle(epoch))?;
                (lineage.is_filling, lineage.floor) = (false, lineage.floor.max(at));
            }
            ReplicaChange::Rebootstrap { node, run, at } if run == lineage.births + 1 => {
                let is_repeated = self.is_lost(group) && lineage.run > 0;
                let first_attempt = if is_repeated { lineage.first_attempt } else { run };
                self.put_alone(group, node, [NOBODY, node].into())?;
                self.origins.remove(&group);
                self.placements.entry(group).and_modify(|it| it.discarded.clear());
                lineage =
                    Lineage { births: run, run, first_attempt, floor: at, ..Lineage::default() };
            }
            ReplicaChange::Restored { run } if run == lineage.run => {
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
        lineage.born.retain(|node, _| self.members.iter().any(|it| it.node == *node));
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
        assert!(change(&mut records, Rebuild { node: TWO, birth: 0 }));
        assert!(!change(&mut records, Rebuild { node: ONE, birth: 0 }));
        for refused in [Change::PlaceGroup(7, [2].into()), Change::Remove(ONE), Change::Demote(1)] {
            assert!(!apply(&mut records, refused));
        }
        assert!(change(&mut records, Filled { epoch: 1, births: 0, at: AT }));
        assert!(records.is_moving(7));
        assert!(change(&mut records, Vacated { node: TWO, birth: 0, at: AT }));
        records
    }

    #[test]
    fn replica_that_is_being_rebuilt_is_not_filled() {
        let mut records = rebuilt();
        assert!(change(&mut records, Filled { epoch: 1, births: 1, at: AT }));
        assert!(change(&mut records, Rebuild { node: TWO, birth: 1 }));
        assert!(records.has_filled(7, 1, ONE) && !records.has_filled(7, 2, TWO));
    }

    #[test]
    fn late_facts_do_not_touch_a_new_replica() {
        let mut records = rebuilt();
        for late in [
            Rebuild { node: TWO, birth: 0 },
            Vacated { node: TWO, birth: 0, at: AT },
            Filled { epoch: 1, births: 0, at: AT },
            Filled { epoch: 0, births: 1, at: AT },
        ] {
            assert!(change(&mut records, late));
            assert_eq!(records, rebuilt(), "{late:?}");
        }
        assert!(records.is_moving(7) && records.lineage(7).is_filling);
        assert!(change(&mut records, Filled { epoch: 1, births: 1, at: EntryId::default() }));
        assert!(!records.is_moving(7) && !records.lineage(7).is_filling);
        assert_eq!(records.lineage(7).floor, AT);
        let replicas = [ONE, TWO, records.replica_on(7, TWO)];
        assert_eq!(replicas.map(|it| records.node_with(7, it)), [ONE, NOBODY, TWO]);
    }

    #[test]
    fn only_the_newest_restore_ends_the_loss_of_a_group() {
        let mut records = rebuilt();
        let old = [ONE, TWO].map(|node| records.replica_on(7, node));
        assert!(!change(&mut records, Rebootstrap { node: ONE, run: 1, at: AT }));
        assert!(change(&mut records, Rebootstrap { node: ONE, run: 2, at: AT }));
        assert!(change(&mut records, Rebootstrap { node: TWO, run: 3, at: AT }));
        assert!(!change(&mut records, Restored { run: 2 }));
        assert!(!change(&mut records, Rebuild { node: ONE, birth: 3 }));
        assert!(!apply(&mut records, Change::Group(7, GroupChange::Bootstrap(TWO))));
        assert!(!apply(&mut records, Change::PlaceGroup(7, [1].into())));
        assert!(records.is_lost(7) && change(&mut records, Restored { run: 3 }));
        assert!(
            !records.is_lost(7) && !change(&mut records, Rebootstrap { node: TWO, run: 3, at: AT })
        );
        assert!((0..5).filter(|birth| records.lineage(7).never_served(*birth)).eq([2]));
        assert_eq!(old.map(|it| records.node_with(7, it)), [NOBODY; 2]);
        assert_eq!(records.first_membership(7).voters, [records.replica_on(7, TWO)].into());
        assert!(change(&mut records, Rebootstrap { node: ONE, run: 4, at: AT }));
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
