//! The log's records of the members' directories.

use std::collections::BTreeMap;

use quorate_accountable::RegistryChange;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::{Command, MemberAttributes, MemberDirectories, MemberDirectory, MemberInfo};
use quorate_etcd_server::{
    ServerConfig,
    testing::{self, Cluster, Internals, Meetings},
};
use quorate_node::{DirectoryId, PeerInfo};
use quorate_test_support::cases;

use super::{
    account, in_mode,
    members::{accountable, is_ignored},
    put,
};
use crate::screen::commands::MEMBER_ROWS_MAX;

/// A record that gives each of these members the directory 1.
fn record(members: impl IntoIterator<Item = u64>) -> Command {
    let members = members.into_iter().map(|member| MemberDirectory { member, directory: 1 });
    Command::MemberDirectories(MemberDirectories { members: members.collect() })
}

fn rows(cluster: &Cluster) -> usize {
    Internals(&cluster.handle(0)).applied().member_directories().unwrap().len()
}

/// A cluster at feature level 7 whose attributes precede all records, as in a log of release 0.5.0.
fn without_records(size: usize) -> Cluster {
    let mut cluster = Cluster::new(size, &in_mode(testing::at_level(7)));
    serve_without_records(&mut cluster, size);
    cluster
}

/// Has the first `count` members publish their attributes before they propose any record.
fn serve_without_records(cluster: &mut Cluster, count: usize) {
    for handle in (0..count).map(|number| cluster.handle(number)) {
        let attributes = Some(MemberAttributes::default());
        let info = MemberInfo { id: handle.membership().me.0, attributes, ..MemberInfo::default() };
        Internals(&handle).propose(&Command::MemberInfo(info), drop);
    }
    cluster.leader();
    cluster.pass_ms(1_000);
}

#[test]
fn false_directory_of_a_member_stops_it_neither_now_nor_at_a_restart() {
    let (mut cluster, leader) = accountable(3);
    let victim = (leader + 1) % 3;
    let member = cluster.handle(victim).membership().me.0;
    // It precedes the members' own records.
    cluster.propose(leader, &record([member])).unwrap();
    cluster.pass_ms(300);
    let recorded = Internals(&cluster.handle(victim)).applied().member_directories().unwrap();
    assert!(recorded.contains(&MemberDirectory { member, directory: 1 }), "{recorded:?}");
    cluster.crash(victim);
    cluster.propose(victim, &put("k", 1)).unwrap();
    assert!((0..3).all(|number| cluster.foreign_peers(number).is_empty()));
}

#[test]
fn accountable_twin_clusters_stay_apart() {
    let config = in_mode(ServerConfig::default());
    for (applies, crashes) in [(true, false), (true, true), (false, false), (false, true)] {
        Cluster::assert_twins_stay_apart(&config, applies, crashes);
    }
}

#[test]
fn liar_with_two_directories_parts_no_honest_members() {
    let mut cluster = Cluster::unmet(3, &in_mode(ServerConfig::default()));
    cluster.cut.insert(2);
    cluster.introduce(0, 1);
    let liar = cluster.handle(2);
    for (number, directory) in [(0, DirectoryId(5)), (1, DirectoryId(6))] {
        let peer_info = PeerInfo { directory, ..liar.peer_info() };
        cluster.handle(number).admits(liar.membership().me, peer_info);
    }
    for crashed in 0..2 {
        cluster.run_until(|it| (0..2).all(|number| it.handle(number).serves()));
        cluster.crash(crashed);
    }
    cluster.run_until(|it| it.handle(1).serves());
    cluster.propose(1, &put("k", 1)).unwrap();
    assert!((0..2).all(|number| cluster.foreign_peers(number).is_empty()));
}

#[test]
fn cluster_that_has_served_without_records_takes_them_from_feature_level_8() {
    let mut cluster = without_records(1);
    assert_eq!(account(&cluster, 0).take_anomalies(), BTreeMap::new(), "it proposes none");
    let reply = cluster.propose(0, &record([7]));
    assert!(is_ignored(&reply) && rows(&cluster) == 0, "{reply:?}");
    let handle = cluster.handle(0);
    cluster.wait(handle.raise_level(None, 8)).unwrap();
    cluster.run_until(|cluster| rows(cluster) == 1);
}

