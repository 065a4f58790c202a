//! Unary gRPC calls.
//!
//! tonic's generated clients instantiate its whole call path, and a timeout, once per method. Here
//! a request is encoded first and all methods share one path on bytes, so only encoding and
//! decoding are generic. Streaming calls use the generated clients.

use std::{
    fmt,
    marker::PhantomData,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use prost::Message;
pub use quorate_dial::Encoded;
use quorate_etcd_kv::{
    SETTING_PATH, Setting, SettingRequest,
    standby::{STANDBY_PATH, StandbyRequest, StandbyStatus},
};
use quorate_etcd_proto::{etcdserverpb as pb, inspect, v3electionpb, v3lockpb};
use tonic::{
    Extensions, Request, Status, client::Grpc, codegen::http::uri::PathAndQuery,
    metadata::MetadataMap,
};

use super::{
    channel::Channel,
    session::{CallError, Pending, Session, within},
};

/// The timeout of a call that may take arbitrarily long.
pub const NO_TIMEOUT: Duration = Duration::MAX;

/// The second method that takes an [`inspect::AdviceRequest`].
pub(crate) const ADVICE_CHANGE: &str = "/quorate.Advice/Change";

/// The request of a unary method.
pub trait Unary: Message {
    /// The method's path.
    const PATH: &'static str;
    /// The method's response.
    type Response: Message + Default;
}

macro_rules! methods {
    ($($path:literal: $request:ty => $response:ty;)*) => {
        $(impl Unary for $request {
            const PATH: &'static str = $path;
            type Response = $response;
        })*

        #[cfg(test)]
        const METHODS: &[[&str; 3]] = &[$([$path, stringify!($request), stringify!($response)]),*];
    };
}

methods! {
    "/etcdserverpb.KV/Range": pb::RangeRequest => pb::RangeResponse;
    "/etcdserverpb.KV/Put": pb::PutRequest => pb::PutResponse;
    "/etcdserverpb.KV/DeleteRange": pb::DeleteRangeRequest => pb::DeleteRangeResponse;
    "/etcdserverpb.KV/Txn": pb::TxnRequest => pb::TxnResponse;
    "/etcdserverpb.KV/Compact": pb::CompactionRequest => pb::CompactionResponse;
    "/etcdserverpb.Lease/LeaseGrant": pb::LeaseGrantRequest => pb::LeaseGrantResponse;
    "/etcdserverpb.Lease/LeaseRevoke": pb::LeaseRevokeRequest => pb::LeaseRevokeResponse;
    "/etcdserverpb.Lease/LeaseTimeToLive":
        pb::LeaseTimeToLiveRequest => pb::LeaseTimeToLiveResponse;
    "/etcdserverpb.Lease/LeaseLeases": pb::LeaseLeasesRequest => pb::LeaseLeasesResponse;
    "/etcdserverpb.Cluster/MemberAdd": pb::MemberAddRequest => pb::MemberAddResponse;
    "/etcdserverpb.Cluster/MemberRemove": pb::MemberRemoveRequest => pb::MemberRemoveResponse;
    "/etcdserverpb.Cluster/MemberUpdate": pb::MemberUpdateRequest => pb::MemberUpdateResponse;
    "/etcdserverpb.Cluster/MemberList": pb::MemberListRequest => pb::MemberListResponse;
    "/etcdserverpb.Cluster/MemberPromote": pb::MemberPromoteRequest => pb::MemberPromoteResponse;
    "/etcdserverpb.Maintenance/Alarm": pb::AlarmRequest => pb::AlarmResponse;
    "/etcdserverpb.Maintenance/Status": pb::StatusRequest => pb::StatusResponse;
    "/etcdserverpb.Maintenance/Defragment": pb::DefragmentRequest => pb::DefragmentResponse;
    "/etcdserverpb.Maintenance/HashKV": pb::HashKvRequest => pb::HashKvResponse;
    "/etcdserverpb.Maintenance/MoveLeader": pb::MoveLeaderRequest => pb::MoveLeaderResponse;
    "/etcdserverpb.Maintenance/Downgrade": pb::DowngradeRequest => pb::DowngradeResponse;
    "/etcdserverpb.Auth/AuthEnable": pb::AuthEnableRequest => pb::AuthEnableResponse;
    "/etcdserverpb.Auth/AuthDisable": pb::AuthDisableRequest => pb::AuthDisableResponse;
    "/etcdserverpb.Auth/AuthStatus": pb::AuthStatusRequest => pb::AuthStatusResponse;
    "/etcdserverpb.Auth/UserAdd": pb::AuthUserAddRequest => pb::AuthUserAddResponse;
    "/etcdserverpb.Auth/UserGet": pb::AuthUserGetRequest => pb::AuthUserGetResponse;
    "/etcdserverpb.Auth/UserList": pb::AuthUserListRequest => pb::AuthUserListResponse;
    "/etcdserverpb.Auth/UserDelete": pb::AuthUserDeleteRequest => pb::AuthUserDeleteResponse;
    "/etcdserverpb.Auth/UserChangePassword":
        pb::AuthUserChangePasswordRequest => pb::AuthUserChangePasswordResponse;
    "/etcdserverpb.Auth/UserGrantRole":
        pb::AuthUserGrantRoleRequest => pb::AuthUserGrantRoleResponse;
    "/etcdserverpb.Auth/UserRevokeRole":
        pb::AuthUserRevokeRoleRequest => pb::AuthUserRevokeRoleResponse;
    "/etcdserverpb.Auth/RoleAdd": pb::AuthRoleAddRequest => pb::AuthRoleAddResponse;
    "/etcdserverpb.Auth/RoleGet": pb::AuthRoleGetRequest => pb::AuthRoleGetResponse;
    "/etcdserverpb.Auth/RoleList": pb::AuthRoleListRequest => pb::AuthRoleListResponse;
    "/etcdserverpb.Auth/RoleDelete": pb::AuthRoleDeleteRequest => pb::AuthRoleDeleteResponse;
    "/etcdserverpb.Auth/RoleGrantPermission":
        pb::AuthRoleGrantPermissionRequest => pb::AuthRoleGrantPermissionResponse;
    "/etcdserverpb.Auth/RoleRevokePermission":
        pb::AuthRoleRevokePermissionRequest => pb::AuthRoleRevokePermissionResponse;
    "/quorate.Advice/Read": inspect::AdviceRequest => inspect::AdviceResponse;
    "/quorate.Clients/List": inspect::ClientsRequest => inspect::ClientsResponse;
    "/quorate.Inspect/Raft": inspect::RaftRequest => inspect::RaftResponse;
    "/quorate.Inspect/Network": inspect::NetworkRequest => inspect::NetworkResponse;
    "/quorate.Keys/History": inspect::HistoryRequest => inspect::HistoryResponse;
    "/quorate.Keys/RevisionAt": inspect::RevisionAtRequest => inspect::RevisionAtResponse;
    "/quorate.Keys/Usage": inspect::UsageRequest => inspect::UsageResponse;
    "/quorate.Upgrade/Status": inspect::UpgradeStatusRequest => inspect::UpgradeResponse;
    "/quorate.Upgrade/Finalize": inspect::UpgradeFinalizeRequest => inspect::UpgradeResponse;
    "/v3electionpb.Election/Campaign":
        v3electionpb::CampaignRequest => v3electionpb::CampaignResponse;
    "/v3lockpb.Lock/Lock": v3lockpb::LockRequest => v3lockpb::LockResponse;
}

impl Unary for SettingRequest {
    const PATH: &'static str = SETTING_PATH;
    type Response = Setting;
}

impl Unary for StandbyRequest {
    const PATH: &'static str = STANDBY_PATH;
    type Response = StandbyStatus;
}

/// An encoded request and its options.
#[derive(Clone, Debug)]
pub struct Call {
    path: &'static str,
    message: Bytes,
    /// The request's headers.
    pub metadata: MetadataMap,
    /// `None`: `--command-timeout`.
    timeout: Option<Duration>,
    /// A limit for the response below that of `--max-recv-bytes`.
    pub(crate) answer_bytes_max: Option<usize>,
    /// Whether the response may exceed tonic's limit of 4 MiB.
    is_bulk: bool,
}

impl Call {
    /// A call of the method that takes `request`.
    pub fn of<R: Unary>(request: &R) -> Self {
        Self::new(R::PATH, request)
    }

    /// A call of the method at `path`.
    pub fn new(path: &'static str, request: &impl Message) -> Self {
        let message = request.encode_to_vec().into();
        let is_bulk = path.starts_with("/etcdserverpb.");
        Self {
            path,
            message,
            metadata: MetadataMap::new(),
            timeout: None,
            answer_bytes_max: None,
            is_bulk,
        }
    }

    /// Allows a response of up to `--max-recv-bytes`, as etcd's own methods have.
    #[must_use]
    pub fn bulk(self) -> Self {
        Self { is_bulk: true, ..self }
    }

    fn on(self, channel: Channel) -> Pending<'static, Result<Bytes, CallError>> {
        let timeout = self.timeout.unwrap_or(channel.session.global.command_timeout);
        Box::pin(within(timeout, self.send(channel)))
    }

    fn on_new_channel(self, session: Session) -> Pending<'static, Result<Bytes, CallError>> {
        Box::pin(async move { self.on(session.connect().await?).await })
    }

    async fn send(self, channel: Channel) -> Result<Bytes, Status> {
        let limit = channel.answer_bytes_max().min(self.answer_bytes_max.unwrap_or(usize::MAX));
        let mut grpc = Grpc::new(channel);
        if self.is_bulk {
            grpc = grpc.max_decoding_message_size(limit);
        }
        grpc.ready().await?;
        let request = Request::from_parts(self.metadata, Extensions::new(), self.message);
        Ok(grpc
            .unary(request, PathAndQuery::from_static(self.path), Encoded::default())
            .await?
            .into_inner())
    }
}

