//! Membership changes, which the leader makes.
//!
//! 1. The leader plans the change and runs a [health check](super::health_check) to show that the
//!    new voters have a quorum. If another change runs during the check, it plans again. The
//!    requester may lose its permission meanwhile, so that is checked again afterwards.
//! 2. A new member's URLs go into the log first, so that all members can reach it once it joins.
//! 3. The membership changes (Raft paper 6). A future voter starts as a learner, which does not
//!    affect the quorum, and the leader promotes it when it has caught up.
//!
//! One change runs at a time. A retried change is applied once, since the member that first
//! received the request chose its id.
//!
//! Source: etcd `server/etcdserver/server.go`, `AddMember` and related functions.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::SeqCst},
};

use quorate_etcd_api::backend::{MembersChange, MembersError};
use quorate_etcd_kv::{Command, MemberAttributes, MemberInfo};
use quorate_etcd_member::Bug;
use quorate_etcd_proto::etcdserverpb::Member;
use quorate_host::{Error, Inspection, Waiter};
use quorate_node::{ChangeError, MembershipChange, Scope};
use quorate_raft::{Membership, NodeId, PeerView, Role, Term};

use super::{are_free, health_check, strict_reconfig};
use crate::members;
use crate::messages::{ChangeOutcome, ForwardedChange, Requester};
use crate::shared::{Failure, Healthy, Requirement, Shared};

/// The most learners that await automatic promotion.
const WAITING_MAX: usize = 16;
/// How many URLs a member may have, and how long each may be, in bytes.
const PEER_URLS_MAX: (usize, usize) = (16, 300);

/// A change as the leader makes it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Plan {
    /// The member records to commit before the change.
    infos: Vec<MemberInfo>,
    /// The new membership; `None`: unchanged.
    target: Option<Membership>,
    /// The replaced member, which must be down.
    gone: Option<NodeId>,
    /// The member that is removed or replaced.
    removed: Option<NodeId>,
    /// Which members must be healthy.
    requirement: Requirement,
}

/// Makes a change if this node leads. A requester that has lost its right, or relies on a removed
/// member, gets [`ChangeOutcome::TryAgain`], and the reason at its next try.
pub(crate) fn make(
    shared: &Arc<Shared>,
    asked: ForwardedChange,
    done: impl FnOnce(ChangeOutcome) + Send + 'static,
) {
    if shared.changes_members.swap(true, SeqCst) {
        return done(ChangeOutcome::TryAgain);
    }
    let server = Arc::clone(shared);
    let seen = move |seen: Result<Inspection, Error>| {
        let Some(seen) = seen.ok().filter(|seen| seen.role == Role::Leader) else {
            return finish(&server, ChangeOutcome::TryAgain, done);
        };
        let plans = Arc::clone(&server);
        // Planning reads the state, which the Raft thread that runs this callback must not do.
        server.host.beside(Box::new(move |has_room| {
            if !has_room {
                return finish(&plans, ChangeOutcome::TryAgain, done);
            }
            let list = members::list(&plans);
            let membership = plans.replica.members();
            let learners = Learners::count(&plans, &membership);
            // The change is made only from this membership, so no other removal can come between.
            let is_supported = asked.has_support_in(&membership);
            let ForwardedChange { id, change, requester, .. } = asked;
            let planned = plan(&list, &membership, &learners, id, change);
            match planned.and_then(|plan| check_screened(&plans, plan)) {
                Ok(_) if !is_supported => finish(&plans, ChangeOutcome::TryAgain, done),
                Ok(plan) => check_health(&plans, &seen, membership, plan, requester, done),
                Err(error) => finish(&plans, ChangeOutcome::Refused(error), done),
            }
        }));
    };
    shared.replica.inspect(Waiter::Call(Box::new(seen)));
}

