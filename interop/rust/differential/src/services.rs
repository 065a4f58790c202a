//! Requests beyond keys and leases: Auth, locks, elections, and what else asks who the caller is.

use std::fmt::Debug;

use quorate_etcd_proto::{
    etcdserverpb as pb,
    grpc::{
        auth_client::AuthClient, cluster_client::ClusterClient,
        maintenance_client::MaintenanceClient, watch_client::WatchClient,
    },
    grpc_election::election_client::ElectionClient,
    grpc_lock::lock_client::LockClient,
    v3electionpb as election, v3lockpb as lock,
};
use tokio_stream::StreamExt;
use tonic::Status;

use crate::call::{Answer, Caller, blank};

/// A request to the Auth service.
#[derive(Clone, Debug)]
pub enum AuthCall {
    Enable,
    Disable,
    Status,
    Authenticate(pb::AuthenticateRequest),
    UserAdd(pb::AuthUserAddRequest),
    UserGet(pb::AuthUserGetRequest),
    UserList,
    UserDelete(pb::AuthUserDeleteRequest),
    UserChangePassword(pb::AuthUserChangePasswordRequest),
    UserGrantRole(pb::AuthUserGrantRoleRequest),
    UserRevokeRole(pb::AuthUserRevokeRoleRequest),
    RoleAdd(pb::AuthRoleAddRequest),
    RoleGet(pb::AuthRoleGetRequest),
    RoleList,
    RoleDelete(pb::AuthRoleDeleteRequest),
    RoleGrantPermission(pb::AuthRoleGrantPermissionRequest),
    RoleRevokePermission(pb::AuthRoleRevokePermissionRequest),
}

/// A request to the Lock or the Election service.
#[derive(Clone, Debug)]
pub enum TurnCall {
    Lock(lock::LockRequest),
    Unlock(lock::UnlockRequest),
    Campaign(election::CampaignRequest),
    Proclaim(election::ProclaimRequest),
    Leader(election::LeaderRequest),
    /// Up to its first answer.
    Observe(election::LeaderRequest),
    Resign(election::ResignRequest),
}

/// A request whose answer is each server's own: only refusals are compared. Those that would change members name none.
#[derive(Clone, Copy, Debug)]
pub enum AdminCall {
    Status,
    Hash,
    Defragment,
    Snapshot,
    DisarmAlarm,
    MemberList,
    MemberRemove,
    MemberUpdate,
    MemberPromote,
    CancelDowngrade,
}

/// A message as it is compared.
fn shown(message: impl Debug) -> Answer {
    Answer::Shown(format!("{message:#?}"))
}

/// Takes the message out of a response and blanks its header.
macro_rules! message {
    ($response:expr) => {{
        let mut message = $response.await?.into_inner();
        blank(&mut message.header);
        message
    }};
}

impl AuthCall {
    /// Whether it changes users, roles or whether they count.
    pub fn is_change(&self) -> bool {
        !matches!(
            self,
            Self::Status
                | Self::Authenticate(_)
                | Self::UserGet(_)
                | Self::UserList
                | Self::RoleGet(_)
                | Self::RoleList
        )
    }

    /// Sends it.
    pub async fn send(self, caller: Caller) -> Result<Answer, Status> {
        let mut auth = AuthClient::new(caller);
        Ok(match self {
            Self::Enable => shown(message!(auth.auth_enable(pb::AuthEnableRequest {}))),
            Self::Disable => shown(message!(auth.auth_disable(pb::AuthDisableRequest {}))),
            Self::Status => shown(message!(auth.auth_status(pb::AuthStatusRequest {}))),
            Self::Authenticate(it) => Answer::Token(message!(auth.authenticate(it))),
            Self::UserAdd(it) => shown(message!(auth.user_add(it))),
            Self::UserGet(it) => shown(message!(auth.user_get(it))),
            Self::UserList => shown(message!(auth.user_list(pb::AuthUserListRequest {}))),
            Self::UserDelete(it) => shown(message!(auth.user_delete(it))),
            Self::UserChangePassword(it) => shown(message!(auth.user_change_password(it))),
            Self::UserGrantRole(it) => shown(message!(auth.user_grant_role(it))),
            Self::UserRevokeRole(it) => shown(message!(auth.user_revoke_role(it))),
            Self::RoleAdd(it) => shown(message!(auth.role_add(it))),
            Self::RoleGet(it) => shown(message!(auth.role_get(it))),
            Self::RoleList => shown(message!(auth.role_list(pb::AuthRoleListRequest {}))),
            Self::RoleDelete(it) => shown(message!(auth.role_delete(it))),
            Self::RoleGrantPermission(it) => shown(message!(auth.role_grant_permission(it))),
            Self::RoleRevokePermission(it) => shown(message!(auth.role_revoke_permission(it))),
        })
    }
}

