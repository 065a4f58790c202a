//! The mapping from gateway paths to methods.
//!
//! Source: the `google.api.http` options in etcd's `rpc.proto`, `v3lock.proto` and
//! `v3election.proto`. `RangeStream` has none. Those below `quorate/` are our own.

use quorate_etcd_common::methods::Method;

/// The path without the gateway's prefix, if it has that.
pub(in crate::http) fn route_of(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

/// The method of a route.
pub(super) fn method(route: &str) -> Option<Method> {
    Some(match route {
        "kv/range" => Method::Range,
        "kv/put" => Method::Put,
        "kv/deleterange" => Method::DeleteRange,
        "kv/txn" => Method::Txn,
        "kv/compaction" => Method::Compact,
        "watch" => Method::Watch,
        "lease/grant" => Method::LeaseGrant,
        "lease/keepalive" => Method::LeaseKeepAlive,
        "lease/revoke" | "kv/lease/revoke" => Method::LeaseRevoke,
        "lease/timetolive" | "kv/lease/timetolive" => Method::LeaseTimeToLive,
        "lease/leases" | "kv/lease/leases" => Method::LeaseLeases,
        "cluster/member/add" => Method::MemberAdd,
        "cluster/member/remove" => Method::MemberRemove,
        "cluster/member/update" => Method::MemberUpdate,
        "cluster/member/list" => Method::MemberList,
        "cluster/member/promote" => Method::MemberPromote,
        "maintenance/alarm" => Method::Alarm,
        "maintenance/status" => Method::Status,
        "maintenance/defragment" => Method::Defragment,
        "maintenance/hash" => Method::Hash,
        "maintenance/hashkv" => Method::HashKv,
        "maintenance/snapshot" => Method::Snapshot,
        "maintenance/downgrade" => Method::Downgrade,
        "maintenance/transfer-leadership" => Method::MoveLeader,
        "auth/enable" => Method::AuthEnable,
        "auth/disable" => Method::AuthDisable,
        "auth/status" => Method::AuthStatus,
        "auth/authenticate" => Method::Authenticate,
        "auth/user/add" => Method::UserAdd,
        "auth/user/get" => Method::UserGet,
        "auth/user/list" => Method::UserList,
        "auth/user/delete" => Method::UserDelete,
        "auth/user/grant" => Method::UserGrantRole,
        "auth/user/revoke" => Method::UserRevokeRole,
        "auth/user/changepw" => Method::UserChangePassword,
        "auth/role/add" => Method::RoleAdd,
        "auth/role/get" => Method::RoleGet,
        "auth/role/list" => Method::RoleList,
        "auth/role/delete" => Method::RoleDelete,
        "auth/role/grant" => Method::RoleGrantPermission,
        "auth/role/revoke" => Method::RoleRevokePermission,
        "lock/lock" => Method::Lock,
        "lock/unlock" => Method::Unlock,
        "election/campaign" => Method::Campaign,
        "election/proclaim" => Method::Proclaim,
        "election/leader" => Method::Leader,
        "election/observe" => Method::Observe,
        "election/resign" => Method::Resign,
        "quorate/clients/list" => Method::ClientsList,
        "quorate/keys/history" => Method::KeysHistory,
        "quorate/keys/revision-at" => Method::KeysRevisionAt,
        "quorate/keys/usage" => Method::KeysUsage,
        "quorate/tenants/list" => Method::TenantsList,
        "quorate/tenants/change" => Method::TenantsChange,
        _ => return None,
    })
}
