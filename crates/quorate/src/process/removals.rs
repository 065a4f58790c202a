//! The end of a removal: when a removed node may be cut off.

use std::collections::BTreeSet;

use quorate_raft::{GroupId, Membership, NodeId};

use super::Process;
use crate::replicated::{Record, Records};

/// Whether the voters that stay are a majority.
fn keeps_majority(voters: &BTreeSet<NodeId>, stays: impl Fn(NodeId) -> bool) -> bool {
    voters.is_empty() || 2 * voters.iter().filter(|node| stays(**node)).count() > voters.len()
}

/// Whether the voters that stay are sure to elect a leader: they are a majority, and nothing can
/// have been committed by witnesses and leaving voters alone.
fn can_elect(voters: &BTreeSet<NodeId>, stays: impl Fn(NodeId) -> bool) -> bool {
    let with_data = voters.iter().filter(|node| stays(**node) && !node.is_witness()).count();
    2 * with_data >= voters.len() && keeps_majority(voters, stays)
}

fn needs_removed_voters(records: &Records, voters: &BTreeSet<NodeId>) -> bool {
    !can_elect(voters, |node| records.members.iter().any(|it| it.node == node && it.is_live()))
}

/// Whether the records let `group` lose the replica of the member `id`. `is_settled` is what its
/// leader reports.
fn is_spare(records: &Records, group: u64, id: u64, is_settled: bool) -> bool {
    let has_others = records.can_spare(group, id) && !records.is_moving(group) && is_settled;
    (has_others || !records.placements.contains_key(&group)) && !records.lineage(group).is_filling
}

impl Process {
    /// Whether removed nodes must stay in the first group for the sake of a further one. A node
    /// that has left the first group is cut off.
    pub(super) fn needs_removed_nodes(&self, records: &Records) -> bool {
        let first = self.first.replica.members();
        let leaving = records.members.iter().filter(|it| !it.is_live() && first.contains(it.node));
        let leaving: BTreeSet<_> = leaving.map(|record| record.node).collect();
        let mut noticed = self.leaving.lock();
        if noticed.1 != leaving {
            *noticed = (self.host.clock.now(), leaving.clone());
        }
        let awaits_reports =
            self.host.clock.elapsed(noticed.0) < self.config.election_timeout.saturating_mul(2);
        drop(noticed);
        let has_leaving = |it: &Membership| leaving.iter().any(|node| it.contains(*node));
        let lacks_majority = |voters: &_| needs_removed_voters(records, voters);
        let needs_them = |(id, first_voters): (&u64, &BTreeSet<NodeId>)| {
            // A report may be that of a leader that has failed, from before a move to this node.
            let is_source =
                |it: &Record| leaving.contains(&it.node) && records.is_leaving(*id, it.id);
            if records.members.iter().any(is_source) {
                return true;
            }
            let views = self.views(GroupId(*id));
            // A leader removes a node by itself, once a majority of the others keeps up.
            let mut leaders = views.iter().filter(|(_, view)| view.leads).peekable();
            if leaders.peek().is_some() {
                return leaders.any(|(_, view)| has_leaving(&view.membership));
            }
            // Without one, a node that runs the group may be needed to elect one.
            if awaits_reports
                || views
                    .iter()
                    .any(|(node, it)| leaving.contains(node) && it.membership.contains(*node))
            {
                return true;
            }
            // The other voters must be able to elect one when they open the group again.
            let own = self.group(GroupId(*id)).map(|group| self.nodes_of(&group));
            let known: Vec<_> = views.into_iter().map(|(_, it)| it.membership).chain(own).collect();
            (known.is_empty() && lacks_majority(first_voters))
                || known
                    .iter()
                    .any(|it| lacks_majority(&it.voters) || lacks_majority(&it.voters_outgoing))
        };
        let mut groups = records.groups.iter().filter(|(id, _)| !records.is_lost(**id));
        !leaving.is_empty() && groups.any(needs_them)
    }

