//! `ctl apply`: reconciles a running cluster by etcd's own calls, which every release serves. Only
//! tenants need Quorate's.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::anyhow;
use quorate_cli_common::{CliError, output};
use quorate_ctl::client::{
    channel::Channel,
    rpc::{Call, NO_TIMEOUT},
    session::Session,
};
use quorate_description::{Access, Limits, Record, reconcile, summary};
use quorate_etcd_client::Cause;
use quorate_etcd_common::errors::EtcdError;
use quorate_etcd_kv::{
    TimelineRequest,
    auth::{AuthChange, ROOT},
};
use quorate_etcd_proto::{
    etcdserverpb as pb,
    inspect::{TenantChange, TenantsRequest, tenant_change::Change},
};

/// The longest wait for the backup that follows a change, and the pause between two questions.
const BACKUP_WAIT_MAX: Duration = Duration::from_mins(10);
const BACKUP_PAUSE: Duration = Duration::from_millis(250);

pub(crate) async fn run(session: &Session, file: PathBuf) -> Result<(), CliError> {
    let declared = crate::read(&file)?;
    let channel = session.connect().await?;
    let access = read_access(&channel, &declared.record).await?;
    for change in reconcile(&declared, &access).map_err(anyhow::Error::from)? {
        let line = summary(&change);
        propose(&channel, change).await?;
        line.map_or(Ok(()), output::line)?;
    }
    await_backup(&channel).await;
    Ok(output::line(format_args!("Description {} is in force", declared.record.serial))?)
}

/// Has a member with a schedule save a backup, since a restore sees only the record in its backup.
/// The change is made, so a failure is only a warning.
async fn await_backup(channel: &Channel) {
    let request = TimelineRequest { saves_users: true, ..TimelineRequest::default() };
    let began = Instant::now();
    let why = loop {
        match channel.unary(&request).await {
            Ok(reply) if !reply.is_saving => return,
            Ok(_) if began.elapsed() < BACKUP_WAIT_MAX => tokio::time::sleep(BACKUP_PAUSE).await,
            Ok(_) => break "it is still being saved".to_owned(),
            Err(error) => break error.text,
        }
    };
    output::complain(format_args!(
        "Warning: no backup is known to have this description ({why}), so a restore may let former \
         users in: save one with `quorate backup save`"
    ));
}

async fn read_access(channel: &Channel, record: &Record) -> Result<Access, CliError> {
    let is_enabled = channel.unary(&pb::AuthStatusRequest {}).await?.enabled;
    let mut access = Access { is_enabled, ..Access::default() };
    for name in channel.unary(&pb::AuthUserListRequest {}).await?.users {
        let roles = if name == ROOT || record.users.contains_key(&name) {
            channel.unary(&pb::AuthUserGetRequest { name: name.clone() }).await?.roles
        } else {
            Vec::new()
        };
        access.users.insert(name, roles);
    }
    for role in channel.unary(&pb::AuthRoleListRequest {}).await?.roles {
        if Access::needs_role(&role) || record.users.contains_key(&role) {
            let found = channel.unary(&pb::AuthRoleGetRequest { role: role.clone() }).await?;
            access.roles.insert(role, found.perm);
        }
    }
    if record.has_tenants() || access.records_tenants(&record.token) {
        access.limits = read_limits(channel, &access).await?;
    }
    Ok(access)
}

async fn read_limits(channel: &Channel, access: &Access) -> Result<Option<Limits>, CliError> {
    let Some(role) = access.role_of_tenants_level() else { return Ok(None) };
    match channel.unary(&pb::AuthRoleGetRequest { role: role.to_owned() }).await {
        Ok(_) => Ok(Some(channel.unary(&TenantsRequest::default()).await?.into())),
        Err(error) if error.cause == Cause::Etcd(EtcdError::RoleNotFound) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn propose(channel: &Channel, change: AuthChange) -> Result<(), CliError> {
    let limit = async |change| {
        channel.unary_within(NO_TIMEOUT, &TenantChange { change: Some(change) }).await.map(drop)
    };
    let outcome = match change {
        AuthChange::Enable(true) => channel.unary(&pb::AuthEnableRequest {}).await.map(drop),
        AuthChange::UserAdd(user) => {
            let name = String::from_utf8_lossy(&user.name).into_owned();
            let request =
                pb::AuthUserAddRequest { name, options: user.options, ..Default::default() };
            // `init` describes a retired name again only after the CA was rotated.
            channel.start::<()>(Call::of(&request).forced(true)).await
        }
        AuthChange::UserDelete(name) | AuthChange::UserRetire(name) => {
            channel.unary(&pb::AuthUserDeleteRequest { name }).await.map(drop)
        }
        AuthChange::UserGrantRole(request) | AuthChange::UserGrantBuiltIn(request) => {
            channel.unary(&request).await.map(drop)
        }
        AuthChange::UserRevokeRole(request) => channel.unary(&request).await.map(drop),
        AuthChange::RoleAdd(name) => {
            channel.unary(&pb::AuthRoleAddRequest { name }).await.map(drop)
        }
        AuthChange::RoleDelete(role) => {
            channel.unary(&pb::AuthRoleDeleteRequest { role }).await.map(drop)
        }
        AuthChange::RoleGrantPermission(request) => channel.unary(&request).await.map(drop),
        AuthChange::RoleRevokePermission(request) => channel.unary(&request).await.map(drop),
        AuthChange::QuotaSet(quota) => limit(Change::SetQuota(quota)).await,
        AuthChange::QuotaRemove(prefix) => limit(Change::RemoveQuota(prefix)).await,
        AuthChange::RateSet(rate) => limit(Change::SetRate(rate)).await,
        AuthChange::TikvAuth(is_on) => limit(Change::TikvAuth(is_on)).await,
        other @ (AuthChange::Enable(false)
        | AuthChange::TokenKey(_)
        | AuthChange::UserChangePassword(_)) => {
            return Err(anyhow!("a description never asks for `{other:?}`").into());
        }
    };
    Ok(outcome?)
}