impl TurnCall {
    /// The lease that it names.
    pub fn lease(&self) -> Option<i64> {
        match self {
            Self::Lock(it) => Some(it.lease),
            Self::Campaign(it) => Some(it.lease),
            Self::Proclaim(it) => Some(it.leader.as_ref()?.lease),
            Self::Resign(it) => Some(it.leader.as_ref()?.lease),
            Self::Unlock(_) | Self::Leader(_) | Self::Observe(_) => None,
        }
    }

    /// Sends it.
    pub async fn send(self, caller: Caller) -> Result<Answer, Status> {
        let mut locks = LockClient::new(caller.clone());
        let mut elections = ElectionClient::new(caller);
        Ok(match self {
            // etcd has no field for the fencing token.
            Self::Lock(it) => {
                shown(lock::LockResponse { create_revision: 0, ..message!(locks.lock(it)) })
            }
            Self::Unlock(it) => shown(message!(locks.unlock(it))),
            // etcd's header is from before the wait, Quorate's from after it.
            Self::Campaign(it) => shown(message!(elections.campaign(it)).leader),
            Self::Proclaim(it) => shown(message!(elections.proclaim(it))),
            Self::Leader(it) => shown(message!(elections.leader(it))),
            Self::Observe(it) => {
                let first = elections.observe(it).await?.into_inner().message().await?;
                let Some(mut first) = first else { return Ok(Answer::Ended) };
                blank(&mut first.header);
                shown(first)
            }
            Self::Resign(it) => shown(message!(elections.resign(it))),
        })
    }
}

impl AdminCall {
    /// Sends it.
    pub async fn send(self, caller: Caller) -> Result<Answer, Status> {
        let mut maintenance = MaintenanceClient::new(caller.clone());
        let mut cluster = ClusterClient::new(caller);
        let id = 7;
        match self {
            Self::Status => drop(maintenance.status(pb::StatusRequest {}).await?),
            Self::Hash => drop(maintenance.hash(pb::HashRequest {}).await?),
            Self::Defragment => drop(maintenance.defragment(pb::DefragmentRequest {}).await?),
            Self::Snapshot => {
                let mut pieces = maintenance.snapshot(pb::SnapshotRequest {}).await?.into_inner();
                while pieces.message().await?.is_some() {}
            }
            Self::DisarmAlarm => {
                let action = pb::alarm_request::AlarmAction::Deactivate.into();
                let alarm = pb::AlarmType::Nospace.into();
                maintenance.alarm(pb::AlarmRequest { action, member_id: id, alarm }).await?;
            }
            Self::MemberList => drop(cluster.member_list(pb::MemberListRequest::default()).await?),
            Self::MemberRemove => {
                drop(cluster.member_remove(pb::MemberRemoveRequest { id }).await?)
            }
            Self::MemberPromote => {
                drop(cluster.member_promote(pb::MemberPromoteRequest { id }).await?)
            }
            Self::CancelDowngrade => {
                let action = pb::downgrade_request::DowngradeAction::Cancel.into();
                maintenance
                    .downgrade(pb::DowngradeRequest { action, version: String::new() })
                    .await?;
            }
            Self::MemberUpdate => {
                let peer_ur_ls = vec!["http://127.0.0.1:1".to_owned()];
                cluster.member_update(pb::MemberUpdateRequest { id, peer_ur_ls }).await?;
            }
        }
        Ok(shown("done"))
    }
}

/// Whether a watch is created, on a stream of its own.
pub async fn create_watch(
    caller: Caller,
    create: pb::WatchCreateRequest,
) -> Result<Answer, Status> {
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let requests =
        tokio_stream::once(pb::WatchRequest { request_union }).chain(tokio_stream::pending());
    let mut answers = WatchClient::new(caller).watch(requests).await?.into_inner();
    let mut first = answers.message().await?.unwrap_or_default();
    blank(&mut first.header);
    Ok(shown(first))
}
