//! No change of members or of the leader costs the quorum.

use super::*;
use crate::members::join;

/// A settled cluster of three: its leader and the two followers.
fn three(config: &ServerConfig) -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::new(3, config);
    let leader = cluster.leader();
    put(&mut cluster, leader, 1);
    cluster.pass_ms(500);
    (cluster, [leader, (leader + 1) % 3, (leader + 2) % 3])
}

#[test]
fn change_right_after_a_death_is_refused() {
    let changes: [fn(u64) -> MembersChange; 3] =
        [MembersChange::Remove, MembersChange::Replace, |id| MembersChange::Update {
            id,
            peer_urls: urls("elsewhere"),
        }];
    for (case, make) in changes.into_iter().enumerate() {
        for (of_leader, is_quiet) in [(false, false), (true, false), (false, true)] {
            let config = ServerConfig {
                quiesces: is_quiet,
                read_leases: is_quiet,
                ..ServerConfig::default()
            };
            let (mut cluster, [leader, dead, alive]) = three(&config);
            cluster.cut.insert(dead);
            let subject = id(&cluster, if of_leader { leader } else { alive });
            let outcome = change(&mut cluster, alive, make(subject));
            assert_eq!(outcome, Err(MembersError::NotEnoughStarted), "{case} {of_leader}");
            assert_eq!(cluster.leader(), leader);
            put(&mut cluster, leader, 2);
            let dead = id(&cluster, dead);
            change(&mut cluster, alive, make(dead)).unwrap();
        }
    }
}

#[test]
fn change_that_needs_a_hung_disk_is_refused_in_an_idle_cluster() {
    let (mut cluster, [leader, hung, sound]) = three(&ServerConfig::default());
    cluster.hung_logs.insert(hung);
    let [hung, sound] = [hung, sound].map(|it| MembersChange::Remove(id(&cluster, it)));
    assert_eq!(change(&mut cluster, leader, sound), Err(MembersError::NotEnoughStarted));
    change(&mut cluster, leader, hung).unwrap();
    put(&mut cluster, leader, 2);
}

#[test]
fn leaving_leader_hands_over_to_a_living_voter() {
    for distance in 1..5 {
        let mut cluster = Cluster::new(5, &ServerConfig::default());
        let leader = cluster.leader();
        cluster.pass_ms(500);
        cluster.cut.insert((leader + distance) % 5);
        let began = cluster.now_ms();
        let leaves = id(&cluster, leader);
        assert_eq!(change(&mut cluster, leader, MembersChange::Remove(leaves)), Ok(leaves));
        assert!(cluster.now_ms() - began < 500, "a transfer to the dead member timed out first");
    }
}

#[test]
fn move_leader_to_a_dead_member_holds_up_no_write() {
    let (mut cluster, [leader, dead, _]) = three(&ServerConfig::default());
    cluster.cut.insert(dead);
    let handle = cluster.handle(leader);
    let to = id(&cluster, dead);
    let mut slowest_ms = 0;
    let moved = cluster.wait_while(handle.move_leader(to), |cluster| {
        let began = cluster.now_ms();
        put(cluster, leader, 2);
        slowest_ms = slowest_ms.max(cluster.now_ms() - began);
    });
    assert!(matches!(moved, Err(ServerError::TransferTimeout)), "{moved:?}");
    assert!(slowest_ms < 100, "a write took {slowest_ms} ms");
}

#[test]
fn learner_is_promoted_only_with_the_whole_log_and_state() {
    for lacks_log in [true, false] {
        let mut cluster = Cluster::new(1, &ServerConfig::default());
        cluster.leader();
        (0..100).for_each(|key| put(&mut cluster, 0, key));
        let learner = add(&mut cluster, 0, "m1", true).unwrap();
        let new = cluster.join(0);
        cluster.pass_ms(1_500);
        if lacks_log { &mut cluster.cut } else { &mut cluster.hung }.insert(new);
        put(&mut cluster, 0, 100);
        let early = change(&mut cluster, 0, MembersChange::Promote(learner));
        assert_eq!(early, Err(MembersError::LearnerNotReady), "{lacks_log}");
        cluster.cut.clear();
        cluster.hung.clear();
        assert_eq!(change(&mut cluster, 0, MembersChange::Promote(learner)), Ok(learner));
    }
}