#[test]
fn records_of_directories_are_bounded() {
    let (mut cluster, leader) = accountable(1);
    cluster.run_until(|cluster| rows(cluster) == 1);
    let most = MEMBER_ROWS_MAX as u64;
    for (members, is_refused) in
        [(1..2 * most, true), (1..most / 2, false), (most / 2..most, false), (most..most + 1, true)]
    {
        let reply = cluster.propose(leader, &record(members));
        assert_eq!(is_ignored(&reply), is_refused, "{reply:?}");
    }
}

#[test]
fn records_are_added_below_feature_level_8_until_the_mode_is_fixed() {
    let mut cluster = Cluster::new(1, &in_mode(testing::at_level(7)));
    cluster.run_until(|cluster| cluster.handle(0).serves());
    cluster.propose(0, &record([7])).unwrap();
    let fix = Command::Accountable(RegistryChange::Register(Vec::new()).encode().into());
    cluster.propose(0, &fix).unwrap();
    let reply = cluster.propose(0, &record([8]));
    assert!(is_ignored(&reply) && rows(&cluster) == 2, "{reply:?}");
}

#[test]
fn records_that_will_be_ignored_part_no_honest_members() {
    let mut cluster = without_records(3);
    let leader = cluster.leader();
    let member = cluster.handle(leader).membership().me.0;
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    // One follower applies neither record, and the other only the first.
    for (hung, directory) in followers.into_iter().zip(1..) {
        // Longer than the time between two checkpoints.
        cluster.pass_ms(11_000);
        cluster.hung.insert(hung);
        let members = vec![MemberDirectory { member, directory }];
        let command = Command::MemberDirectories(MemberDirectories { members });
        assert!(is_ignored(&cluster.propose(leader, &command)));
        cluster.pass_ms(300);
    }
    // A start reads the first record behind its checkpoint.
    for follower in followers {
        cluster.crash(follower);
    }
    // They compare their records before their first tick.
    cluster.handle(followers[0]).peer_connected(cluster.handle(followers[1]).membership().me);
    for _ in 0..1_000 {
        cluster.step();
        assert!((0..3).all(|number| cluster.foreign_peers(number).is_empty()));
    }
}

#[test]
fn ignored_record_at_a_slow_member_contradicts_no_later_one() {
    let mut cluster = Cluster::unmet(3, &in_mode(testing::at_level(7)));
    cluster.cut.insert(2);
    cluster.introduce(0, 1);
    // The mode took records when the members started, and only their ticks say otherwise.
    serve_without_records(&mut cluster, 2);
    let leader = cluster.leader();
    cluster.hung.insert(1 - leader);
    let late = cluster.handle(2).membership().me.0;
    assert!(is_ignored(&cluster.propose(leader, &record([late]))));
    cluster.cut.clear();
    cluster.introduce(leader, 2);
    let handle = cluster.handle(leader);
    cluster.wait(handle.raise_level(None, 8)).unwrap();
    cluster.run_until(|_| Internals(&handle).applied().member_directories().unwrap().len() == 3);
    for _ in 0..1_000 {
        cluster.step();
        assert!((0..3).all(|number| cluster.foreign_peers(number).is_empty()));
    }
}

#[test]
fn no_accountable_state_mixes_two_clusters_whoever_meets_after_a_wipe() {
    let config = in_mode(ServerConfig::default());
    let is_parted = |seed: &u64| Meetings::run(&config, *seed, true);
    assert_ne!((0..cases(16, 400)).filter(is_parted).count(), 0);
}

#[test]
fn accountable_founders_that_meet_in_pairs_end_as_one_cluster() {
    for seed in 0..cases(4, 100) {
        assert!(!Meetings::run(&in_mode(ServerConfig::default()), seed, false), "seed {seed}");
    }
}