/// The addition of a member in the role of `old`, if the leader would make it after removing `old`.
pub(crate) fn plan_successor(
    shared: &Shared,
    old: NodeId,
    peer_urls: Vec<String>,
) -> Result<MembersChange, MembersError> {
    let list = members::list(shared);
    let before = shared.replica.members();
    let learners = Learners::count(shared, &before);
    let is_learner = before.learners.contains(&old) && !learners.waiting.contains(&old);
    let addition = MembersChange::Add { peer_urls, is_learner, is_witness: old.is_witness() };
    let removal = plan(&list, &before, &learners, old.0, MembersChange::Remove(old.0))?;
    let after = removal.target.unwrap_or(before);
    // The old id stands in for the new one: it is free by then, and says whether it is a witness.
    let planned = plan(&list, &after, &Learners::count(shared, &after), old.0, addition.clone())?;
    check_screened(shared, planned)?;
    strict_reconfig::check_among(shared, &after.voters, &addition)?;
    Ok(addition)
}

/// Refuses what the other members of an accountable cluster would not take or serve.
fn check_screened(shared: &Shared, plan: Plan) -> Result<Plan, MembersError> {
    if let Some(account) = &shared.account
        && let Some(target) = &plan.target
    {
        if plan.infos.iter().any(|info| NodeId(info.id).is_witness()) {
            return Err(MembersError::TooManyWitnesses);
        }
        // A joint configuration may name one more voter.
        if target.members().len() >= account.members_max() && plan.removed.is_none() {
            return Err(MembersError::TooManyLearners);
        }
    }
    Ok(plan)
}

/// Lets the next change begin, and answers.
fn finish(shared: &Shared, changed: ChangeOutcome, done: impl FnOnce(ChangeOutcome)) {
    shared.changes_members.store(false, SeqCst);
    done(changed);
}

/// Executes a plan once its health check has passed. A check may take an election timeout, and
/// blocks no other change meanwhile.
fn check_health(
    shared: &Arc<Shared>,
    seen: &Inspection,
    from: Membership,
    plan: Plan,
    requester: Requester,
    done: impl FnOnce(ChangeOutcome) + Send + 'static,
) {
    if requester.has_lost_right(shared) {
        return finish(shared, ChangeOutcome::TryAgain, done);
    }
    let term = seen.term;
    let removes_other = plan.removed.is_some_and(|old| old != shared.host.identity.me);
    let is_unchecked = removes_other && shared.makes(Bug::RemovalUnchecked);
    if plan.requirement == Requirement::default() || is_unchecked {
        return execute(shared, term, from, plan, done);
    }
    let begun = shared.changes_begun.load(SeqCst);
    shared.changes_members.store(false, SeqCst);
    health_check::begin(shared, seen, plan.requirement.clone(), move |shared, outcome| {
        let healthy = match outcome {
            Ok(healthy) => healthy,
            Err(Failure::Candidate) => {
                return done(ChangeOutcome::Refused(MembersError::LearnerNotReady));
            }
            Err(Failure::Quorum) => {
                return done(ChangeOutcome::Refused(MembersError::NotEnoughStarted));
            }
            Err(Failure::Aborted) => return done(ChangeOutcome::TryAgain),
        };
        if shared.changes_members.swap(true, SeqCst) {
            return done(ChangeOutcome::TryAgain);
        }
        if shared.changes_begun.load(SeqCst) != begun || requester.has_lost_right(shared) {
            return finish(shared, ChangeOutcome::TryAgain, done);
        }
        if plan.removed == Some(shared.host.identity.me) {
            // The caller asks again, and the next leader removes this one.
            if let Some(successor) = furthest(&healthy, &plan.requirement.voters) {
                shared.replica.transfer_leader(successor);
            }
            return finish(shared, ChangeOutcome::TryAgain, done);
        }
        execute(shared, term, from, plan, done);
    });
}

/// The healthy voter with data that has applied most.
fn furthest(healthy: &Healthy, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
    let able = healthy.iter().filter(|(node, _)| voters.contains(node) && !node.is_witness());
    able.max_by_key(|(_, applied)| **applied).map(|(node, _)| *node)
}

fn execute(
    shared: &Arc<Shared>,
    term: Term,
    from: Membership,
    plan: Plan,
    done: impl FnOnce(ChangeOutcome) + Send + 'static,
) {
    shared.changes_begun.fetch_add(1, SeqCst);
    let server = Arc::clone(shared);
    let removed = plan.removed;
    note(shared, term, from, plan, move |changed| {
        if let Some(old) = removed.filter(|_| changed == ChangeOutcome::Done) {
            members::note_removed(&server, old.0);
        }
        finish(&server, changed, done);
    });
}

