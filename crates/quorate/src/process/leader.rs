//! The leader's background work: it moves the membership towards the records, one safe step at a
//! time, and proposes the ticks by which sessions expire.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::Ordering::{Relaxed, SeqCst},
    },
};

use quorate_host::{Inspection, SYSTEM_GROUP, Waiter};
use quorate_node::{MembershipChange, Scope};
use quorate_raft::{GroupId, Membership, NodeId, PeerView, Role, Term};

use super::{Group, Process, reports::GroupView};
use crate::{
    command::{self, Command},
    replicated::{Goal, Record, Records},
};

/// A peer that is this close to the commit index, in entries, counts as caught up.
const CAUGHT_UP_ENTRIES: u64 = 1_000;
const TICK_NS: u64 = 1_000_000_000;

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Change(Membership),
    /// The leader is to lose its vote, so it hands over to a successor that takes it.
    Transfer(NodeId),
}

/// The role that a node is to get in one group.
#[derive(Clone, Copy, Debug)]
struct Target {
    node: NodeId,
    goal: Goal,
    /// The node was removed from the cluster, which no later record undoes.
    is_final: bool,
}

impl Target {
    fn is_reached(&self, membership: &Membership) -> bool {
        match self.goal {
            Goal::Learner => membership.learners.contains(&self.node),
            Goal::Voter => membership.voters.contains(&self.node),
            Goal::Removed => !membership.contains(self.node),
        }
    }
}

/// The targets of `group`. A group that moves keeps its old voters until all new ones vote.
fn targets(records: &Records, group: GroupId, from: &Membership) -> Vec<Target> {
    let target = |it: &Record| {
        let goal = if records.places(group.0, it.id) { it.goal } else { Goal::Removed };
        Target { node: it.node, goal, is_final: !it.is_live() }
    };
    let mut targets: Vec<_> = records.members.iter().map(target).collect();
    let awaits =
        |it: &Target| it.goal == Goal::Voter && !it.node.is_witness() && !it.is_reached(from);
    if targets.iter().any(awaits) {
        targets.retain(|it| {
            it.goal != Goal::Removed || it.is_final || !from.voters.contains(&it.node)
        });
    }
    targets
}

impl Process {
    /// Whether the leader of a further group reports the membership that the records ask for.
    pub(crate) fn is_settled(&self, group: GroupId) -> bool {
        let records = self.records().unwrap_or_default();
        self.views(group).iter().any(|(_, GroupView { leads, membership })| {
            *leads
                && membership.voters_outgoing.is_empty()
                && targets(&records, group, membership).iter().all(|it| it.is_reached(membership))
        })
    }
}

/// A sole voter needs no lease. A member of command version 1 keeps no membership in its snapshots,
/// so it could forget that it must wait for one.
fn lease_ms(process: &Process, membership: &Membership) -> u32 {
    let lease_ms = if membership.voters.len() > 1 { process.config.lease_ms() } else { 0 };
    if lease_ms > 0 && process.host.command_version() < command::VERSION { 0 } else { lease_ms }
}

/// One turn of a leader's work. With `keeps_removed`, removed nodes stay in the group.
pub(super) fn tend(
    process: &Arc<Process>,
    group: &Arc<Group>,
    records: &Arc<Records>,
    keeps_removed: bool,
) {
    let Some(term) = group.replica.status.leads() else {
        return restart_count(group);
    };
    if group.is_open() && group.sessions.load(Relaxed) > 0 {
        tick(group, term);
    } else {
        restart_count(group);
    }
    let from = group.replica.members();
    let mut targets = targets(records, group.replica.group, &from);
    // A removed leader still hands over, since it may hear no more of the groups that it left.
    targets.retain(|it| !(keeps_removed && it.is_final) || it.node == process.host.identity.me);
    let unreached = || targets.iter().filter(|it| !it.is_reached(&from));
    let is_settled = group.is_open()
        && unreached().next().is_none()
        && from.lease_ms == lease_ms(process, &from);
    if is_settled || !from.voters_outgoing.is_empty() || group.is_changing.swap(true, SeqCst) {
        return;
    }
    let may_be_stale =
        unreached().any(|it| !it.is_final && it.goal != Goal::Voter && from.contains(it.node));
    let (this, group, records) = (Arc::clone(process), Arc::clone(group), Arc::clone(records));
    if !may_be_stale || !group.is_open() {
        return plan(this, group, from, targets);
    }
    let confirmed = move |read: Result<(), _>| {
        if read.is_ok() && this.records().is_some_and(|now| Arc::ptr_eq(&now, &records)) {
            plan(this, group, from, targets);
        } else {
            take(group, from, None);
        }
    };
    process.first.replica.read(Waiter::Call(Box::new(confirmed)));
}

