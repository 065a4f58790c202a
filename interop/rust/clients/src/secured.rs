//! Steps that need a cluster of their own, with authentication and TLS: see `interop/secured.py`.

use anyhow::{Context, Result};
use etcd_client::{
    AlarmAction, AlarmType, Client, LockOptions, MemberAddOptions, Permission, ProclaimOptions,
    ResignOptions, RoleRevokePermissionOptions,
};
use tonic::Code;

use crate::{expect, expect_refusal, key};

pub async fn users_and_roles(mut root: Client) -> Result<()> {
    let denied = "etcdserver: permission denied";
    root.role_add("app").await?;
    root.role_grant_permission("app", Permission::read_write("app/").with_prefix()).await?;
    root.user_add("ann", "pw", None).await?;
    root.user_grant_role("ann", "app").await?;
    expect("users", &*root.user_list().await?.users().join(" "), "ann root")?;
    expect("roles", &*root.role_list().await?.roles().join(" "), "app root")?;
    let options = crate::secured_as("ann", "pw")?;
    let mut ann = Client::connect(crate::endpoints()?, Some(options)).await?;
    expect("her roles", &*ann.user_get("ann").await?.roles().join(" "), "app")?;
    expect("her permissions", ann.role_get("app").await?.permissions().len(), 1)?;
    ann.put("app/k", "v", None).await?;
    expect_refusal(ann.get("other", None).await, Code::PermissionDenied, denied)?;
    let prefix = RoleRevokePermissionOptions::new().with_prefix();
    root.role_revoke_permission("app", "app/", Some(prefix)).await?;
    expect_refusal(ann.get("app/k", None).await, Code::PermissionDenied, denied)?;
    root.user_change_password("ann", "new").await?;
    expect_refusal(
        ann.get("app/k", None).await,
        Code::Unauthenticated,
        "etcdserver: invalid auth token",
    )?;
    root.user_revoke_role("ann", "app").await?;
    root.role_delete("app").await?;
    root.user_delete("ann").await?;
    Ok(())
}

pub async fn election(mut client: Client) -> Result<()> {
    let name = key("election");
    let lease = client.lease_grant(60, None).await?.id();
    let leader = client.campaign(&*name, "one", lease).await?.take_leader().context("no leader")?;
    let mut observed = client.observe(&*name).await?;
    let mut next = async || -> Result<String> {
        let pair = observed.message().await?.and_then(|mut answer| answer.take_kv());
        Ok(pair.context("nothing observed")?.value_str()?.to_owned())
    };
    expect("observed", &*next().await?, "one")?;
    client.proclaim("two", Some(ProclaimOptions::new().with_leader(leader.clone()))).await?;
    expect("proclaimed", &*next().await?, "two")?;
    client.resign(Some(ResignOptions::new().with_leader(leader))).await?;
    expect_refusal(client.leader(name).await, Code::Unknown, "election: no leader")
}

pub async fn administration(mut client: Client) -> Result<()> {
    let learner = Some(MemberAddOptions::new().with_is_learner());
    let added = client.member_add(["http://127.0.0.1:1"], learner).await?;
    let id = added.member().context("no member")?.id();
    client.member_update(id, ["http://127.0.0.1:2".to_owned()]).await?;
    expect("members", client.member_remove(id).await?.members().len(), 3)?;
    client.defragment().await?;
    expect("alarms", client.alarm(AlarmAction::Get, AlarmType::None, None).await?.alarms().len(), 0)
}

pub async fn leader_change(mut client: Client) -> Result<()> {
    let lease = client.lease_grant(600, None).await?.id();
    let held = client.lock(key("lock"), Some(LockOptions::new().with_lease(lease))).await?;
    let mut changes = client.watch(held.key(), None).await?;
    changes.message().await?;
    println!("kill the leader");
    tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await?.transpose()?;
    expect("lease", client.lease_time_to_live(lease, None).await?.granted_ttl(), 600)?;
    expect("still held", client.get(held.key(), None).await?.count(), 1)?;
    let mut rival = client.clone();
    tokio::try_join!(rival.lock(key("lock"), None), client.unlock(held.key()))?;
    expect("events", changes.message().await?.context("the watch ended")?.events().len(), 1)
}