/// Promotes one learner that awaits its vote, if it has caught up. A leader calls this
/// periodically, and each call tries another learner, since some may never start.
pub(crate) fn promote_ready(shared: &Arc<Shared>, turn: usize) {
    let mut waiting = members::awaiting_vote(shared);
    waiting.retain(|node| !shared.advice.demoted.lock().contains(node));
    waiting.retain(|node| !shared.health_checks.has_candidate(*node));
    let Some(NodeId(id)) =
        turn.checked_rem(waiting.len()).and_then(|turn| waiting.into_iter().nth(turn))
    else {
        return;
    };
    let requester = Requester::Member(shared.host.identity.me);
    let change = MembersChange::Promote(id);
    make(
        shared,
        ForwardedChange { id, change, requester, relies_on: Vec::new() },
        move |changed| {
            if changed == ChangeOutcome::Done {
                tracing::info!(
                    member = format!("{id:x}"),
                    "the learner has caught up, and is promoted to a voter"
                );
            }
        },
    );
}

/// Turns read leases on or off to match this member's configuration. A leader calls this
/// periodically.
pub(crate) fn set_lease(shared: &Arc<Shared>) {
    let from = shared.replica.members();
    // Less than an election timeout, so that a new leader never has to wait. A sole voter needs no
    // lease.
    let lease_ms = shared.config.election_timeout.as_millis() * 7 / 8;
    let wanted = shared.config.read_leases && from.voters.len() > 1;
    let lease_ms = if wanted { u32::try_from(lease_ms).unwrap_or(0) } else { 0 };
    let is_changing = !from.voters_outgoing.is_empty();
    if from.lease_ms == lease_ms || is_changing || shared.changes_members.swap(true, SeqCst) {
        return;
    }
    let to = Membership { lease_ms, ..from.clone() };
    let server = Arc::clone(shared);
    let then = move |changed: Result<(), Error>| {
        server.changes_members.store(false, SeqCst);
        if changed.is_ok() {
            tracing::info!(lease_ms, "read leases: 0 for none");
        }
    };
    let change = MembershipChange { from, to };
    shared.replica.change_members(change, Waiter::Call(Box::new(then)));
}

/// The learners, by the purpose for which they were added.
#[derive(Clone, Debug)]
struct Learners {
    /// Those added as learners.
    asked: usize,
    asked_max: usize,
    /// Those added as voters, which await promotion.
    waiting: BTreeSet<NodeId>,
}

impl Learners {
    fn count(shared: &Shared, membership: &Membership) -> Self {
        let waiting = &members::awaiting_vote(shared) & &membership.learners;
        let asked = membership.learners.len() - waiting.len();
        Self { asked, asked_max: shared.config.learners_max, waiting }
    }
}

/// The voter that is the likeliest to take over.
pub(crate) fn successor(seen: &Inspection) -> Option<NodeId> {
    Some(successors(seen).max_by_key(|peer| peer.successor_rank())?.node)
}

/// The peers that could take over.
pub(crate) fn successors(seen: &Inspection) -> impl Iterator<Item = &PeerView> {
    let may_lead = |node: NodeId| seen.voters.contains(&node) && !node.is_witness();
    seen.peers
        .iter()
        .filter(move |peer| (peer.is_replicating() || peer.recent_active) && may_lead(peer.node))
}

