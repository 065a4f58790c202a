//! A member that was wiped begins a second cluster with the same ids.

use quorate_etcd_member::ServerConfig;
use quorate_test_support::cases;

use crate::testing::{Cluster, Internals, Meetings};

fn recorded(cluster: &Cluster, member: usize) -> usize {
    Internals(&cluster.handle(member)).applied().member_directories().unwrap().len()
}

#[test]
fn twin_clusters_stay_apart_whatever_was_applied() {
    for (applies, crashes) in [(true, false), (true, true), (false, false), (false, true)] {
        Cluster::assert_twins_stay_apart(&ServerConfig::default(), applies, crashes);
    }
}

#[test]
fn founders_are_recorded_before_a_client_is_served() {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    let leader = cluster.leader();
    // No tick runs from here on, so none proposes the record.
    for _ in 0..1_000 {
        if cluster.now_ms().is_multiple_of(200) {
            cluster.skip(std::time::Duration::from_millis(1));
        }
        cluster.step();
    }
    assert!(cluster.handle(leader).serves());
    assert_eq!(recorded(&cluster, leader), 3);
    assert!(crate::directories::due_for_founders(&cluster.handle(leader).0).is_none());
}

#[test]
fn late_founder_is_recorded_at_the_first_contact() {
    let mut cluster = Cluster::unmet(3, &ServerConfig::default());
    cluster.cut.insert(2);
    cluster.introduce(0, 1);
    // The next tick is 199 ms away.
    cluster.run_until(|it| it.handle(0).serves() && it.now_ms() % 200 == 1);
    assert_eq!(recorded(&cluster, 0), 2);
    cluster.introduce(0, 2);
    cluster.pass_ms(100);
    assert_eq!(recorded(&cluster, 0), 3);
}

#[test]
fn no_state_mixes_two_clusters_whoever_meets_after_a_wipe() {
    let is_parted = |seed: &u64| Meetings::run(&ServerConfig::default(), *seed, true);
    assert_ne!((0..cases(16, 400)).filter(is_parted).count(), 0);
}

#[test]
fn founders_that_meet_in_pairs_end_as_one_cluster() {
    for seed in 0..cases(4, 100) {
        assert!(!Meetings::run(&ServerConfig::default(), seed, false), "seed {seed}");
    }
}
