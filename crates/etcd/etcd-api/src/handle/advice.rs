//! Quorate's own requests about health, and about predictions, recovery and tuning. The content of
//! the adviser's calls is opaque here.

use std::{fmt::Debug, sync::Arc};

use quorate_duties::{HEALTH_CALL, HEALTH_CODES_CALL, ProcessHealth};
pub use quorate_etcd_common::BUNDLE_CALL;
use quorate_etcd_common::{cause_tag::CauseTag, methods::Method};
use quorate_etcd_proto::inspect::{AdviceRequest, AdviceResponse};
use tonic::Status;

use crate::{
    backend::ServerError,
    console::{ConsolePages, JsonAnswer},
    examination::{REPORT_QUESTION, member_health},
    front::{Front, gate::Credentials},
};

/// The advisers of the members.
pub trait AdviceService: Debug + Send + Sync {
    /// Answers with JSON. Without `may_change` it refuses what is not a plain read.
    fn call(self: Arc<Self>, request: AdviceRequest, may_change: bool) -> JsonAnswer;
}

/// Returns a member's health, a support bundle, or its adviser's reports.
///
/// Health needs no leader. A member that is catching up cannot authenticate users, so it returns
/// only the codes, which `/metrics` exposes without authentication.
pub(crate) async fn read(
    front: &Front,
    credentials: Option<Credentials>,
    needs_leader: bool,
    request: AdviceRequest,
) -> Result<AdviceResponse, Status> {
    front.check_witness(Method::AdviceRead.rules())?;
    if needs_leader && front.backend.leaderless_for().is_some() {
        return Err(ServerError::NoLeader.into());
    }
    let is_own = [0, front.backend.identity().member_id].contains(&request.member);
    let is_health = request.call == HEALTH_CALL;
    let cannot_check = is_health && front.backend.catching_up().is_some();
    if is_own && (cannot_check || request.call == HEALTH_CODES_CALL) {
        return health_response(&own_health(front).await?.codes_only(&front.metrics.subsystems));
    }
    front.ready().await?;
    let front = &front.for_call(Method::AdviceRead, credentials).await;
    front.enter(Method::AdviceRead).await?;
    let response = match (is_health, is_own) {
        (false, true) if request.call == BUNDLE_CALL => support_bundle(front).await,
        (false, _) => ask(front, request, false).await,
        (true, true) => health_response(&own_health(front).await?),
        (true, false) => relay(front, request.member).await,
    };
    front.check_user()?;
    response
}

async fn support_bundle(front: &Front) -> Result<AdviceResponse, Status> {
    let console = front
        .settings
        .layer::<dyn ConsolePages>()
        .cloned()
        .filter(|_| front.settings.http.has_gateway);
    let console = console.ok_or_else(|| Status::not_found("this member serves no console"))?;
    let bundle = console.call(front.visitor().await?, BUNDLE_CALL.into()).await?;
    // The role may have been revoked meanwhile.
    front.permitted(|access| access.root()).map_err(ServerError::from)?;
    Ok(AdviceResponse { header: None, answer: String::from_utf8_lossy(&bundle).into_owned() })
}

pub(crate) async fn own_health(front: &Front) -> Result<ProcessHealth, ServerError> {
    front.look_up(&(), |front, ()| member_health(&*front.backend, &front.metrics)).await
}

/// A report as the answer to a call.
///
/// # Errors
/// None so far: every report can be written as JSON.
pub fn health_response(health: &ProcessHealth) -> Result<AdviceResponse, Status> {
    let answer = serde_json::to_string(health).map_err(|it| Status::internal(it.to_string()))?;
    Ok(AdviceResponse { header: None, answer })
}

/// Forwards the query to a peer, whose client URLs the caller may be unable to reach.
async fn relay(front: &Front, member: u64) -> Result<AdviceResponse, Status> {
    let peers = front.metrics.peers();
    if !peers.iter().any(|(id, peer)| *id == member && peer.active.get() > 0) {
        return Err(Status::unavailable("there is no connection to this member"));
    }
    let answer = front.backend.examine_peer(member, REPORT_QUESTION).await;
    let health = answer.and_then(|json| serde_json::from_slice::<ProcessHealth>(&json).ok());
    // The console of an older release answers with JSON too.
    let health = health.filter(|health| health.member == member);
    let silent = || {
        CauseTag::NoHealthReport
            .attach(Status::failed_precondition("it hangs, or is an older release"))
    };
    let health = health.ok_or_else(silent)?;
    // A witness has no users, so it cannot authorize access to other members' details.
    health_response(&if front.backend.is_witness() {
        health.codes_only(&front.metrics.subsystems)
    } else {
        health
    })
}

/// Sets a mode, or gives a command to a family.
///
/// # Errors
/// The caller lacks the role `root`, there is no adviser, or it refuses.
pub async fn change(front: &Front, request: AdviceRequest) -> Result<AdviceResponse, Status> {
    front.audit(format_args!("advice {:.300}", request.call));
    front.backend.confirm_root(front.caller.as_ref()).await?;
    ask(front, request, true).await
}

async fn ask(
    front: &Front,
    request: AdviceRequest,
    may_change: bool,
) -> Result<AdviceResponse, Status> {
    let off = || Status::failed_precondition("this member runs with --advice off");
    let service = front.settings.layer::<dyn AdviceService>().cloned().ok_or_else(off)?;
    let answer = String::from_utf8_lossy(&service.call(request, may_change).await?).into_owned();
    Ok(AdviceResponse { header: Some(front.header()), answer })
}
