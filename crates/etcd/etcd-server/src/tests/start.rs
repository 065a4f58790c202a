//! What clients see of a member that has just started.

use quorate_etcd_api::backend::{Backend, MembersChange, ServerError};
use quorate_etcd_kv::Command;
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::PutRequest;
use quorate_node::Admission;

use super::auth::guarded;
use crate::testing::Cluster;

/// After a crash of all, a member's state is that of its last checkpoint until there is a leader
/// and the log is applied.
#[test]
fn restarted_member_serves_nothing_older_than_before() {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    let leader = cluster.leader();
    for key in 0..20_u8 {
        let request = PutRequest { key: vec![key].into(), ..PutRequest::default() };
        cluster.propose(leader, &Command::Put(request)).unwrap();
    }
    cluster.pass_ms(300);
    let told: Vec<i64> = (0..3).map(|number| cluster.handle(number).reader().revision()).collect();
    assert_eq!(told, [21; 3]);
    cluster.crash_all();
    for number in 0..3 {
        let handle = cluster.handle(number);
        assert!(handle.reader().revision() < 21, "the log is replayed already");
        assert!(!handle.serves());
        cluster.wait(handle.ready()).unwrap();
        assert_eq!(handle.reader().revision(), 21);
        cluster.crash_all();
    }
}

#[test]
fn member_without_a_quorum_refuses_until_it_has_one() {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    cluster.cut.extend(0..3);
    let handle = cluster.handle(0);
    for _ in 0..3 {
        let begun_ms = cluster.now_ms();
        let refusal = cluster.wait(handle.ready()).unwrap_err().to_string();
        assert!(refusal.contains("it is founding a cluster of 3 members"), "{refusal}");
        let waited_ms = cluster.now_ms() - begun_ms;
        assert!((5_000..5_500).contains(&waited_ms), "{waited_ms} ms");
    }
    cluster.cut.clear();
    cluster.wait(handle.ready()).unwrap();

    cluster.pass_ms(1_000);
    cluster.cut.insert(0);
    cluster.crash(0);
    let handle = cluster.handle(0);
    let refusal = cluster.wait(handle.ready()).unwrap_err().to_string();
    assert_eq!(refusal, "member is catching up: it knows no leader");
}

#[test]
fn joining_member_serves_nothing_from_its_empty_state() {
    let (mut cluster, leader) = guarded();
    let peer_urls = vec!["http://m3:2380".to_owned()];
    let add = MembersChange::Add { peer_urls, is_learner: true, is_witness: false };
    let asked = cluster.handle(leader);
    cluster.wait(asked.change_members(add)).unwrap();
    let new = cluster.join(leader);
    cluster.hung.insert(new);
    let handle = cluster.handle(new);
    assert!(handle.status().is_learner);
    cluster.pass_ms(15_000);
    assert!(!handle.reader().auth().is_enabled(), "the state is still empty");
    assert!(matches!(cluster.wait(handle.ready()), Err(ServerError::CatchingUp(_))));
    cluster.hung.clear();
    cluster.run_until(|_| handle.serves());
    assert!(handle.reader().auth().is_enabled() && handle.status().is_learner);
}

#[test]
fn member_that_serves_is_listed_with_its_client_urls() {
    let urls = vec!["http://m:2379".to_owned()];
    let config = ServerConfig { advertise_client_urls: urls.clone(), ..ServerConfig::default() };
    for size in [1, 3] {
        let mut cluster = Cluster::new(size, &config);
        let handle = cluster.handle(0);
        cluster.wait(handle.ready()).unwrap();
        let own = handle.members().into_iter().find(|it| it.id == handle.identity().member_id);
        assert_eq!(own.unwrap().client_ur_ls, urls);
    }
}

/// An incomplete directory is refused, or has lost its id too, so that no peer mistakes it for the
/// one that voted.
#[test]
fn no_part_of_a_directory_speaks_for_the_whole() {
    let config = ServerConfig { wal_segment_bytes: Some(1 << 20), ..ServerConfig::default() };
    let mut cluster = Cluster::new(3, &config);
    let one = cluster.handle(0);
    let two = cluster.handle(1);
    assert_eq!(one.admits(two.membership().me, two.peer_info()), Admission::Admitted);
    // The log is empty, then it holds entries, then the state does as well.
    for waits_ms in [300, 6_000, 0] {
        for bits in 1..16_u8 {
            let parts = ["identity", "members", "wal", "state"].into_iter().enumerate();
            let gone: Vec<_> =
                parts.filter(|(bit, _)| bits & (1 << bit) != 0).map(|(_, part)| part).collect();
            match cluster.start_without(0, &gone) {
                Ok(_) => assert!(gone.contains(&"members"), "{gone:?}: under its old number"),
                Err(error) => {
                    let error = format!("{error:#}");
                    assert!(error.contains("default.etcd"), "{gone:?}: {error}");
                }
            }
        }
        let error = cluster.start_without(0, &["identity", "wal", "state"]).unwrap_err();
        assert!(error.to_string().contains("default.etcd/identity is missing"), "{error:#}");
        let leader = cluster.leader();
        let request = PutRequest { key: "k".into(), ..PutRequest::default() };
        cluster.propose(leader, &Command::Put(request)).unwrap();
        cluster.pass_ms(waits_ms);
    }
}

#[test]
fn member_whose_publication_is_lost_publishes_again() {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    let follower = (cluster.leader() + 1) % 3;
    let handle = cluster.handle(follower);
    cluster.run_until(|_| handle.0.readiness.has_caught_up());
    cluster.cut.insert(follower);
    cluster.pass_ms(10_000);
    assert!(!handle.serves());
    cluster.cut.clear();
    cluster.run_until(|_| handle.serves());
}
