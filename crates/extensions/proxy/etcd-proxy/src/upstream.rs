//! The interface between the proxy and the cluster behind it.
//!
//! The proxy serves clients, applies the namespace and merges watches. An [`Upstream`] chooses
//! members and talks to them. The command `grpc-proxy start` picks the implementation from its
//! flags, in the function `upstream` of `crates/extensions/proxy/proxy-daemon/src/commands/grpc.rs`.

use std::{fmt, pin::Pin, time::Duration};

use bytes::Bytes;
use http::HeaderValue;
use prost::Message;
use quorate_etcd_client::{Streamed, Unary, cause};
use quorate_etcd_common::errors::EtcdError;
use quorate_etcd_proto::{
    etcdserverpb::{
        LeaseKeepAliveRequest, LeaseKeepAliveResponse, MemberListRequest, RangeRequest,
        WatchRequest, WatchResponse,
    },
    v3electionpb::CampaignRequest,
    v3lockpb::LockRequest,
};
use quorate_rpc::metrics::MetricsPage;
use tokio_stream::Stream;
use tonic::{Code, Status};

/// The response of a unary call. Dropping it cancels the call.
pub type Reply = Pin<Box<dyn Future<Output = Result<Bytes, Status>> + Send>>;

/// The requests of a stream.
pub type Requests<M> = Pin<Box<dyn Stream<Item = M> + Send>>;

/// The responses of a stream. An error is its last item. Dropping it cancels the call.
pub type Responses<M> = Pin<Box<dyn Stream<Item = Result<M, Status>> + Send>>;

/// The metadata of a client's call that the cluster must see. Only equal callers share a watch.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caller {
    /// The client's authentication token.
    pub token: Option<HeaderValue>,
    /// Whether the call must fail on a member without a leader (`hasleader`).
    pub requires_leader: bool,
    /// Other headers that members read, by name, such as `quorate-force`.
    pub headers: Vec<(&'static str, HeaderValue)>,
}

/// Leaves the token out.
impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Caller").field("has_token", &self.token.is_some()).finish_non_exhaustive()
    }
}

/// A client of the cluster. Keys already have the namespace's prefix.
///
/// Methods are called inside a Tokio runtime and must not block. A `path` is
/// `/package.Service/Method`, and encoded messages have no gRPC length prefix.
pub trait Upstream: fmt::Debug + Send + Sync + 'static {
    /// Makes a unary call. The proxy never repeats it, so the implementation tries other members
    /// where that is safe.
    fn unary(&self, path: &'static str, caller: &Caller, request: Bytes) -> Reply;

    /// Opens a watch stream of etcd's API. The proxy asks for no fragments, and chooses no ids.
    ///
    /// When the stream ends, or fails with `UNAVAILABLE` or `INTERNAL`, the proxy opens another,
    /// and creates each watch again at its next revision.
    fn watch(&self, caller: &Caller, requests: Requests<WatchRequest>) -> Responses<WatchResponse>;

    /// Whether the watches of a caller share streams, on which the proxy asks for progress by
    /// itself. Otherwise each has its own, where every progress request must be answered.
    fn multiplexes_watches(&self) -> bool {
        true
    }

    /// Renews leases: one response for each request, in order. It ends after `requests` has.
    fn keep_alive(
        &self,
        caller: &Caller,
        requests: Requests<LeaseKeepAliveRequest>,
    ) -> Responses<LeaseKeepAliveResponse>;

    /// Makes a call with one request and many responses: `RangeStream`, `Snapshot` or `Observe`.
    fn server_stream(&self, path: &'static str, _: &Caller, _request: Bytes) -> Responses<Bytes> {
        let refusal = Status::unimplemented(format!("this proxy does not forward {path}"));
        Box::pin(tokio_stream::once(Err(refusal)))
    }

    /// Adds its own families to `/proxy/metrics`.
    fn write_metrics(&self, _: &mut MetricsPage) {}

    /// Whether its clients expect answers that several members have confirmed.
    fn signs(&self) -> bool {
        false
    }

    /// Fetches a member's page `/metrics`.
    fn metrics(&self) -> Reply {
        let refusal = Status::unimplemented("this proxy serves only /proxy/metrics");
        Box::pin(std::future::ready(Err(refusal)))
    }
}

pub(crate) const RANGE: &str = <RangeRequest as Unary>::PATH;
pub(crate) const WATCH: &str = WatchRequest::PATH;
pub(crate) const KEEP_ALIVE: &str = LeaseKeepAliveRequest::PATH;
pub(crate) const MEMBER_LIST: &str = MemberListRequest::PATH;
/// The unary methods that wait for other clients.
pub(crate) const BLOCKING: [&str; 2] = [LockRequest::PATH, CampaignRequest::PATH];

/// The first pause before a call or a stream is tried again. It doubles up to the second.
const PAUSE_MIN: Duration = Duration::from_millis(25);
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The pause that follows `pauses` earlier ones.
pub(crate) fn pause(pauses: u32) -> Duration {
    PAUSE_MIN.saturating_mul(2_u32.saturating_pow(pauses)).min(PAUSE_MAX)
}

/// Whether a stream that ended with `status` may be opened again, as in etcd's client. A client
/// that asked for a leader wants to hear that there is none.
pub(crate) fn is_resumable(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Internal)
        && !cause::is_etcd_error(status, EtcdError::NoLeader)
}

/// The request of health checks: a linearizable read that returns no value.
pub(crate) fn probe() -> (Caller, Bytes) {
    let range = RangeRequest { key: "a".into(), count_only: true, ..RangeRequest::default() };
    (Caller { requires_leader: true, ..Caller::default() }, encode(&range))
}

/// Whether the reply to [`probe`] shows a working member. The probe has no token, so a cluster with
/// authentication refuses it.
pub(crate) fn check_probe(reply: Result<Bytes, Status>) -> Result<(), Status> {
    match reply {
        Err(status) if status.code() == Code::PermissionDenied => Ok(()),
        Err(status) if cause::is_etcd_error(&status, EtcdError::UserEmpty) => Ok(()),
        other => other.map(drop),
    }
}

pub(crate) fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

pub(crate) fn decode<M: Message + Default>(response: Bytes) -> Result<M, Status> {
    M::decode(response)
        .map_err(|error| Status::internal(format!("a member's response is malformed: {error}")))
}