fn plan(
    list: &[Member],
    membership: &Membership,
    learners: &Learners,
    id: u64,
    change: MembersChange,
) -> Result<Plan, MembersError> {
    let node = NodeId(id);
    let is_member = membership.contains(node);
    let mut target = membership.clone();
    let info = MemberInfo { id, ..MemberInfo::default() };
    let mut infos = Vec::new();
    let mut gone = None;
    let mut removed = None;
    let mut requirement = Requirement::default();
    match change {
        // A retry after the answer was lost.
        MembersChange::Add { .. } if is_member => return Ok(Plan::default()),
        MembersChange::Add { peer_urls, is_learner, .. } => {
            check_urls(list, id, &peer_urls)?;
            if node.is_witness() && !has_room_for_witness(membership) {
                return Err(MembersError::TooManyWitnesses);
            }
            let is_full = is_learner && learners.asked >= learners.asked_max;
            if is_full || learners.waiting.len() >= WAITING_MAX {
                return Err(MembersError::TooManyLearners);
            }
            infos.push(MemberInfo { peer_urls, votes_when_ready: !is_learner, ..info });
            target.learners.insert(node);
        }
        MembersChange::Update { peer_urls, .. } => {
            if !is_member {
                return Err(MembersError::NotFound);
            }
            check_urls(list, id, &peer_urls)?;
            // The member may be out of reach until it has restarted there. With one or two voters
            // no member can be spared, and a refusal would leave no way to move one.
            let moves = list.iter().any(|one| one.id == id && one.peer_ur_ls != peer_urls);
            if moves && target.voters.contains(&node) && target.voters.len() > 2 {
                requirement.voters.clone_from(&target.voters);
                requirement.without = Some(node);
            }
            infos.push(MemberInfo { peer_urls, ..info });
        }
        MembersChange::Remove(_) => {
            if !is_member {
                return Err(MembersError::NotFound);
            }
            target.learners.remove(&node);
            if target.voters.remove(&node) {
                requirement = Requirement { leaving: Some(node), ..quorum_of(&target)? };
            }
            removed = Some(node);
        }
        MembersChange::Demote(_) => {
            if !is_member {
                return Err(MembersError::NotFound);
            }
            if target.voters.remove(&node) {
                target.learners.insert(node);
                requirement = Requirement { leaving: Some(node), ..quorum_of(&target)? };
                target.voters_outgoing.clone_from(&membership.voters);
            }
        }
        MembersChange::Promote(_) => {
            if !is_member {
                return Err(MembersError::NotFound);
            }
            if !target.learners.remove(&node) {
                return Err(MembersError::NotLearner);
            }
            target.voters.insert(node);
            let witnesses = target.voters.iter().filter(|node| node.is_witness()).count();
            if node.is_witness() && 2 * witnesses >= target.voters.len() {
                return Err(MembersError::LearnerNotReady);
            }
            requirement = Requirement { candidate: Some(node), ..quorum_of(&target)? };
        }
        // A retry, as for `Add`.
        MembersChange::Replace(_) if is_member => return Ok(Plan::default()),
        MembersChange::Replace(old) => {
            let listed = list.iter().find(|member| member.id == old);
            let peer_urls = listed.ok_or(MembersError::NotFound)?.peer_ur_ls.clone();
            let had_vote = target.voters.remove(&NodeId(old));
            if had_vote {
                requirement = Requirement { leaving: Some(NodeId(old)), ..quorum_of(&target)? };
            }
            target.learners.remove(&NodeId(old));
            target.learners.insert(node);
            (gone, removed) = (Some(NodeId(old)), Some(NodeId(old)));
            let votes_when_ready = had_vote || learners.waiting.contains(&NodeId(old));
            infos.push(MemberInfo { peer_urls, votes_when_ready, ..info });
        }
    }
    infos.extend(removed.and_then(|old| proof_of_membership(list, old)));
    let target = Some(target).filter(|target| target != membership);
    Ok(Plan { infos, target, gone, removed, requirement })
}

/// The record that a member needs before its removal, if it may never have published its
/// attributes. Peers tell a former member by them, should this leader fail before the tombstone.
fn proof_of_membership(list: &[Member], old: NodeId) -> Option<MemberInfo> {
    let listed = list.iter().find(|one| one.id == old.0 && one.client_ur_ls.is_empty())?;
    let attributes = MemberAttributes { name: listed.name.clone(), client_urls: Vec::new() };
    Some(MemberInfo { id: old.0, attributes: Some(attributes), ..MemberInfo::default() })
}

/// Whether most voters would still have data with one more witness. Two members that need each
/// other are less available than one alone.
fn has_room_for_witness(membership: &Membership) -> bool {
    let all = membership.voters.iter().chain(&membership.learners);
    let witnesses = 1 + all.filter(|node| node.is_witness()).count();
    let with_data = membership.voters.iter().filter(|node| !node.is_witness()).count();
    witnesses < with_data
}

