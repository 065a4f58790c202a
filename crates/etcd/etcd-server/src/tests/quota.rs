//! What is refused for want of room.

use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Waker},
    time::Duration,
};

use quorate_etcd_api::{
    Front, Settings,
    backend::{Admitted, Backend, ServerError},
    handle::kv,
};
use quorate_etcd_kv::{
    AutoCompaction, COMPACTION_SETTING, Command, QUOTA_SETTING, RequestError, SettingChange,
    auth::{AuthChange, Caller},
};
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::{
    authpb::User,
    etcdserverpb::{DeleteRangeRequest, PutRequest},
    inspect::Rate,
};

use crate::testing::Cluster;

/// Each refusal once proposed an alarm and wrote a line: without a quorum as many as clients could
/// ask for, until there was no room for other proposals.
#[test]
fn one_alarm_is_raised_however_many_are_refused() {
    let config = ServerConfig { quota_backend_bytes: 1, ..ServerConfig::default() };
    let mut cluster = Cluster::new(3, &config);
    let leader = cluster.leader();
    cluster.pass_ms(300);
    cluster.cut = (0..3).collect();
    let handle = cluster.handle(leader);
    let put = Command::Put(PutRequest { key: "k".into(), ..PutRequest::default() });
    for _ in 0..100 {
        let nothing = async { Err::<Admitted, _>(ServerError::Stopped) };
        let refused = cluster.wait(handle.propose(&put, nothing));
        assert!(matches!(refused, Err(ServerError::Request(RequestError::NoSpace))), "{refused:?}");
    }
    assert!(handle.0.pending.len() <= 2, "{} wait", handle.0.pending.len());
    cluster.cut.clear();
    cluster.pass_ms(1_000);
    assert!(handle.reader().is_out_of_space());
}

/// A few bytes that keep a large value write it again: they once did so past every quota.
#[test]
fn a_value_that_is_kept_counts_as_what_it_writes() {
    let config = ServerConfig { quota_backend_bytes: 3 << 20, ..ServerConfig::default() };
    let mut cluster = Cluster::new(1, &config);
    cluster.leader();
    let front = Arc::new(Front::new(cluster.handle(0), Settings::default(), Arc::default()));
    let large =
        PutRequest { key: "k".into(), value: vec![7; 1 << 20].into(), ..PutRequest::default() };
    let kept = PutRequest { key: "k".into(), ignore_value: true, ..PutRequest::default() };
    cluster.wait(kv::put(&front, large)).unwrap();
    cluster.wait(kv::put(&front, kept.clone())).unwrap();
    let refused = cluster.wait(kv::put(&front, kept));
    assert!(matches!(refused, Err(ServerError::Request(RequestError::NoSpace))), "{refused:?}");
}

/// Only the member that has proposed a command charges it, also if its client has left.
#[test]
fn rate_is_charged_with_what_apply_has_stored() {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    cluster.run_until(|it| it.handle(leader).reader().auth().tenants().is_in_force());
    let user = AuthChange::UserAdd(User { name: "ann".into(), ..User::default() });
    let rate = Rate { user: "ann".into(), requests_per_second: 0, bytes_per_second: 1 };
    let put = Command::Put(PutRequest { key: vec![7; 5_000].into(), ..PutRequest::default() });
    for command in [put, user.into(), AuthChange::RateSet(rate).into()] {
        cluster.propose(leader, &command).unwrap();
    }
    cluster.run_until(|it| (0..3).all(|number| it.handle(number).limits().is_some()));
    let front = Front::new(cluster.handle(follower), Settings::default(), Arc::default());
    let front = front.for_caller(Some(Caller::certified("ann")));
    let all = DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), prev_kv: false };
    let mut waker = Context::from_waker(Waker::noop());
    assert!(pin!(kv::delete_range(&front, all)).poll(&mut waker).is_pending());
    cluster.run_until(|it| (0..3).all(|number| it.handle(number).reader().revision() == 3));
    let written = |number| {
        cluster.handle(number).reader().auth().tenants().pace("ann").unwrap().usage().written_bytes
    };
    assert_eq!([leader, follower].map(written), [0, 5_000]);
}

fn set(cluster: &mut Cluster, number: usize, name: &str, value: &str) {
    let version = cluster.handle(number).reader().setting(name).unwrap().version;
    let change = SettingChange { name: name.into(), version, value: value.to_owned().into() };
    cluster.propose(number, &Command::Setting(change)).unwrap();
}

fn put(cluster: &mut Cluster, number: usize) -> bool {
    let front = Arc::new(Front::new(cluster.handle(number), Settings::default(), Arc::default()));
    let request = PutRequest { key: "k".into(), value: vec![7; 1_000].into(), ..<_>::default() };
    cluster.wait(kv::put(&front, request)).is_ok()
}

#[test]
fn raised_quota_clears_the_alarm_and_survives_a_snapshot_and_restarts() {
    let config = ServerConfig {
        quota_backend_bytes: 20_000,
        snapshot_count: 10,
        snapshot_catchup_entries: 1,
        ..ServerConfig::default()
    };
    let mut cluster = Cluster::new(3, &config);
    let leader = cluster.leader();
    cluster.pass_ms(1_000);
    cluster.cut.insert((leader + 1) % 3);
    assert!((0..30).any(|_| !put(&mut cluster, leader)));
    cluster.run_until(|it| it.handle(leader).reader().is_out_of_space());
    set(&mut cluster, leader, QUOTA_SETTING, "100000");
    cluster.run_until(|it| !it.handle(leader).reader().is_out_of_space());
    assert!((0..30).all(|_| put(&mut cluster, leader)));
    // The log is cut behind the next checkpoint.
    cluster.pass_ms(6_000);
    cluster.cut.clear();
    let all_have = |bytes| {
        move |it: &Cluster| (0..3).all(|number| it.handle(number).status().quota_bytes == bytes)
    };
    cluster.run_until(all_have(100_000));
    cluster.crash_all();
    let leader = cluster.leader();
    cluster.run_until(all_have(100_000));
    set(&mut cluster, leader, QUOTA_SETTING, "");
    cluster.run_until(all_have(20_000));
}

#[test]
fn retention_of_the_cluster_overrides_the_flag_and_an_unreadable_one_keeps_all() {
    let auto_compaction = AutoCompaction::Periodic(Duration::from_secs(2));
    let mut cluster = Cluster::new(1, &ServerConfig { auto_compaction, ..ServerConfig::default() });
    cluster.leader();
    cluster.pass_ms(500);
    for keeps_all in ["periodic 3600000000000", "weekly 1"] {
        set(&mut cluster, 0, COMPACTION_SETTING, keeps_all);
        assert!((0..3).all(|_| put(&mut cluster, 0)));
        cluster.pass_ms(6_000);
        assert!(cluster.handle(0).reader().compact_revision() < 2);
    }
    set(&mut cluster, 0, COMPACTION_SETTING, "revision 2");
    cluster.run_until(|it| it.handle(0).reader().compact_revision() == 5);
}
