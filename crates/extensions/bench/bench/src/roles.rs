//! The load `roles`: a user who has one role for each key reads them all.

use anyhow::Result;
use http::HeaderValue;
use quorate_etcd_proto::{authpb::Permission, etcdserverpb as pb};

use crate::{client::Channel, load::Workload};

const ROOT: &str = "root";
const USER: &str = "bench";
/// Only clusters that the benchmark has started on loopback get these users.
const PASSWORD: &str = "quorate-bench";

/// Adds the users and the roles.
pub(crate) async fn grant(channel: &Channel, load: &Workload) -> Result<()> {
    let grant_role = async |user: &str, role: String| {
        let request = pb::AuthUserGrantRoleRequest { user: user.into(), role };
        channel.unary::<()>("/etcdserverpb.Auth/UserGrantRole", &request).await
    };
    for name in [ROOT, USER] {
        let password = PASSWORD.into();
        let request = pb::AuthUserAddRequest { name: name.into(), password, ..Default::default() };
        channel.unary::<()>("/etcdserverpb.Auth/UserAdd", &request).await?;
    }
    grant_role(ROOT, ROOT.into()).await?;
    for number in 0..load.keys {
        let name = format!("role-{number}");
        let request = pb::AuthRoleAddRequest { name: name.clone() };
        channel.unary::<()>("/etcdserverpb.Auth/RoleAdd", &request).await?;
        let key = load.key(number);
        let perm = Some(Permission { key, range_end: load.key(number + 1), ..Default::default() });
        let request = pb::AuthRoleGrantPermissionRequest { name: name.clone(), perm };
        channel.unary::<()>("/etcdserverpb.Auth/RoleGrantPermission", &request).await?;
        grant_role(USER, name).await?;
    }
    Ok(())
}

/// Turns authentication on, and returns `channels` as those of the user.
pub(crate) async fn enable(leader: &Channel, channels: Vec<Channel>) -> Result<Vec<Channel>> {
    leader.unary::<()>("/etcdserverpb.Auth/AuthEnable", &()).await?;
    let token = log_in(leader, USER).await?;
    Ok(channels.into_iter().map(|channel| channel.with_token(token.clone())).collect())
}

/// Turns authentication off, for the checks before the next round.
pub(crate) async fn disable(leader: &Channel) -> Result<()> {
    let root = leader.clone().with_token(log_in(leader, ROOT).await?);
    root.unary("/etcdserverpb.Auth/AuthDisable", &()).await
}

async fn log_in(channel: &Channel, name: &str) -> Result<HeaderValue> {
    let request = pb::AuthenticateRequest { name: name.into(), password: PASSWORD.into() };
    let pb::AuthenticateResponse { token, .. } =
        channel.unary("/etcdserverpb.Auth/Authenticate", &request).await?;
    Ok(token.try_into()?)
}