fn check_urls(list: &[Member], id: u64, peer_urls: &[String]) -> Result<(), MembersError> {
    // The scheme has no effect: members with TLS dial all peers with TLS.
    let is_address = |(host, port): (&str, &str)| !host.is_empty() && port.parse::<u16>().is_ok();
    let is_url = |url: &String| {
        let names_place = match url.split_once("://") {
            Some(("http" | "https", place)) => place.rsplit_once(':').is_some_and(is_address),
            Some(("unix" | "unixs", path)) => !path.is_empty(),
            _ => false,
        };
        names_place && url.len() <= PEER_URLS_MAX.1 && !url.contains(char::is_control)
    };
    if peer_urls.is_empty() || peer_urls.len() > PEER_URLS_MAX.0 || !peer_urls.iter().all(is_url) {
        return Err(MembersError::BadUrls);
    }
    if are_free(list, id, peer_urls) { Ok(()) } else { Err(MembersError::UrlExists) }
}

/// Requires a healthy majority of the voters of `target`, of which one must have data.
fn quorum_of(target: &Membership) -> Result<Requirement, MembersError> {
    if target.voters.iter().all(|node| node.is_witness()) {
        return Err(MembersError::NotEnoughStarted);
    }
    Ok(Requirement { voters: target.voters.clone(), ..Requirement::default() })
}

/// Commits the plan's member records, then changes the membership.
fn note(
    shared: &Arc<Shared>,
    term: Term,
    from: Membership,
    mut plan: Plan,
    done: impl FnOnce(ChangeOutcome) + Send + 'static,
) {
    let Some(info) = plan.infos.pop() else {
        return match plan.gone {
            Some(gone) => change_without(shared, gone, from, plan.target, done),
            None => change(shared, from, plan.target, done),
        };
    };
    let server = Arc::clone(shared);
    let then = move |noted: Result<_, Error>| match noted {
        Ok(_) => note(&server, term, from, plan, done),
        Err(error) if error.has_no_effect() => done(ChangeOutcome::TryAgain),
        Err(_) => done(ChangeOutcome::Unknown),
    };
    let then = Waiter::Call(Box::new(then));
    shared.propose(&Command::MemberInfo(info), Scope::LeaderOf(term), Some(then));
}

/// Changes the membership, unless `gone` is active again or the others lack a quorum for the
/// committed entries without it.
fn change_without(
    shared: &Arc<Shared>,
    gone: NodeId,
    from: Membership,
    target: Option<Membership>,
    done: impl FnOnce(ChangeOutcome) + Send + 'static,
) {
    let server = Arc::clone(shared);
    let seen = move |seen: Result<Inspection, Error>| {
        let is_safe = |seen: &Inspection| {
            let has_all = |peer: &&PeerView| peer.recent_active && peer.match_index >= seen.commit;
            let voters = target.as_ref().map_or(&from.voters, |target| &target.voters);
            let whole =
                seen.peers.iter().filter(has_all).filter(|peer| voters.contains(&peer.node));
            let is_back = seen.peers.iter().any(|peer| peer.node == gone && peer.recent_active);
            // The leader is one of them.
            seen.role == Role::Leader && !is_back && 2 * (whole.count() + 1) > voters.len()
        };
        if seen.as_ref().is_ok_and(is_safe) {
            change(&server, from, target, done);
        } else {
            done(ChangeOutcome::TryAgain);
        }
    };
    shared.replica.inspect(Waiter::Call(Box::new(seen)));
}

fn change(
    shared: &Arc<Shared>,
    from: Membership,
    target: Option<Membership>,
    done: impl FnOnce(ChangeOutcome) + Send + 'static,
) {
    let Some(to) = target else { return done(ChangeOutcome::Done) };
    let then = move |outcome: Result<(), Error>| {
        done(match outcome {
            Ok(()) => ChangeOutcome::Done,
            // For example, removing the last voter.
            Err(Error::Change(ChangeError::Impossible(_))) => {
                ChangeOutcome::Refused(MembersError::NotEnoughStarted)
            }
            Err(error) if error.has_no_effect() => ChangeOutcome::TryAgain,
            Err(_) => ChangeOutcome::Unknown,
        });
    };
    let change = MembershipChange { from, to };
    shared.replica.change_members(change, Waiter::Call(Box::new(then)));
}