    /// Whether a removed node is only listed in case it returns: it is down and has no vote in the
    /// first group, and a further group has no leader or waits for another member.
    pub(crate) fn only_lingers(&self, node: NodeId) -> bool {
        let first = self.first.replica.members();
        let records = self.records().unwrap_or_default();
        let has_leader = |id: &u64| self.views(GroupId(*id)).iter().any(|(_, view)| view.leads);
        let is_down = |it: &Record| {
            it.is_live() && it.node != self.host.identity.me && self.is_silent(it.node)
        };
        let is_stuck = |id: &u64| {
            records.is_moving(*id)
                && records.members.iter().any(|it| records.places(*id, it.id) && is_down(it))
        };
        let waits = |id: &u64| !records.is_lost(*id) && (!has_leader(id) || is_stuck(id));
        first.learners.contains(&node)
            && first.voters_outgoing.is_empty()
            && self.is_silent(node)
            && records.groups.keys().any(waits)
    }

    /// Whether no further group needs the files of `member`. The records alone do not tell: a group
    /// that is moving, or that later members have not opened, may have its only copy there.
    pub(super) fn groups_can_spare(&self, member: &Record) -> bool {
        let records = self.records_or_seed();
        let mut held = records.groups.keys().filter(|id| !records.has_left(**id, member.id));
        held.all(|&id| {
            is_spare(&records, id, member.id, self.is_settled(GroupId(id)))
                && self.runs_without(GroupId(id), member.node)
        })
    }

    /// Whether `group` has a majority without `node`, and another leader, which holds every
    /// committed entry.
    fn runs_without(&self, group: GroupId, node: NodeId) -> bool {
        let reported = self.views(group).into_iter().filter(|(_, view)| view.leads);
        let mut leaders: Vec<_> = reported.map(|(leader, it)| (leader, it.membership)).collect();
        // A leader does not report if it is of an older release, or has not opened the group.
        if let Some(own) = self.group(group).filter(|_| leaders.iter().all(|it| it.0 == node)) {
            let membership = self.nodes_of(&own);
            let votes = membership.voters.contains(&self.host.identity.me);
            leaders.extend(self.leader_of(&own).filter(|_| votes).zip(Some(membership)));
        }
        let keeps = |voters: &_| keeps_majority(voters, |other| other != node);
        leaders
            .iter()
            .any(|(leader, it)| *leader != node && keeps(&it.voters) && keeps(&it.voters_outgoing))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::{Change, Goal, GroupChange, ReplicaChange};

    #[test]
    fn member_is_spare_only_in_a_whole_group_with_a_majority_of_others() {
        let voter = |id| {
            let address = format!("host-{id}:1");
            Record { node: NodeId(id), id, address, goal: Goal::Voter, follows_config: false }
        };
        let mut records = Records { members: (1..=3).map(voter).collect(), ..Records::default() };
        for (change, right) in [
            (Change::CreateGroup(7, [1, 2].into()), false),
            (Change::PlaceGroup(7, [1, 2, 3].into()), true),
            (Change::Group(7, GroupChange::Count), false),
            (Change::Group(7, GroupChange::Settle(1)), true),
            (
                Change::Replicas(7, ReplicaChange::Rebuild { node: NodeId(2), incarnation: 0 }),
                false,
            ),
            (Change::Remove(NodeId(3)), false),
        ] {
            records.apply(Records::default(), change).unwrap();
            assert_eq!([true, false].map(|it| is_spare(&records, 7, 1, it)), [right, false]);
        }
        let needs = |other| needs_removed_voters(&records, &[NodeId(1), NodeId(other)].into());
        assert!(needs(3) && !needs(2));
    }

    #[test]
    fn witness_does_not_stand_in_for_a_leaving_voter() {
        let leaving = NodeId(1);
        let witness = NodeId::witness(3);
        let with = |third| BTreeSet::from([leaving, NodeId(2), third]);
        assert!(can_elect(&with(NodeId(3)), |node| node != leaving));
        assert!(can_elect(&with(witness), |node| node != witness));
        assert!(!can_elect(&with(witness), |node| node != leaving));
        assert!(!can_elect(&with(NodeId(2)), |node| node != leaving));
    }
}
