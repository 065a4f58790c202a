//! The leader's background work: it moves the membership towards the records, one safe step at a
//! time, and records the end of a group's move or rebuild.
//!
//! The end of a move is final. The leader confirms its term before it records one, and every leader
//! of a further group reads the records anew before it adds a member. So no leader can act on an
//! epoch before one that has ended.
//!
//! A member whose disk is full or hangs still answers heartbeats. So before the voters change, the
//! leader appends a [`Probe`], and counts only the members that have stored it.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::SeqCst},
};

use quorate_host::{Inspection, SYSTEM_GROUP, Waiter};
use quorate_node::{MembershipChange, Scope};
use quorate_raft::{EntryId, GroupId, Index, Membership, Mono, NodeId, PeerView, Role, Term};

use super::{Group, Process, reports::GroupView, session_clock};
use crate::{
    command::{self, Command},
    replicated::{Change, Goal, GroupChange, Records, ReplicaChange},
};

/// A peer that is this close to the commit index, in entries, counts as caught up.
const CAUGHT_UP_ENTRIES: u64 = 1_000;
/// The shortest and the longest pause of a further group's leader that could take no step.
const PAUSE_NS: (u64, u64) = (20_000_000, 1_000_000_000);
/// The shortest and the longest time for which a probe shows that a member can store entries. It
/// doubles with each repetition, so that a slow member only delays a change.
const PROBE_NS: (u64, u64) = (3_000_000_000, 60_000_000_000);
/// The most groups that one member moves at a time. Each move costs reads of the records, changes
/// of members, an election and perhaps a snapshot.
pub(super) const MOVES_MAX: usize = 32;

/// Spaces the attempts at a move that is stuck, of which there may be a thousand.
#[derive(Debug, Default)]
pub(super) struct Pause {
    length_ns: u64,
    until: Mono,
    probe: Option<Probe>,
}

/// An entry that the leader has appended since it learned of `targets`.
#[derive(Debug)]
struct Probe {
    term: Term,
    targets: Vec<Target>,
    index: Index,
    at: Mono,
    valid_ns: u64,
}

impl Pause {
    fn probe_for(&self, seen: &Inspection, targets: &[Target]) -> Option<&Probe> {
        self.probe.as_ref().filter(|it| it.term == seen.term && it.targets == targets)
    }

    /// Takes the next entry of the log as the probe.
    fn begin_probe(&mut self, seen: &Inspection, targets: Vec<Target>, at: Mono) {
        let before_ns = self.probe_for(seen, &targets).map_or(0, |it| it.valid_ns);
        let valid_ns = (2 * before_ns).clamp(PROBE_NS.0, PROBE_NS.1);
        let index = seen.last.index.next();
        self.probe = Some(Probe { term: seen.term, targets, index, at, valid_ns });
    }

    /// The index that a member must have stored, and whether that is proof enough. An old probe
    /// still tells whether a new one is worth its entry.
    fn proof(&self, seen: &Inspection, targets: &[Target], now: Mono) -> (Index, bool) {
        match self.probe_for(seen, targets) {
            Some(probe) if now.since(probe.at) < probe.valid_ns => (probe.index, true),
            // The log may have refused it.
            Some(probe) => (probe.index.min(seen.last.index), false),
            None => (Index(0), false),
        }
    }

