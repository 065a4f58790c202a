//! When a member's periodic tasks rest, and what they must not miss meanwhile.

use std::{sync::Arc, time::Duration};

use quorate_duties::{Feature, Features};
use quorate_etcd_api::{
    Front, Settings,
    backend::{Backend, MembersChange},
};
use quorate_etcd_kv::Command;
use quorate_etcd_member::{CorruptionChecks, ExtensionConfig, ServerConfig};
use quorate_etcd_proto::etcdserverpb::{
    AlarmRequest, AlarmType, LeaseGrantRequest, PutRequest, alarm_request::AlarmAction,
};
use quorate_raft::NodeId;

use crate::{shared::standby_seen, testing::Cluster};

/// Well over the time after which a member without work is idle.
const LONG_MS: u64 = 8_000;

fn put() -> Command {
    Command::Put(PutRequest { key: "k".into(), ..PutRequest::default() })
}

fn is_idle(cluster: &Cluster, number: usize) -> bool {
    cluster.members[number].tasks.is_idle()
}

fn all_idle(cluster: &Cluster) -> bool {
    (0..cluster.members.len()).all(|number| is_idle(cluster, number))
}

/// Three idle members, and the number of their leader.
fn idle_cluster(config: &ServerConfig) -> (Cluster, usize) {
    let mut cluster = Cluster::new(3, config);
    let leader = cluster.leader();
    cluster.run_until(all_idle);
    (cluster, leader)
}

fn assert_never_idle(cluster: &mut Cluster, number: usize) {
    for _ in 0..LONG_MS {
        cluster.step();
        assert!(!is_idle(cluster, number));
    }
}

#[test]
fn heartbeats_end_no_idleness_and_a_write_ends_every_members() {
    let (mut cluster, leader) = idle_cluster(&ServerConfig::default());
    for _ in 0..LONG_MS {
        cluster.step();
        assert!(all_idle(&cluster));
    }
    // Its log alone wakes a member whose apply side hangs.
    cluster.hung.insert((leader + 1) % 3);
    cluster.propose(leader, &put()).unwrap();
    assert!((0..3).all(|number| !is_idle(&cluster, number)));
    cluster.run_until(all_idle);
    cluster.hung.clear();
    cluster.step();
    assert!(!is_idle(&cluster, (leader + 1) % 3), "it has applied");
}

#[test]
fn calls_and_the_transports_events_end_idleness() {
    let (mut cluster, _) = idle_cluster(&ServerConfig::default());
    let handle = cluster.handle(0);
    let peer = cluster.handle(1).membership().me;
    let front = Front::new(handle.clone(), Settings::default(), Arc::default());
    let events: [&dyn Fn(&mut Cluster); 6] = [
        &|cluster| cluster.wait(front.ready()).unwrap(),
        &|cluster| cluster.wait(handle.ready()).unwrap(),
        &|_| assert!(standby_seen::note(&handle.0)),
        &|_| handle.peer_disconnected(peer),
        &|_| handle.peer_connected(peer),
        &|_| handle.is_removed(peer),
    ];
    for (nth, event) in events.into_iter().enumerate() {
        cluster.run_until(all_idle);
        event(&mut cluster);
        assert!(!is_idle(&cluster, 0), "event {nth}");
    }
}

#[test]
fn lease_expires_on_time_after_a_rest() {
    let (mut cluster, leader) = idle_cluster(&ServerConfig::default());
    // They end at different points between two runs of the resting tasks.
    for ttl in [19, 22] {
        cluster.propose(leader, &Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl })).unwrap();
        let granted_ms = cluster.now_ms();
        let handle = cluster.handle(leader);
        cluster.run_until(all_idle);
        cluster.run_until(|_| handle.reader().lease(7).unwrap().is_none());
        let lasted_ms = cluster.now_ms() - granted_ms;
        assert!(lasted_ms.abs_diff(ttl.cast_unsigned() * 1000) < 300, "{ttl} s: {lasted_ms} ms");
    }
}

#[test]
fn member_without_a_leader_is_never_idle() {
    let (mut cluster, leader) = idle_cluster(&ServerConfig::default());
    let follower = (leader + 1) % 3;
    cluster.cut.insert(follower);
    cluster.run_until(|cluster| cluster.handle(follower).status().leader.is_none());
    assert_never_idle(&mut cluster, follower);
}

#[test]
fn member_that_catches_up_is_never_idle() {
    let (mut cluster, leader) = idle_cluster(&ServerConfig::default());
    let follower = (leader + 1) % 3;
    cluster.hung.insert(follower);
    cluster.propose(leader, &put()).unwrap();
    cluster.crash(follower);
    assert_never_idle(&mut cluster, follower);
    assert!(cluster.handle(follower).status().leader.is_some());
}

#[test]
fn leader_stays_awake_for_a_learner_that_awaits_its_vote() {
    let (mut cluster, leader) = idle_cluster(&ServerConfig::default());
    let handle = cluster.handle(leader);
    let peer_urls = vec!["http://m3:2380".to_owned()];
    let add = MembersChange::Add { peer_urls, is_learner: false, is_witness: false };
    let id = cluster.wait(handle.change_members(add)).unwrap();
    assert!(handle.awaiting_vote().contains(&NodeId(id)));
    assert_never_idle(&mut cluster, leader);
    assert!(is_idle(&cluster, (leader + 1) % 3));
}

#[test]
fn member_with_a_space_alarm_is_never_idle() {
    let (mut cluster, leader) = idle_cluster(&ServerConfig::default());
    let action = AlarmAction::Activate.into();
    let alarm = AlarmType::Nospace.into();
    cluster.propose(leader, &Command::Alarm(AlarmRequest { action, alarm, member_id: 1 })).unwrap();
    assert_never_idle(&mut cluster, leader);
}

#[test]
fn comparison_of_hashes_keeps_the_leader_awake() {
    let history_interval = Duration::from_secs(15);
    let corruption_checks = CorruptionChecks { history_interval, ..CorruptionChecks::default() };
    let (mut cluster, leader) =
        idle_cluster(&ServerConfig { corruption_checks, ..ServerConfig::default() });
    cluster.holds_jobs = true;
    cluster.run_until(|cluster| !is_idle(cluster, leader));
    assert_never_idle(&mut cluster, leader);
}

#[test]
fn member_with_regions_is_never_idle() {
    #[derive(Clone, Debug, Default, PartialEq)]
    struct Regions;

    impl ExtensionConfig for Regions {
        fn features(&self) -> Features {
            Features::default().set(Feature::Regions, true)
        }
    }

    let mut config = ServerConfig::default();
    config.extensions.edit::<Regions>();
    let mut cluster = Cluster::new(1, &config);
    cluster.leader();
    assert_never_idle(&mut cluster, 0);
}
