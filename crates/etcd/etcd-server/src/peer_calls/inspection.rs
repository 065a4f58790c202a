//! Reports of a member's Raft state, as `quorate ctl endpoint invariants` reads them.

use std::{sync::Arc, time::Duration};

use prost::Message as _;
use quorate_duties::Features;
use quorate_etcd_api::{
    backend::{MembersError, ServerError},
    handle::clients::tikv_common_names,
};
use quorate_etcd_kv::{COMMAND_VERSION, auth::NAMED_CLIENTS_MAX};
use quorate_etcd_proto::inspect::{self, RaftResponse};
use quorate_host::{Inspection, Waiter};
use quorate_raft::{EntryId, NodeId, Role};

use super::dispatch::call_once;
use crate::messages::{Answer, Call, Capabilities};
use crate::shared::Shared;

/// Asks a witness, which clients cannot reach.
pub(crate) async fn ask_witness(
    shared: &Arc<Shared>,
    witness: NodeId,
) -> Result<RaftResponse, ServerError> {
    if !witness.is_witness() || !shared.replica.members().contains(witness) {
        return Err(ServerError::Members(MembersError::NotFound));
    }
    ask(shared, witness, shared.config.election_timeout).await.ok_or(ServerError::Timeout)
}

/// Asks any member, including this one.
pub(crate) async fn ask(
    shared: &Arc<Shared>,
    member: NodeId,
    timeout: Duration,
) -> Option<RaftResponse> {
    let Answer::Inspected(encoded) = call_once(shared, member, Call::Inspect, timeout).await?
    else {
        return None;
    };
    RaftResponse::decode(encoded).ok()
}

/// A member's answer to the question for its features.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReportedFeatures {
    Silent,
    /// It runs 0.2.0 or an earlier release.
    Unreported,
    Enabled(Features),
}

impl ReportedFeatures {
    pub(crate) fn of(answer: Option<Answer>) -> Self {
        let Some(Answer::Inspected(encoded)) = answer else { return Self::Silent };
        let Ok(Capabilities { features, .. }) = Capabilities::decode(encoded) else {
            return Self::Silent;
        };
        features.map_or(Self::Unreported, |bits| Self::Enabled(Features(bits)))
    }
}

/// Asks a member for the features that its flags enable.
pub(crate) async fn ask_features(shared: &Arc<Shared>, member: NodeId) -> ReportedFeatures {
    let answer = call_once(shared, member, Call::Inspect, shared.config.election_timeout).await;
    ReportedFeatures::of(answer)
}

/// Answers `Call::Inspect`.
pub(crate) fn tell(shared: &Shared, done: impl FnOnce(Answer) + Send + 'static) {
    let build = shared.config.build.clone();
    // The notice of a standby may not have reached the caller yet. This thread may read no file.
    let source = quorate_duties::Feature::StandbySource;
    let is_followed = crate::shared::standby_seen::is_recent(shared);
    let mut capabilities = Capabilities::own(shared.configured_features().set(source, is_followed));
    capabilities.cannot_serve = crate::redirect::cause(shared).is_some();
    let answer = move |found| {
        let parts = [response(found, build).encode_to_vec(), capabilities.encode_to_vec()];
        Answer::Inspected(parts.concat().into())
    };
    let then = move |found: Result<_, _>| done(found.map_or(Answer::TryAgain, answer));
    shared.replica.inspect(Waiter::Call(Box::new(then)));
}

/// Answers [`TIKV_STRANGERS`](super::dispatch::TIKV_STRANGERS) with a name on each line. One name
/// beyond the limit shows that there are more. It blocks.
pub(crate) fn tikv_strangers(shared: &Shared) -> Answer {
    let auth = Arc::clone(shared.state.reader.load().auth());
    let names = tikv_common_names(&shared.metrics).into_iter();
    let strangers = names.filter(|name| auth.user(name).is_none()).take(NAMED_CLIENTS_MAX + 1);
    Answer::Inspected(strangers.collect::<Vec<_>>().join("\n").into())
}

/// Converts an inspection to its message.
pub(crate) fn response(found: Inspection, build: String) -> RaftResponse {
    RaftResponse {
        header: None,
        build,
        feature_level_max: COMMAND_VERSION.into(),
        incarnation: found.incarnation,
        role: role(found.role).into(),
        term: found.term.0,
        vote: number(found.vote),
        leader: number(found.leader),
        commit: found.commit.0,
        durable: found.durable.0,
        applied: found.applied.0,
        base: Some(entry_id(found.base)),
        last: Some(entry_id(found.last)),
        runs: found.runs.into_iter().map(entry_id).collect(),
        voters: found.voters.into_iter().map(|voter| voter.0).collect(),
        voters_since: found.voters_since.0,
        awaiting_vote: Vec::new(),
        broken: found.broken.map_or_default(|broken| broken.0.to_owned()),
    }
}

fn entry_id(id: EntryId) -> inspect::EntryId {
    inspect::EntryId { index: id.index.0, term: id.term.0 }
}

fn number(node: Option<NodeId>) -> u64 {
    node.map_or(0, |node| node.0)
}

fn role(role: Role) -> inspect::Role {
    match role {
        Role::Follower => inspect::Role::Follower,
        Role::PreCandidate => inspect::Role::PreCandidate,
        Role::Candidate => inspect::Role::Candidate,
        Role::Leader => inspect::Role::Leader,
    }
}
