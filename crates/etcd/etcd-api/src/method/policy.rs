//! The table of the access policy of each method while authentication is on. A method that is not
//! in it does not compile.

use super::Method;

/// The requirement that a method puts on its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MethodPolicy {
    /// None; a token is ignored.
    Anybody,
    /// The caller must be a user.
    User,
    /// The caller must have the `root` role.
    Root,
    /// It depends on the keys, lease, user or role that the request names: the handler checks.
    ByRequest,
}

/// The gRPC path of every method, with its policy.
pub fn policies() -> impl Iterator<Item = (String, MethodPolicy)> {
    Method::ALL.iter().map(|method| {
        let (service, name) = method.names();
        (format!("/{service}/{name}"), method.policy())
    })
}

impl Method {
    /// Source: etcd `server/etcdserver/apply/auth.go`,
    /// `server/etcdserver/api/v3rpc/maintenance.go`.
    pub(crate) fn policy(self) -> MethodPolicy {
        match self {
            Self::Authenticate
            | Self::AuthStatus
            | Self::Reflection
            | Self::ReflectionAlpha
            | Self::HealthCheck
            | Self::HealthList
            | Self::HealthWatch => MethodPolicy::Anybody,
            Self::Status
            | Self::MemberList
            | Self::AdviceRead
            | Self::UpgradeStatus
            | Self::LeaseGrant
            | Self::KeysRevisionAt
            | Self::InspectRaft
            | Self::InspectNetwork => MethodPolicy::User,
            Self::Compact
            | Self::Defragment
            | Self::Hash
            | Self::HashKv
            | Self::Snapshot
            | Self::FeedRead
            | Self::ClientsList
            | Self::MoveLeader
            | Self::AdviceChange
            | Self::Downgrade
            | Self::UpgradeFinalize
            | Self::SitesAdmin
            | Self::StandbyCall
            | Self::SettingsCall
            | Self::MemberAdd
            | Self::MemberRemove
            | Self::MemberUpdate
            | Self::MemberPromote
            | Self::AuthEnable
            | Self::AuthDisable
            | Self::UserAdd
            | Self::UserList
            | Self::UserDelete
            | Self::UserChangePassword
            | Self::UserGrantRole
            | Self::UserRevokeRole
            | Self::RoleAdd
            | Self::RoleList
            | Self::RoleDelete
            | Self::RoleGrantPermission
            | Self::RoleRevokePermission => MethodPolicy::Root,
            Self::Range
            | Self::RangeStream
            | Self::KeysHistory
            | Self::KeysUsage
            | Self::Put
            | Self::DeleteRange
            | Self::Txn
            | Self::Watch
            | Self::LeaseRevoke
            | Self::LeaseKeepAlive
            | Self::LeaseTimeToLive
            | Self::LeaseLeases
            | Self::Alarm
            | Self::UserGet
            | Self::RoleGet
            | Self::Lock
            | Self::Unlock
            | Self::Campaign
            | Self::Proclaim
            | Self::Leader
            | Self::Observe
            | Self::Resign => MethodPolicy::ByRequest,
        }
    }
}
