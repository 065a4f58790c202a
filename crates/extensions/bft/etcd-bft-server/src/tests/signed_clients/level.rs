//! The feature level and a protected retention under signed requests.

use super::*;

#[tokio::test]
async fn only_an_administrator_raises_the_feature_level_once_signatures_are_required() {
    let earlier = |name: &str| ServerConfig { new_cluster_level: 7, ..config(name) };
    let cluster = Cluster::start_with(earlier).await;
    let admin = cluster.client("admin");
    admin.require_signatures(false).await.unwrap();
    let member = &cluster.members[1].0;
    let change = SettingChange { name: QUOTA_SETTING.into(), version: 0, value: "7000000".into() };
    admin.change_setting(change).await.unwrap();
    cluster::await_quota(member, 7_000_000).await;

    let unsigned = member.raise_level(None, 8).await.unwrap_err();
    assert!(unsigned.to_string().contains("only signed changes"), "{unsigned}");
    let of_user = cluster.client("ann").raise_level(8).await.unwrap_err();
    assert!(of_user.message().contains("administrator's signature"), "{of_user}");
    assert!(admin.raise_level(9).await.unwrap_err().message().contains("only the feature level 8"));

    // The members reach the last one by its id, but fetch its hello by its URL.
    let id = cluster.members[3].0.identity().member_id;
    let move_to = async |url: &str| {
        let request = pb::MemberUpdateRequest { id, peer_ur_ls: vec![url.to_owned()] };
        call::<pb::MemberUpdateResponse>(&admin, "Cluster/MemberUpdate", request).await.unwrap();
    };
    move_to("http://silent:1").await;
    let others = Client::new(keys("admin"), &cluster.endpoints[..3], PATIENCE, cluster.reporting());
    let refusal = others.unwrap().raise_level(8).await.unwrap_err();
    assert!(refusal.message().contains("does not answer"), "{refusal}");
    move_to("http://d:1").await;
    admin.raise_level(8).await.unwrap();
    cluster::await_state(member, || member.0.settings.lock().agreed_version(QUOTA_SETTING) == 1)
        .await;
    write(admin, "k".into()).await.unwrap();
    cluster.stop();
}

#[tokio::test]
async fn signed_compaction_that_cuts_into_a_protected_retention_is_refused() {
    let protecting = |name: &str| ServerConfig {
        protects_retention: true,
        auto_compaction: quorate_etcd_kv::AutoCompaction::Revision(2),
        ..config(name)
    };
    let cluster = Cluster::start_with(protecting).await;
    let admin = cluster.client("admin");
    admin.require_signatures(false).await.unwrap();
    for _ in 0..4 {
        write(admin.clone(), "k".into()).await.unwrap();
    }
    let compact = async |revision| {
        let request = pb::CompactionRequest { revision, physical: false };
        call::<pb::CompactionResponse>(&admin, "KV/Compact", request).await
    };
    let refusal = compact(4).await.unwrap_err();
    assert!(refusal.message().contains("--protect-retention"), "{refusal}");
    compact(3).await.unwrap();
    cluster.stop();
}
