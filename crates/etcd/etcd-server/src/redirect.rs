//! When a member sends its clients to the other members.
//!
//! A member that refuses and stays connected is worse than a dead one, since clients keep it in
//! their round robin. So a member that cannot serve, whatever the [`cause`], asks the other voters
//! at each tick whether they can. It redirects while one says so, or while it is cut off from a
//! majority that is not known to be down. `quorate-etcd-api` does the redirecting, which fails no
//! call that would have been served. See
//! `docs/decisions/0106-a-member-that-cannot-serve-redirects.md`.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use bytes::Bytes;
use prost::Message as _;
use quorate_etcd_proto::inspect::RaftResponse;
use quorate_host::nanoseconds;
use quorate_node::PeerMessage;
use quorate_raft::{Mono, NodeId};

use crate::messages::{Answer, Call, Capabilities};
use crate::shared::{Shared, TICK, redirect::RedirectFacts};

/// The id of the question whether a peer serves. No other call has it.
pub(crate) const CALL_ID: u64 = u64::MAX - 16;
/// A member lags if an entry is committed for this many [periods](period), and not applied.
const LAG_PERIODS: u32 = 2;
/// It then counts as lagging for this many more, so that a disk that stalls again and again does
/// not get its clients back each time.
const RECOVERY_PERIODS: u32 = 3;
/// A peer's answer counts for this many periods.
const ANSWER_PERIODS: u32 = 2;

/// The reason why a member cannot serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Paused,
    Conflict,
    OldCopy,
    Lagging,
    NotReady,
    NoLeader,
}

impl Cause {
    fn text(self) -> &'static str {
        match self {
            Self::Paused => crate::readiness::PAUSED,
            Self::Conflict => "its log conflicts with the leader's; use another member",
            Self::OldCopy => crate::readiness::OLD_COPY,
            Self::Lagging => "its log or its state does not keep up; use another member",
            Self::NotReady => "it is not ready; use another member",
            Self::NoLeader => "it knows no leader; use another member",
        }
    }

    /// Whether it is part of every start or election, and so counts only once it lasts.
    fn is_usual(self) -> bool {
        matches!(self, Self::NotReady | Self::NoLeader)
    }
}

/// Why this member can serve no write and no linearizable read now. Reads no file and takes no lock
/// of this module, so the Raft thread may ask.
pub(crate) fn cause(shared: &Shared) -> Option<Cause> {
    if !shared.redirect.has_port.load(Relaxed) {
        None
    } else if shared.readiness.is_closed() {
        Some(Cause::Paused)
    } else if shared.replica.has_conflict() {
        Some(Cause::Conflict)
    } else if shared.old_copy.is_without_vote() {
        Some(Cause::OldCopy)
    } else if !shared.readiness.serves() {
        Some(Cause::NotReady)
    } else if shared.redirect.lags.load(Relaxed) || shared.replica.receives_snapshot() {
        Some(Cause::Lagging)
    } else {
        shared.replica.status.leader().is_none().then_some(Cause::NoLeader)
    }
}

/// The unit of this module's times: an election timeout, but no less than the usual one.
fn period(shared: &Shared) -> Duration {
    shared.config.election_timeout.max(5 * TICK)
}

/// Asks the peers if that is due, and decides. To be called at each tick.
pub(crate) fn tick(shared: &Shared) {
    if !shared.redirect.has_port.load(Relaxed) {
        return;
    }
    let members = shared.replica.members();
    let mut facts = shared.redirect.facts.lock();
    let now = shared.host.clock.now();
    let is_within = |at: Mono, time: Duration| now.since(at) < nanoseconds(time);
    let period = period(shared);
    let is_lagging_now = observe_lag(shared, &mut facts, now);
    let Some(cause) = cause(shared) else {
        facts.unable_since = None;
        return shared.redirect.set(false, "");
    };
    shared.host.idleness.note_work();
    let since = *facts.unable_since.get_or_insert(now);
    let has_lasted = !is_within(since, period);
    let counts = |at: Mono| is_within(at, period * ANSWER_PERIODS);
    let has_other = facts.peer_served_at.is_some_and(counts);
    facts.answered_at.retain(|_, at| counts(*at));
    let others = || members.voters.iter().filter(|it| **it != shared.host.identity.me);
    let is_heard = |voter| facts.gone.contains(voter) || facts.answered_at.contains_key(voter);
    let silent = others().filter(|voter| !is_heard(*voter)).count();
    let is_cut_off = has_lasted && silent > members.voters.len() / 2;
    let is_due = has_lasted || !cause.is_usual() || shared.redirect.is_on();
    shared.redirect.set(is_due && (has_other || is_cut_off), cause.text());
    drop(facts);
    // Watchers miss nothing by waiting, and not every client resumes, so they are moved last.
    let is_stale = cause != Cause::Lagging || is_lagging_now;
    if has_other && is_stale && !is_within(since, shared.request_timeout()) {
        shared.watches.end_streams(cause.text());
    }
    for voter in others() {
        let body = Call::Inspect.encode();
        shared.host.send(*voter, PeerMessage::ServiceRequest { id: CALL_ID, body });
    }
}

/// Updates whether the member counts as lagging. Returns whether it lags at this moment.
fn observe_lag(shared: &Shared, facts: &mut RedirectFacts, now: Mono) -> bool {
    let status = &shared.replica.status;
    let has_passed = |at: Mono, periods| now.since(at) >= nanoseconds(period(shared) * periods);
    let commit = status.commit();
    let applied = status.applied();
    let waiting = facts.unapplied.filter(|(index, _)| applied < *index);
    // The time of a start or a pause is no lag.
    let serves = shared.readiness.serves();
    facts.unapplied = waiting.or((applied < commit).then_some((commit, now))).filter(|_| serves);
    let hangs = shared.host.log_busy_for().is_some_and(|busy| busy >= period(shared));
    let lags = hangs || facts.unapplied.is_some_and(|(_, at)| has_passed(at, LAG_PERIODS));
    facts.lagged_at = lags.then_some(now).or(facts.lagged_at);
    facts.lagged_at.take_if(|at| has_passed(*at, RECOVERY_PERIODS));
    shared.redirect.lags.store(facts.lagged_at.is_some(), Relaxed);
    lags
}

/// Takes a peer's answer to the question with [`CALL_ID`].
pub(crate) fn take_reply(shared: &Shared, from: NodeId, body: Bytes) {
    let Some(Answer::Inspected(encoded)) = Answer::decode(body) else { return };
    // Releases up to 0.6.0 tell only whether they know a leader.
    let has_leader = RaftResponse::decode(&*encoded).is_ok_and(|it| it.leader != 0);
    let serves = |peer: &Capabilities| !from.is_witness() && has_leader && !peer.cannot_serve;
    let serving = Capabilities::decode(encoded).ok().filter(serves);
    let mut facts = shared.redirect.facts.lock();
    let now = shared.host.clock.now();
    facts.answered_at.insert(from, now);
    facts.consultable.take_if(|it| *it == from);
    if let Some(peer) = serving {
        facts.peer_served_at = Some(now);
        facts.consultable = peer.is_consultable.then_some(from).or(facts.consultable);
    }
}

/// Notes that a peer's process runs.
pub(crate) fn peer_connected(shared: &Shared, peer: NodeId) {
    shared.redirect.facts.lock().gone.remove(&peer);
}

/// Notes that a peer's process has ended.
pub(crate) fn peer_gone(shared: &Shared, peer: NodeId) {
    shared.redirect.facts.lock().gone.insert(peer);
}
