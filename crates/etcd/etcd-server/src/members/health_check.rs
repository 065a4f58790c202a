//! Fresh evidence for a change of members or of the leader.
//!
//! A recent heartbeat says nothing about a member that died after it, and a share of the commit
//! index says nothing about the bytes that are still missing. So the leader asks the members
//! concerned after the request has arrived ([`Call::Inspect`], which every release answers). A
//! member is healthy if it answers, follows this leader, and durably holds everything that was
//! committed when the check began. Members that lag are asked again at each tick, for one election
//! timeout (Raft thesis 4.2.1). A member whose disk hangs answers too, so for a change of members
//! other than a promotion the leader appends an entry without effect, which a healthy member must
//! have stored.
//!
//! A member that fails between its answer and the commit of the change is not noticed.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use bytes::Bytes;
use prost::Message as _;
use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::Command;
use quorate_etcd_proto::{etcdserverpb::LeaseCheckpointRequest, inspect::RaftResponse};
use quorate_host::{
    Inspection, Waiter,
    oneshot::{Slot, Wait, WakeBatch},
};
use quorate_node::{PeerMessage, Scope};
use quorate_raft::{Index, NodeId};

use crate::messages::{Answer, Call};
use crate::shared::TICK;
use crate::shared::{Check, Failure, Healthy, Requirement, Shared, server_error};

/// How many checks may run at a time. Further requests are tried again.
const CHECKS_MAX: usize = 64;
/// How long a member without a connection is waited for: the longest pause between two dials, and
/// a handshake.
const RECONNECT_WAIT: Duration = Duration::from_millis(600);

/// Begins a check at the leader, which `seen` shows as it was after the request arrived. `done` is
/// called on any thread and must not block.
pub(crate) fn begin(
    shared: &Arc<Shared>,
    seen: &Inspection,
    requirement: Requirement,
    done: impl FnOnce(&Arc<Shared>, Result<Healthy, Failure>) + Send + 'static,
) {
    let healthy = Healthy::from([(shared.host.identity.me, seen.applied)]);
    if requirement.judge(|node| healthy.contains_key(&node)).is_ok() {
        return done(shared, Ok(healthy));
    }
    let mut checks = shared.health_checks.running.lock();
    if checks.len() >= CHECKS_MAX || shared.health_checks.is_stopped.load(SeqCst) {
        drop(checks);
        return done(shared, Err(Failure::Aborted));
    }
    let Inspection { term, commit, applied, .. } = *seen;
    let began = shared.host.clock.now();
    let done = Box::new(done);
    let id = shared.calls.next_id();
    // A waiting learner is checked again and again, which must not fill the log.
    let probes = !requirement.voters.is_empty() && requirement.candidate.is_none();
    let probe = if probes { seen.last.index.next() } else { Index(0) };
    checks.insert(id, Check { requirement, term, commit, applied, probe, began, healthy, done });
    drop(checks);
    if probes {
        let server = Arc::downgrade(shared);
        let ask_again = move |_| {
            if let Some(server) = server.upgrade() {
                advance(&server, id);
            }
        };
        let nothing = Command::LeaseCheckpoint(LeaseCheckpointRequest::default());
        shared.propose(&nothing, Scope::LeaderOf(term), Some(Waiter::Call(Box::new(ask_again))));
    }
    advance(shared, id);
}

/// Waits until `to` is fit to take over. A transfer refuses writes until its target has the whole
/// log, so one to a dead or lagging member would stop the cluster for an election timeout.
///
/// # Errors
/// The member is down or lags, or this one no longer leads.
pub(crate) async fn transferee(shared: &Arc<Shared>, to: NodeId) -> Result<(), ServerError> {
    let inspected = Slot::here();
    shared.replica.inspect(Waiter::Task(Arc::clone(&inspected)));
    let seen = Wait(inspected).await.map_err(server_error)?;
    let checked = Slot::here();
    let slot = Arc::clone(&checked);
    let requirement = Requirement { candidate: Some(to), ..Requirement::default() };
    begin(shared, &seen, requirement, move |_, outcome| {
        slot.fill(outcome, &mut WakeBatch::default());
    });
    match Wait(checked).await {
        Ok(_) => Ok(()),
        Err(Failure::Aborted) if shared.replica.status.leads() == Some(seen.term) => {
            Err(ServerError::TooManyRequests)
        }
        Err(Failure::Aborted) => Err(ServerError::NotLeader),
        Err(Failure::Candidate | Failure::Quorum) => Err(ServerError::TransferTimeout),
    }
}

/// Asks again, and ends the checks whose time is over. To be called at each tick.
pub(crate) fn tick(shared: &Arc<Shared>) {
    let ids: Vec<u64> = shared.health_checks.running.lock().keys().copied().collect();
    for id in ids {
        advance(shared, id);
    }
}

/// Aborts every check, now and later. One that answers another member holds the server, and would
/// keep it in memory for ever.
pub(crate) fn stop(shared: &Arc<Shared>) {
    shared.health_checks.is_stopped.store(true, SeqCst);
    let checks = std::mem::take(&mut *shared.health_checks.running.lock());
    for check in checks.into_values() {
        (check.done)(shared, Err(Failure::Aborted));
    }
}

/// Takes a member's reply. Returns the body if it belongs to no running check.
pub(crate) fn take_reply(
    shared: &Arc<Shared>,
    from: NodeId,
    id: u64,
    body: Bytes,
) -> Option<Bytes> {
    let mut checks = shared.health_checks.running.lock();
    let Some(check) = checks.get_mut(&id) else { return Some(body) };
    let Answer::Inspected(encoded) = Answer::decode(body)? else { return None };
    let report = RaftResponse::decode(encoded).ok()?;
    let follows = (report.term, report.leader) == (check.term.0, shared.host.identity.me.0);
    // Only the committed part of its log is known to match the leader's.
    let has_log =
        report.commit.min(report.durable) >= check.commit.0 && report.durable >= check.probe.0;
    let has_state = check.requirement.candidate != Some(from) || report.applied >= check.applied.0;
    if follows && has_log && has_state {
        check.healthy.insert(from, Index(report.applied));
    }
    check.requirement.judge(|node| check.healthy.contains_key(&node)).ok()?;
    let Check { healthy, done, .. } = checks.remove(&id)?;
    drop(checks);
    done(shared, Ok(healthy));
    None
}

/// Asks the members that are not known to be healthy, or ends the check if it can't pass.
fn advance(shared: &Arc<Shared>, id: u64) {
    let checks = shared.health_checks.running.lock();
    let Some(check) = checks.get(&id) else { return };
    let requirement = check.requirement.clone();
    let term = check.term;
    let mut hopeful: BTreeSet<NodeId> = check.healthy.keys().copied().collect();
    let age = shared.host.clock.elapsed(check.began);
    drop(checks);
    shared.host.idleness.note_work();
    let outcome = if shared.replica.status.leads() == Some(term) {
        if age < shared.config.election_timeout.max(2 * TICK) {
            for node in &requirement.members() - &hopeful {
                let question = PeerMessage::ServiceRequest { id, body: Call::Inspect.encode() };
                if shared.host.send(node, question) || age < RECONNECT_WAIT {
                    hopeful.insert(node);
                }
            }
        }
        requirement.judge(|node| hopeful.contains(&node))
    } else {
        Err(Failure::Aborted)
    };
    let Err(failure) = outcome else { return };
    let ended = shared.health_checks.running.lock().remove(&id);
    if let Some(check) = ended {
        (check.done)(shared, Err(failure));
    }
}
