//! The path and the response of each request.

use prost::Message;
use quorate_etcd_kv::{
    SETTING_PATH, Setting, SettingRequest, TIMELINE_PATH, TimelineReply, TimelineRequest,
    feed::{FEED_READ_PATH, FeedReply, FeedRequest},
    standby::{STANDBY_PATH, StandbyRequest, StandbyStatus},
};
use quorate_etcd_proto::{etcdserverpb as pb, inspect, v3electionpb, v3lockpb};

/// The second method that takes an [`inspect::AdviceRequest`].
pub const ADVICE_CHANGE: &str = "/quorate.Advice/Change";

/// The request of a unary method.
pub trait Unary: Message {
    /// The method's path.
    const PATH: &'static str;
    /// The method's response.
    type Response: Message + Default;
}

/// A request of a method that sends many responses.
pub trait Streamed: Message {
    /// The method's path.
    const PATH: &'static str;
    /// Each of the method's responses.
    type Response: Message + Default;
}

macro_rules! methods {
    ($kind:ident, $list:ident; $($path:literal: $request:ty => $response:ty;)*) => {
        $(impl $kind for $request {
            const PATH: &'static str = $path;
            type Response = $response;
        })*

        #[cfg(test)]
        const $list: &[[&str; 3]] = &[$([$path, stringify!($request), stringify!($response)]),*];
    };
}

methods! {
    Unary, UNARY;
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
    "/etcdserverpb.Auth/Authenticate": pb::AuthenticateRequest => pb::AuthenticateResponse;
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
    "/quorate.Tenants/List": inspect::TenantsRequest => inspect::TenantsResponse;
    "/quorate.Tenants/Change": inspect::TenantChange => inspect::TenantsResponse;
    "/quorate.Upgrade/Status": inspect::UpgradeStatusRequest => inspect::UpgradeResponse;
    "/quorate.Upgrade/Finalize": inspect::UpgradeFinalizeRequest => inspect::UpgradeResponse;
    "/v3electionpb.Election/Campaign":
        v3electionpb::CampaignRequest => v3electionpb::CampaignResponse;
    "/v3electionpb.Election/Leader": v3electionpb::LeaderRequest => v3electionpb::LeaderResponse;
    "/v3lockpb.Lock/Lock": v3lockpb::LockRequest => v3lockpb::LockResponse;
}

methods! {
    Streamed, STREAMED;
    "/etcdserverpb.KV/RangeStream": pb::RangeRequest => pb::RangeStreamResponse;
    "/etcdserverpb.Watch/Watch": pb::WatchRequest => pb::WatchResponse;
    "/etcdserverpb.Lease/LeaseKeepAlive": pb::LeaseKeepAliveRequest => pb::LeaseKeepAliveResponse;
    "/etcdserverpb.Maintenance/Snapshot": pb::SnapshotRequest => pb::SnapshotResponse;
    "/v3electionpb.Election/Observe": v3electionpb::LeaderRequest => v3electionpb::LeaderResponse;
}

impl Unary for FeedRequest {
    const PATH: &'static str = FEED_READ_PATH;
    type Response = FeedReply;
}

impl Unary for SettingRequest {
    const PATH: &'static str = SETTING_PATH;
    type Response = Setting;
}

impl Unary for TimelineRequest {
    const PATH: &'static str = TIMELINE_PATH;
    type Response = TimelineReply;
}

impl Unary for StandbyRequest {
    const PATH: &'static str = STANDBY_PATH;
    type Response = StandbyStatus;
}

#[cfg(test)]
mod tests {
    use quorate_etcd_proto::schema;

    use super::*;

    #[test]
    fn methods_match_the_schema() {
        let bare = |name: &str| name.rsplit([':', '.', ' ']).next().unwrap().to_lowercase();
        let change = [ADVICE_CHANGE, "AdviceRequest", "AdviceResponse"];
        for [path, request, response] in UNARY.iter().chain(STREAMED).chain([&change]) {
            let rpc = schema::rpc(path).unwrap_or_else(|| panic!("{path} is unknown"));
            let types = [rpc.request.name, rpc.response.name];
            assert_eq!(types.map(bare), [*request, *response].map(bare), "{path}");
        }
    }
}