    /// Takes one of the `turns` for a move. One that is stuck needs none, and so delays no other.
    fn takes_turn(&self, turns: &mut usize) -> bool {
        self.length_ns == PAUSE_NS.1 || turns.checked_sub(1).map(|left| *turns = left).is_some()
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Change(Membership),
    /// The leader is to lose its vote, so it hands over to a successor that takes it.
    Transfer(NodeId),
    Probe,
}

/// The role that a replica is to get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Target {
    node: NodeId,
    goal: Goal,
    /// Its node was removed from the cluster, or it is to be rebuilt, which no later record undoes.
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
    let mut targets = Vec::new();
    for it in &records.members {
        let goal = if records.places(group.0, it.id) { it.goal } else { Goal::Removed };
        let is_final = !it.is_live() || records.lineage(group.0).rebuilding.contains(&it.node);
        let node = records.replica_on(group.0, it.node);
        targets.push(Target { node, goal: if is_final { Goal::Removed } else { goal }, is_final });
    }
    let awaits =
        |it: &Target| it.goal == Goal::Voter && !it.node.is_witness() && !it.is_reached(from);
    if targets.iter().any(awaits) || !records.lineage(group.0).rebuilding.is_empty() {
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
        self.reported(group).iter().any(|(_, GroupView { leads, membership })| {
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

/// One turn of a leader's work. With `keeps_removed`, removed nodes stay in the group as learners.
/// `turns` is the number of groups that may still move in this tick.
pub(super) fn tend(
    process: &Arc<Process>,
    group: &Arc<Group>,
    records: &Arc<Records>,
    keeps_removed: bool,
    turns: &mut usize,
) {
    session_clock::tend(process, group);
    let Some(term) = group.replica.status.leads() else { return };
    let id = group.replica.group;
    let from = group.replica.members();
    let mut aims = targets(records, id, &from);
    if keeps_removed {
        // A removed leader still hands over, since it may hear no more of the groups that it left.
        let demotes = process.host.command_version() >= command::PLACING_VERSION;
        let is_kept = |it: &Target| it.is_final && it.node != process.host.identity.me;
        aims.retain(|it| !is_kept(it) || (demotes && from.voters.contains(&it.node)));
        aims.iter_mut().filter(|it| is_kept(it)).for_each(|it| it.goal = Goal::Learner);
    }
    let unreached = || aims.iter().filter(|it| !it.is_reached(&from));
    let is_reached = group.is_open()
        && unreached().next().is_none()
        && from.lease_ms == lease_ms(process, &from);
    let vacated = Fact::of_rebuild(records, id.0, &from).filter(|_| group.is_open());
    let fact = vacated.or_else(|| Fact::of_move(process, records, id.0).filter(|_| is_reached));
    if (is_reached && fact.is_none())
        || (group.is_open() && !group.pause.lock().takes_turn(turns))
        || !from.voters_outgoing.is_empty()
        || process.host.clock.now() < group.pause.lock().until
        || group.is_changing.swap(true, SeqCst)
    {
        return;
    }
    let takes_vote = |it: &Target| it.goal != Goal::Voter && from.contains(it.node);
    let may_be_stale = unreached().any(|it| !it.is_final && (!group.is_first() || takes_vote(it)));
    let this = Arc::clone(process);
    let group = Arc::clone(group);
    let records = Arc::clone(records);
    if let Some(fact) = fact {
        return record(this, group, (term, from), fact);
    }
    if !may_be_stale || !group.is_open() {
        return plan(this, group, (term, from), aims);
    }
    let confirmed = move |read: Result<(), _>| match this.records().filter(|_| read.is_ok()) {
        Some(now) if group.is_first() && now.members == records.members => {
            plan(this, group, (term, from), aims);
        }
        Some(now) if now.groups.contains_key(&id.0) && this.is_current(&now, &group) => {
            let aims = targets(&now, id, &from);
            plan(this, group, (term, from), aims);
        }
        _ => take(group, from, None),
    };
    process.first.replica.read(Waiter::Call(Box::new(confirmed)));
}

/// What the records lack about a group.
#[derive(Clone, Copy, Debug)]
enum Fact {
    Placement(GroupChange),
    Vacated { node: NodeId, incarnation: u64 },
    Filled { epoch: u64, newest: u64 },
}

impl Fact {
    /// A replica that is to be rebuilt has left the membership `from`.
    fn of_rebuild(records: &Records, group: u64, from: &Membership) -> Option<Self> {
        let mut nodes = records.lineage(group).rebuilding.iter().copied();
        let node = nodes.find(|node| !from.contains(records.replica_on(group, *node)))?;
        Some(Self::Vacated { node, incarnation: records.incarnation(group, node) })
    }

    /// The group has the members that the records ask for.
    fn of_move(process: &Process, records: &Records, group: u64) -> Option<Self> {
        let lineage = records.lineage(group);
        let epoch = records.epoch(group);
        let filled = Self::Filled { epoch, newest: lineage.newest };
        if lineage.is_filling {
            return Some(filled);
        }
        records.placements.get(&group).filter(|it| !it.is_settled)?;
        if epoch == 0 {
            process.chooses(command::EPOCHS_VERSION).then_some(Self::Placement(GroupChange::Count))
        } else if process.chooses(command::LINEAGE_VERSION) {
            Some(filled)
        } else {
            Some(Self::Placement(GroupChange::Settle(epoch)))
        }
    }

    /// The change that records it, with the entry of the membership that the leader has `seen`.
    fn change(self, group: u64, seen: &Inspection) -> Change {
        let index = seen.voters_since;
        let run = seen.runs.iter().rfind(|first| first.index <= index);
        let at = run.map_or(seen.base, |first| EntryId { term: first.term, index });
        match self {
            Self::Placement(change) => Change::Group(group, change),
            Self::Vacated { node, incarnation } => {
                Change::Replicas(group, ReplicaChange::Vacated { node, incarnation, at })
            }
            Self::Filled { epoch, newest } => {
                Change::Replicas(group, ReplicaChange::Filled { epoch, newest, at })
            }
        }
    }
}

/// Proposes `fact`, if this member still leads in `term`, and `from` is committed and the newest.
fn record(process: Arc<Process>, group: Arc<Group>, (term, from): (Term, Membership), fact: Fact) {
    let reader = Arc::clone(&group.replica);
    let inspector = Arc::clone(&group.replica);
    let inspected = move |seen: Result<Inspection, quorate_host::Error>| {
        let seen = seen.ok().filter(|seen| {
            (seen.role, seen.term) == (Role::Leader, term)
                && seen.voters_since <= seen.applied
                && group.replica.members() == from
        });
        let Some(seen) = seen else { return take(group, from, None) };
        let change =
            Command::Change(process.seed().into(), fact.change(group.replica.group.0, &seen));
        let done = move |outcome: Result<Result<u64, _>, _>| {
            if !matches!(outcome, Ok(Ok(_))) {
                return take(group, from, None);
            }
            group.is_changing.store(false, SeqCst);
        };
        process.first.propose(&change, Scope::Anywhere, Some(Waiter::Call(Box::new(done))));
    };
    reader.read(Waiter::Call(Box::new(move |read| match read {
        Ok(()) => inspector.inspect(Waiter::Call(Box::new(inspected))),
        Err(error) => inspected(Err(error)),
    })));
}

/// Looks at the peers' progress, and takes the next step that is safe in `term`.
fn plan(
    process: Arc<Process>,
    group: Arc<Group>,
    (term, from): (Term, Membership),
    targets: Vec<Target>,
) {
    let replica = Arc::clone(&group.replica);
    let inspected = move |seen: Result<Inspection, _>| {
        let seen = seen.ok().filter(|seen| (seen.role, seen.term) == (Role::Leader, term));
        let step = seen.and_then(|seen| {
            let id = group.replica.group;
            let is_open = |node| {
                id == SYSTEM_GROUP || process.may_have_open(process.node_with(&group, node), id)
            };
            // A quiet leader calls a silent peer only once at its connection, when its replica may
            // be fenced. One without a vote never calls back, so a read sends another heartbeat.
            let is_awaited = |peer: &PeerView| {
                !peer.recent_active && from.learners.contains(&peer.node) && is_open(peer.node)
            };
            if !group.is_first() && seen.peers.iter().any(is_awaited) {
                group.replica.read_surely(Waiter::Call(Box::new(|_| ())));
            }
            let now = process.host.clock.now();
            let (stored, is_proven) = group.pause.lock().proof(&seen, &targets, now);
            let is_ready = |peer: &&PeerView| {
                // A closed or failed replica acknowledges too, but must not take a voter's place.
                peer.recent_active
                    && is_level(peer, &seen)
                    && peer.match_index >= stored
                    && (from.voters.contains(&peer.node) || is_open(peer.node))
            };
            let me = (seen.durable >= stored).then(|| group.replica.id());
            let mut ready: BTreeSet<_> =
                seen.peers.iter().filter(is_ready).map(|it| it.node).chain(me).collect();
            // A group that has no room anyway may need the change to get some.
            if process.has_room_with(&group, &from.voters) == Some(true) {
                ready.retain(|it| !process.is_full(process.node_with(&group, *it)));
            }
            // A successor without a state machine would hand over again, and so on for ever.
            let may_lead = |node: &NodeId| {
                let is_reachable =
                    seen.peers.iter().any(|it| it.node == *node && it.is_replicating());
                is_open(*node) && is_reachable && ready.contains(node) && !node.is_witness()
            };
            if !group.is_open() {
                // This leader would soon refuse all proposals.
                return seen.voters.into_iter().find(may_lead).map(Step::Transfer);
            }
            match next_step(group.replica.id(), &from, &targets, &ready, &may_lead) {
                Some(Step::Change(to)) if to.voters == from.voters => Some(Step::Change(to)),
                Some(_) if !is_proven => {
                    group.pause.lock().begin_probe(&seen, targets, now);
                    Some(Step::Probe)
                }
                Some(step) => Some(step),
                None => {
                    let to = Membership { lease_ms: lease_ms(&process, &from), ..from.clone() };
                    (to != from).then_some(Step::Change(to))
                }
            }
        });
        take(group, from, step);
    };
    replica.inspect(Waiter::Call(Box::new(inspected)));
}

/// Whether `peer` has caught up.
pub(super) fn is_level(peer: &PeerView, seen: &Inspection) -> bool {
    let matched = peer.match_index.0;
    matched > 0 && matched + CAUGHT_UP_ENTRIES >= seen.commit.0
}

fn take(group: Arc<Group>, from: Membership, step: Option<Step>) {
    let mut pause = group.pause.lock();
    if matches!(step, Some(Step::Change(_) | Step::Probe)) || group.is_first() {
        (pause.length_ns, pause.until) = Default::default();
    } else {
        pause.length_ns = (2 * pause.length_ns).clamp(PAUSE_NS.0, PAUSE_NS.1);
        pause.until = group.replica.host.clock.now().after(pause.length_ns);
    }
    drop(pause);
    match step {
        Some(Step::Change(to)) => {
            let replica = Arc::clone(&group.replica);
            // The next turn repeats a change that failed.
            let done = Box::new(move |_| group.is_changing.store(false, SeqCst));
            return replica.change_members(MembershipChange { from, to }, Waiter::Call(done));
        }
        Some(Step::Transfer(to)) => group.replica.transfer_leader(to),
        Some(Step::Probe) => {
            let news = Arc::clone(&group.news);
            let done = Waiter::Call(Box::new(move |_| news.wake_ticker()));
            group.propose(&Command::NOTHING, Scope::Anywhere, Some(done));
        }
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
        let running = to.voters.intersection(ready);
        let witnesses = to.voters.iter().filter(|node| node.is_witness());
        2 * running.count() > to.voters.len() && 2 * witnesses.count() <= to.voters.len()
    };
    // Voters leave together, since the second may have just failed, and be needed after the first.
    let mut remaining = from.clone();
    remaining
        .voters
        .retain(|node| !unreached().any(|it| (it.node, it.goal) == (*node, Goal::Removed)));
    let promotions = unreached().filter(|it| it.goal == Goal::Voter && ready.contains(&it.node));
    promotions.chain(unreached().filter(|it| it.goal != Goal::Voter)).find_map(|target| {
        let mut to = from.clone();
        if to.learners.remove(&target.node) {
            to.voters.insert(target.node);
        } else if target.goal == Goal::Removed && is_viable(&remaining) {
            to.clone_from(&remaining);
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
        if to.voters.contains(&me) {
            return Some(Step::Change(to));
        }
        let stays = |it: &&Target| it.goal == Goal::Voter && to.voters.contains(&it.node);
        // A rebuild does not wait for a move, so a voter that leaves later may lead meanwhile.
        let kept =
            to.voters.iter().copied().filter(|node| targets.iter().all(|it| it.node != *node));
        let mut successors = targets.iter().filter(stays).map(|it| it.node).chain(kept);
        successors.find(may_lead).map(Step::Transfer)
    })
}

#[cfg(test)]
mod tests;
