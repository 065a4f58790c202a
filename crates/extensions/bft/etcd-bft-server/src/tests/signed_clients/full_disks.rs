//! The alarm of full disks, under signed requests.

use super::*;

#[tokio::test]
async fn two_full_disks_stop_growth_at_every_member_until_one_has_room() {
    let cluster = Cluster::start().await;
    let client = cluster.client("admin");
    client.require_signatures(false).await.unwrap();
    let measure = async |at: usize, free_bytes, alarms| {
        cluster.members[at].0.0.config.disk.keys.observe(free_bytes, 1 << 20);
        let wait = Wait::begin();
        for (member, ..) in &cluster.members {
            while member.alarms().unwrap().len() != alarms {
                wait.pause_async("the alarms differ").await;
            }
        }
    };
    measure(0, 0, 0).await;
    write(client.clone(), "k".into()).await.unwrap();

    measure(1, 0, 2).await;
    let refusal = write(client.clone(), "l".into()).await.unwrap_err();
    assert!(refusal.message().contains("database space exceeded"), "{refusal}");
    let list = call::<pb::AlarmResponse>(&client, "Maintenance/Alarm", pb::AlarmRequest::default());
    assert_eq!(list.await.unwrap().alarms.len(), 2);
    let delete = pb::DeleteRangeRequest { key: "k".into(), ..Default::default() };
    let deleted = call::<pb::DeleteRangeResponse>(&client, "KV/DeleteRange", delete).await;
    assert_eq!(deleted.unwrap().deleted, 1);

    measure(1, 1 << 30, 0).await;
    write(client, "l".into()).await.unwrap();
    cluster.stop();
}

#[tokio::test]
async fn puts_that_a_liar_orders_during_the_disk_alarm_are_bounded() {
    let cluster = Cluster::start().await;
    let client = cluster.client("admin");
    client.require_signatures(false).await.unwrap();
    let all_show = async |is_shown: fn(&crate::shared::Published) -> bool| {
        let wait = Wait::begin();
        for (member, ..) in &cluster.members {
            while !is_shown(&member.0.published.lock()) {
                wait.pause_async("a member shows another state").await;
            }
        }
    };
    let measure = |free_bytes| {
        for (member, ..) in &cluster.members[2..] {
            member.0.config.disk.keys.observe(free_bytes, 1 << 20);
        }
    };
    measure(0);
    all_show(|it| it.disk_alarms.len() == 2).await;

    // The first member orders what it should refuse.
    let liar = &cluster.members[0].0;
    let genesis = cluster.members[0].0.0.origin.genesis_hash();
    let order_put = async |session: u8, bytes: usize| {
        let value = vec![7; bytes].into();
        let put = pb::PutRequest { key: vec![session].into(), value, ..Default::default() };
        let deadline_ms = liar.0.published.lock().lease_clock_ms + DEADLINE_MS_MAX;
        let signed = crate::tests::signed_machine::signed_put(genesis, session, deadline_ms, put);
        liar.order(signed, async { Ok(None) }).await.unwrap();
        liar.read_barrier().await.unwrap();
        liar.key_count().unwrap()
    };
    assert_eq!(order_put(1, 600 << 10).await, 1);
    assert!(!liar.0.published.lock().is_quota_closed);
    assert_eq!(order_put(2, 600 << 10).await, 2);
    all_show(|it| it.is_quota_closed).await;
    assert_eq!(order_put(3, 1).await, 2);

    measure(1 << 30);
    all_show(|it| it.disk_alarms.is_empty() && !it.is_quota_closed).await;
    let [pb::AlarmMember { member_id, alarm }] = liar.alarms().unwrap()[..] else { panic!() };
    let action = pb::alarm_request::AlarmAction::Deactivate.into();
    let disarm = pb::AlarmRequest { action, member_id, alarm };
    call::<pb::AlarmResponse>(&client, "Maintenance/Alarm", disarm).await.unwrap();
    write(client, "l".into()).await.unwrap();
    cluster.stop();
}