#[test]
fn automatic_promotion_waits_for_the_state() {
    let mut cluster = Cluster::new(1, &ServerConfig::default());
    cluster.leader();
    put(&mut cluster, 0, 1);
    let added = NodeId(add(&mut cluster, 0, "m1", false).unwrap());
    let new = cluster.join(0);
    cluster.hung.insert(new);
    cluster.pass_ms(3_000);
    let handle = cluster.handle(0);
    assert_eq!(cluster.wait(handle.raft()).unwrap().awaiting_vote, [added.0]);
    cluster.hung.clear();
    cluster.run_until(|cluster| membership(cluster, 0).voters.contains(&added));
}

#[test]
fn damaged_learner_is_replaced_by_a_learner() {
    let mut cluster = Cluster::new(1, &ServerConfig::default());
    cluster.leader();
    let old = add(&mut cluster, 0, "m1", true).unwrap();
    let new = NodeId(change(&mut cluster, 0, MembersChange::Replace(old)).unwrap());
    cluster.join(0);
    cluster.pass_ms(3_000);
    assert_eq!(membership(&cluster, 0).learners, [new].into());
}

#[test]
fn initial_member_may_start_late_until_it_has_been_met() {
    let mut cluster = Cluster::unmet(3, &ServerConfig::default());
    cluster.cut.insert(2);
    let leader = cluster.leader();
    put(&mut cluster, leader, 1);
    let late = cluster.handle(2);
    let told = |cluster: &Cluster| [0, 1].map(|number| cluster.handle(number).roster());
    assert_eq!(join(&late.0.config, &told(&cluster)).unwrap(), *late.membership());
    cluster.handle(1).admits(late.membership().me, late.peer_info());
    let wiped = join(&late.0.config, &told(&cluster)).unwrap_err();
    assert!(wiped.to_string().contains("has started before"), "{wiped}");
}

#[test]
fn health_checks_are_bounded_and_end() {
    let (mut cluster, [leader, dead, alive]) = three(&ServerConfig::default());
    cluster.cut.insert(dead);
    let handle = cluster.handle(leader);
    let dead = id(&cluster, dead);
    let alive = id(&cluster, alive);
    let mut cx = Context::from_waker(Waker::noop());
    let mut running: Vec<_> = (0..64).map(|_| Box::pin(handle.move_leader(dead))).collect();
    for _ in 0..2 {
        assert!(running.iter_mut().all(|call| call.as_mut().poll(&mut cx).is_pending()));
        cluster.pass_ms(5);
    }
    let refused = cluster.wait(handle.move_leader(alive));
    assert!(matches!(refused, Err(ServerError::TooManyRequests)), "{refused:?}");
    drop(running);
    cluster.pass_ms(1_300);
    cluster.wait(handle.move_leader(alive)).unwrap();
}

/// Source: etcd's `TestRestartRemoved`, whose heartbeats are shorter than the leader's ticks.
#[test]
fn only_voter_is_removed_as_soon_as_the_new_member_serves() {
    let config = ServerConfig {
        heartbeat_interval: std::time::Duration::from_millis(10),
        election_timeout: std::time::Duration::from_millis(100),
        advertise_client_urls: vec!["http://any:2379".into()],
        changes_need_connections: false,
        ..ServerConfig::default()
    };
    let mut served_as_learner = 0;
    for (delay_ms, asked) in [(0, 0), (50, 1), (100, 0), (150, 1)] {
        let mut cluster = Cluster::new(1, &config);
        cluster.leader();
        let old = id(&cluster, 0);
        let added = add(&mut cluster, 0, "m1", false).unwrap();
        // One that has never started is not waited for.
        let began = cluster.now_ms();
        let refusal = change(&mut cluster, 0, MembersChange::Remove(old));
        assert_eq!(refusal, Err(MembersError::NotEnoughStarted));
        assert!(cluster.now_ms() - began < 200);
        cluster.pass_ms(delay_ms);
        let new = cluster.join(0);
        cluster.run_until(|cluster| cluster.handle(new).catching_up().is_none());
        served_as_learner += membership(&cluster, 0).learners.len();
        assert_eq!(change(&mut cluster, asked, MembersChange::Remove(old)), Ok(old), "{delay_ms}");
        put(&mut cluster, new, 1);
        assert_eq!(Vec::from_iter(membership(&cluster, new).voters), [NodeId(added)]);
    }
    assert!(served_as_learner > 0);
}