impl Channel {
    /// Makes a call within `--command-timeout`.
    pub fn unary<R: Unary>(&self, request: &R) -> Reply<R::Response> {
        self.start(Call::of(request))
    }

    /// Makes a call within `timeout`.
    pub fn unary_within<R: Unary>(&self, timeout: Duration, request: &R) -> Reply<R::Response> {
        self.start(Call { timeout: Some(timeout), ..Call::of(request) })
    }

    /// Makes a prepared call, whose method responds with a `T`.
    pub fn start<T>(&self, call: Call) -> Reply<T> {
        Reply(call.on(self.clone()), PhantomData)
    }
}

impl Session {
    /// Connects, and makes one call within `--command-timeout`.
    pub fn unary<R: Unary>(&self, request: &R) -> Reply<R::Response> {
        self.start(Call::of(request))
    }

    /// Connects, and makes a prepared call, whose method responds with a `T`.
    pub fn start<T>(&self, call: Call) -> Reply<T> {
        Reply(call.on_new_channel(self.clone()), PhantomData)
    }
}

/// The future of a call, which decodes the response as a `T`.
#[must_use = "nothing is sent until it is awaited"]
pub struct Reply<T>(Pending<'static, Result<Bytes, CallError>>, PhantomData<fn() -> T>);

impl<T> fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reply").finish_non_exhaustive()
    }
}

impl<T: Message + Default> Future for Reply<T> {
    type Output = Result<T, CallError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let bytes = ready!(self.0.as_mut().poll(cx))?;
        Poll::Ready(T::decode(bytes).map_err(|error| Status::internal(error.to_string()).into()))
    }
}

#[cfg(test)]
mod tests {
    use quorate_etcd_proto::schema;

    use super::*;

    #[test]
    fn methods_match_the_schema() {
        let bare = |name: &str| name.rsplit([':', '.', ' ']).next().unwrap().to_lowercase();
        let change = [ADVICE_CHANGE, "AdviceRequest", "AdviceResponse"];
        for [path, request, response] in METHODS.iter().chain([&change]) {
            let rpc = schema::rpc(path).unwrap_or_else(|| panic!("{path} is unknown"));
            let types = [rpc.request.name, rpc.response.name];
            assert_eq!(types.map(bare), [*request, *response].map(bare), "{path}");
        }
    }
}
