//! The leader's background work: it moves the membership towards the records, one safe step at a
//! time, and proposes the ticks by which sessions expire.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::Ordering::{Relaxed, SeqCst},
    },
};

use quorate_host::{Inspection, Waiter};
use quorate_node::{MembershipChange, Scope};
use quorate_raft::{Membership, NodeId, PeerView, Role, Term};

use super::Group;
use crate::{
    command::Command,
    replicated::{Goal, Record},
};

/// A peer that is this close to the commit index, in entries, counts as caught up.
const CAUGHT_UP_ENTRIES: u64 = 1_000;
const TICK_NS: u64 = 1_000_000_000;

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Change(Membership),
    /// The leader is to be removed, so it hands over to a successor that removes it.
    Transfer(NodeId),
}

/// One turn of a leader's work. `records` is empty while the cluster has none.
pub(super) fn tend(group: &Arc<Group>, records: &[Record]) {
    let Some(term) = group.replica.status.leads() else {
        return restart_count(group);
    };
    if group.is_open() && group.sessions.load(Relaxed) > 0 {
        tick(group, term);
    } else {
        restart_count(group);
    }
    let from = group.replica.members();
    let is_settled = group.is_open() && records.iter().all(|record| is_reached(record, &from));
    if is_settled || !from.voters_outgoing.is_empty() || group.is_changing.swap(true, SeqCst) {
        return;
    }
    let (behind, records) = (Arc::clone(group), records.to_vec());
    let inspected = move |seen: Result<Inspection, _>| {
        let me = behind.replica.host.identity.me;
        let step = seen.ok().filter(|seen| seen.role == Role::Leader).and_then(|seen| {
            let is_ready = |peer: &&PeerView| {
                let matched = peer.match_index.0;
                peer.recent_active && matched > 0 && matched + CAUGHT_UP_ENTRIES >= seen.commit.0
            };
            let ready = seen.peers.iter().filter(is_ready).map(|peer| peer.node).collect();
            if behind.is_open() {
                return next_step(me, &from, &records, &ready);
            }
            // Without a state machine this leader would soon refuse all proposals.
            seen.voters.into_iter().find(|node| ready.contains(node)).map(Step::Transfer)
        });
        take(behind, from, step);
    };
    group.replica.inspect(Waiter::Call(Box::new(inspected)));
}

fn take(group: Arc<Group>, from: Membership, step: Option<Step>) {
    match step {
        Some(Step::Change(to)) => {
            let replica = Arc::clone(&group.replica);
            // The next turn repeats a change that failed.
            let done = Box::new(move |_| group.is_changing.store(false, SeqCst));
            return replica.change_members(MembershipChange { from, to }, Waiter::Call(done));
        }
        Some(Step::Transfer(to)) => group.replica.transfer_leader(to),
        None => {}
    }
    group.is_changing.store(false, SeqCst);
}

fn is_reached(record: &Record, membership: &Membership) -> bool {
    match record.goal {
        Goal::Learner => membership.contains(record.node),
        Goal::Voter => membership.voters.contains(&record.node),
        Goal::Removed => !membership.contains(record.node),
    }
}

/// The voters change only if a majority of the new ones is `ready`, so no step loses the quorum.
fn next_step(
    me: NodeId,
    from: &Membership,
    records: &[Record],
    ready: &BTreeSet<NodeId>,
) -> Option<Step> {
    let unreached = || records.iter().filter(|record| !is_reached(record, from));
    let mut to = from.clone();
    for record in unreached() {
        if !record.is_live() {
            to.learners.remove(&record.node);
        } else if !from.contains(record.node) {
            to.learners.insert(record.node);
        }
    }
    if to != *from {
        return Some(Step::Change(to));
    }
    let has_quorum = |to: &Membership| {
        let voters = to.voters.iter().filter(|node| **node == me || ready.contains(node));
        2 * voters.count() > to.voters.len()
    };
    let promotions = unreached().filter(|record| record.is_live() && ready.contains(&record.node));
    promotions.chain(unreached().filter(|record| !record.is_live())).find_map(|record| {
        let mut to = from.clone();
        if to.learners.remove(&record.node) {
            to.voters.insert(record.node);
        } else {
            to.voters.remove(&record.node);
        }
        if !has_quorum(&to) {
            return None;
        }
        if record.node != me {
            return Some(Step::Change(to));
        }
        let may_lead = |it: &&Record| it.is_live() && to.voters.contains(&it.node);
        let mut successors = records.iter().filter(may_lead).map(|it| it.node);
        successors.find(|node| ready.contains(node)).map(Step::Transfer)
    })
}

fn restart_count(group: &Group) {
    if group.ticked_at.load(SeqCst) != u64::MAX {
        group.ticked_at.store(group.replica.host.clock.now().0, SeqCst);
    }
}

/// A tick is proposed a second after the last one was applied, so ticks never run ahead of time.
fn tick(group: &Arc<Group>, term: Term) {
    if group.replica.host.clock.now().0.saturating_sub(group.ticked_at.load(SeqCst)) < TICK_NS {
        return;
    }
    group.ticked_at.store(u64::MAX, SeqCst);
    let behind = Arc::downgrade(group);
    let done = move |_| {
        if let Some(group) = behind.upgrade() {
            group.ticked_at.store(group.replica.host.clock.now().0, SeqCst);
        }
    };
    group.propose(&Command::Tick, Scope::LeaderOf(term), Some(Waiter::Call(Box::new(done))));
}

#[cfg(test)]
mod tests {
    use super::{Goal::*, *};

    fn membership(voters: &[u64], learners: &[u64]) -> Membership {
        let learners = learners.iter().copied().map(NodeId).collect();
        Membership { learners, ..Membership::of_voters(voters.iter().copied().map(NodeId)) }
    }

    /// The step of leader 1, where the node `n` has the `n`th goal.
    fn step(from: &Membership, goals: &[Goal], ready: &[u64]) -> Option<Step> {
        let record = |(id, goal): (u64, &Goal)| Record {
            node: NodeId(id),
            id,
            address: String::new(),
            goal: *goal,
            follows_config: false,
        };
        let records: Vec<_> = (1..).zip(goals).map(record).collect();
        next_step(NodeId(1), from, &records, &ready.iter().copied().map(NodeId).collect())
    }

    #[test]
    fn no_step_leaves_the_voters_without_a_running_majority() {
        let (three, learning) = (membership(&[1, 2, 3], &[]), membership(&[1, 2, 3], &[4]));
        let change = |voters, learners| Some(Step::Change(membership(voters, learners)));
        assert_eq!(step(&three, &[Voter; 4], &[2]), change(&[1, 2, 3], &[4]));
        assert_eq!(step(&learning, &[Voter; 4], &[2, 3]), None);
        assert_eq!(step(&learning, &[Voter; 4], &[2, 4]), change(&[1, 2, 3, 4], &[]));
        assert_eq!(step(&three, &[Voter, Voter, Removed], &[3]), None);
        assert_eq!(step(&three, &[Voter, Voter, Removed], &[2]), change(&[1, 2], &[]));
        assert_eq!(step(&three, &[Removed, Voter, Voter], &[2]), None);
        assert_eq!(
            step(&three, &[Removed, Voter, Voter], &[2, 3]),
            Some(Step::Transfer(NodeId(2)))
        );
    }
}