/// Looks at the peers' progress, and takes the next step that is safe.
fn plan(process: Arc<Process>, group: Arc<Group>, from: Membership, targets: Vec<Target>) {
    let replica = Arc::clone(&group.replica);
    let inspected = move |seen: Result<Inspection, _>| {
        let step = seen.ok().filter(|seen| seen.role == Role::Leader).and_then(|seen| {
            let is_ready = |peer: &&PeerView| {
                let matched = peer.match_index.0;
                peer.recent_active && matched > 0 && matched + CAUGHT_UP_ENTRIES >= seen.commit.0
            };
            let ready: BTreeSet<_> = seen.peers.iter().filter(is_ready).map(|it| it.node).collect();
            // A successor without a state machine would hand over again, and so on for ever.
            let id = group.replica.group;
            let may_lead = |node: &NodeId| {
                let is_open = id == SYSTEM_GROUP || process.may_have_open(*node, id);
                let is_reachable =
                    seen.peers.iter().any(|it| it.node == *node && it.is_replicating());
                is_open && is_reachable && ready.contains(node) && !node.is_witness()
            };
            if !group.is_open() {
                // This leader would soon refuse all proposals.
                return seen.voters.into_iter().find(may_lead).map(Step::Transfer);
            }
            next_step(process.host.identity.me, &from, &targets, &ready, &may_lead).or_else(|| {
                let to = Membership { lease_ms: lease_ms(&process, &from), ..from.clone() };
                (to != from).then_some(Step::Change(to))
            })
        });
        take(group, from, step);
    };
    replica.inspect(Waiter::Call(Box::new(inspected)));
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

/// The voters change only if a majority of the new ones is `ready`, so no step loses the quorum.
fn next_step(
    me: NodeId,
    from: &Membership,
    targets: &[Target],
    ready: &BTreeSet<NodeId>,
    may_lead: &dyn Fn(&NodeId) -> bool,
) -> Option<Step> {
    let unreached = || targets.iter().filter(|target| !target.is_reached(from));
    let mut to = from.clone();
    for target in unreached() {
        if target.goal == Goal::Removed {
            to.learners.remove(&target.node);
        } else if !from.contains(target.node) {
            to.learners.insert(target.node);
        }
    }
    if to != *from {
        return Some(Step::Change(to));
    }
    let is_viable = |to: &Membership| {
        let running = to.voters.iter().filter(|node| **node == me || ready.contains(node));
        let witnesses = to.voters.iter().filter(|node| node.is_witness());
        2 * running.count() > to.voters.len() && 2 * witnesses.count() <= to.voters.len()
    };
    let promotions = unreached().filter(|it| it.goal == Goal::Voter && ready.contains(&it.node));
    promotions.chain(unreached().filter(|it| it.goal != Goal::Voter)).find_map(|target| {
        let mut to = from.clone();
        if to.learners.remove(&target.node) {
            to.voters.insert(target.node);
        } else {
            to.voters.remove(&target.node);
        }
        if target.goal == Goal::Learner {
            // The core takes a demotion as its joint configuration.
            to.learners.insert(target.node);
            to.voters_outgoing.clone_from(&from.voters);
        }
        if !is_viable(&to) {
            return None;
        }
        if target.node != me {
            return Some(Step::Change(to));
        }
        let stays = |it: &&Target| it.goal == Goal::Voter && to.voters.contains(&it.node);
        targets.iter().filter(stays).map(|it| it.node).find(may_lead).map(Step::Transfer)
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
        let target = |(id, &goal)| Target { node: NodeId(id), goal, is_final: goal == Removed };
        let targets: Vec<_> = (1..).zip(goals).map(target).collect();
        let ready: BTreeSet<_> = ready.iter().copied().map(NodeId).collect();
        next_step(NodeId(1), from, &targets, &ready, &|node| ready.contains(node))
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
        assert_eq!(step(&three, &[Voter, Voter, Learner], &[3]), None);
        assert_eq!(
            step(&three, &[Removed, Voter, Voter], &[2, 3]),
            Some(Step::Transfer(NodeId(2)))
        );
    }
}
