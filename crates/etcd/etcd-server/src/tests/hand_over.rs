//! A leader that stops has a successor well within an election timeout.

use quorate_etcd_member::ServerConfig;

use crate::testing::Cluster;

/// A few round trips.
const AT_ONCE_MS: u64 = 20;

fn settled(size: usize) -> (Cluster, usize) {
    let mut cluster = Cluster::new(size, &ServerConfig::default());
    let leader = cluster.leader();
    cluster.pass_ms(300);
    (cluster, leader)
}

/// Stops the leader, and returns the time until another member leads.
fn stop(cluster: &mut Cluster, leader: usize) -> u64 {
    let began = cluster.now_ms();
    cluster.handle(leader).stop_raft();
    cluster.run_until(|cluster| cluster.handle(leader).0.replica.status.leads().is_none());
    cluster.cut.insert(leader);
    cluster.leader();
    cluster.now_ms() - began
}

#[test]
fn hand_over_passes_over_a_stopped_member() {
    for (is_reported, ms_max) in [(true, AT_ONCE_MS), (false, 500)] {
        let (mut cluster, leader) = settled(5);
        let view = cluster.members[leader].raft.view(crate::SYSTEM_GROUP).unwrap();
        let favourite = view.successor().unwrap();
        let number = (0..5).find(|it| cluster.handle(*it).membership().me == favourite);
        cluster.cut.extend(number);
        if is_reported {
            cluster.handle(leader).peer_disconnected(favourite);
        }
        let took_ms = stop(&mut cluster, leader);
        assert!(took_ms <= ms_max, "{took_ms} ms; reported: {is_reported}");
    }
}

#[test]
fn hand_over_works_right_after_a_quorum_check() {
    let (mut cluster, leader) = settled(3);
    cluster.run_until(|cluster| {
        let view = cluster.members[leader].raft.view(crate::SYSTEM_GROUP).unwrap();
        view.peers().all(|peer| !peer.recent_active)
    });
    assert!(stop(&mut cluster, leader) <= AT_ONCE_MS);
}

#[test]
fn new_leader_hands_over_before_it_has_heard_its_peers() {
    let (mut cluster, first) = settled(5);
    assert!(stop(&mut cluster, first) <= AT_ONCE_MS);
    let second = cluster.leader();
    assert!(stop(&mut cluster, second) <= AT_ONCE_MS);
}
