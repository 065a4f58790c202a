//! The steps that change a group's members.

use std::time::Duration;

use super::{Goal::*, *};
use crate::{Error, test_cluster::TestCluster};

fn membership(voters: &[u64], learners: &[u64]) -> Membership {
    let learners = learners.iter().copied().map(NodeId).collect();
    Membership { learners, ..Membership::of_voters(voters.iter().copied().map(NodeId)) }
}

/// The step of leader 1, where the node `n` has the `n`th goal.
fn step(from: &Membership, goals: &[Goal], ready: &[u64]) -> Option<Step> {
    let target = |(id, &goal)| Target { node: NodeId(id), goal, is_final: goal == Removed };
    let targets: Vec<_> = (1..).zip(goals).map(target).collect();
    let ready: BTreeSet<_> = ready.iter().chain(&[1]).copied().map(NodeId).collect();
    next_step(NodeId(1), from, &targets, &ready, &|node| ready.contains(node))
}

#[test]
fn moves_beyond_the_limit_wait_unless_they_are_stuck() {
    let mut turns = MOVES_MAX;
    let stuck = Pause { length_ns: PAUSE_NS.1, ..Pause::default() };
    assert!(stuck.takes_turn(&mut turns));
    assert_eq!((0..100).filter(|_| Pause::default().takes_turn(&mut turns)).count(), MOVES_MAX);
    assert!(stuck.takes_turn(&mut turns));
}

#[test]
fn no_step_leaves_the_voters_without_a_running_majority() {
    let three = membership(&[1, 2, 3], &[]);
    let learning = membership(&[1, 2, 3], &[4]);
    let change = |voters, learners| Some(Step::Change(membership(voters, learners)));
    assert_eq!(step(&three, &[Voter; 4], &[2]), change(&[1, 2, 3], &[4]));
    assert_eq!(step(&learning, &[Voter; 4], &[2, 3]), None);
    assert_eq!(step(&learning, &[Voter; 4], &[2, 4]), change(&[1, 2, 3, 4], &[]));
    assert_eq!(step(&three, &[Voter, Voter, Removed], &[3]), None);
    assert_eq!(step(&three, &[Voter, Voter, Removed], &[2]), change(&[1, 2], &[]));
    assert_eq!(step(&three, &[Voter, Removed, Removed], &[2, 3]), change(&[1], &[]));
    assert_eq!(step(&three, &[Removed, Voter, Voter], &[2]), None);
    assert_eq!(step(&three, &[Voter, Voter, Learner], &[3]), None);
    assert_eq!(step(&three, &[Removed, Voter, Voter], &[2, 3]), Some(Step::Transfer(NodeId(2))));
}

fn voters(cluster: &TestCluster, group: u64) -> Vec<u64> {
    let group = cluster.member(1).process().group(GroupId(group)).unwrap();
    group.replica.members().voters.iter().map(|it| it.0).collect()
}

/// Member 2 has room for the library's entries, and is too full for commands.
fn with_full_second() -> TestCluster {
    let mut cluster = TestCluster::new(3);
    let first = cluster.member(1);
    cluster.run(first.create_group(7, &[1, 2, 3])).unwrap();
    cluster.run(first.group_moved(7)).unwrap();
    cluster.leave(2, Some(100_000));
    while !first.process().is_full(NodeId(2)) {
        cluster.propose(1, &[b'_'; 1_000]).unwrap();
    }
    cluster
}

#[test]
fn voter_beside_a_full_one_keeps_its_vote() {
    let mut cluster = with_full_second();
    let first = cluster.member(1);
    assert_eq!(cluster.run(first.remove_member(3)), Err(Error::DiskFull));
    assert_eq!(cluster.run(first.demote(3)), Err(Error::DiskFull));
    cluster.propose(1, b"+").unwrap();
    cluster.run(first.demote(2)).unwrap();
    assert_eq!(cluster.run(first.promote(2)), Err(Error::Timeout));
    cluster.leave(2, None);
    cluster.until(|it| voters(it, 0) == [1, 2, 3]);
}

#[test]
fn member_that_fills_up_during_a_change_makes_commands_fail_at_once() {
    let all = membership(&[1, 2, 3], &[]);
    let joint = Membership { voters_outgoing: all.voters, ..membership(&[1, 2], &[3]) };
    for to in [membership(&[1, 2], &[]), joint] {
        let mut cluster = with_full_second();
        let replica = Arc::clone(&cluster.member(1).process().first.replica);
        // The change is in the log, and is not committed.
        cluster.hang(2, true);
        let change = MembershipChange { from: replica.members(), to };
        replica.change_members(change, Waiter::Call(Box::new(drop)));
        cluster.pass(Duration::from_millis(600));
        assert_eq!(voters(&cluster, 0), [1, 2, 3]);
        assert_eq!(cluster.propose(1, &vec![b'_'; 200_000]), Err(Error::DiskFull));
    }
}

#[test]
fn move_waits_for_the_room_of_its_majority() {
    let mut cluster = with_full_second();
    let first = cluster.member(1);
    cluster.run(first.set_group_members(7, &[1, 2])).unwrap();
    cluster.pass(Duration::from_secs(10));
    assert_eq!(voters(&cluster, 7), [1, 2, 3]);
    cluster.leave(2, None);
    cluster.until(|it| voters(it, 7) == [1, 2]);
}

#[test]
fn idle_groups_do_not_come_to_depend_on_a_hung_disk() {
    let mut cluster = TestCluster::new(3);
    cluster.create(7);
    let first = cluster.member(1);
    let shard = cluster.replica(1, 7);
    cluster.run(shard.try_transfer_leader(1)).unwrap();
    cluster.pass(Duration::from_secs(1));
    cluster.hang(2, true);
    assert_eq!(cluster.run(first.demote(3)), Err(Error::Timeout));
    cluster.propose(1, b"+").unwrap();
    // A change that stays pending appends no further probes.
    let applied = shard.applied();
    cluster.pass(Duration::from_secs(10));
    assert_eq!(shard.applied(), applied);
    cluster.run(shard.submit(b"+")).unwrap();
    cluster.hang(2, false);
    cluster.until(|it| voters(it, 0) == [1, 2] && voters(it, 7) == [1, 2]);
}

#[test]
fn leader_with_a_hung_disk_does_not_count_itself() {
    let mut cluster = TestCluster::new(3);
    let second = cluster.member(2);
    let process = Arc::clone(cluster.member(1).process());
    let from = process.first.replica.members();
    let term = process.first.replica.status.leads().unwrap();
    let targets = vec![Target { node: NodeId(3), goal: Learner, is_final: false }];
    cluster.hang(1, true);
    for _ in 0..2 {
        let first = Arc::clone(&process.first);
        plan(Arc::clone(&process), first, (term, from.clone()), targets.clone());
        cluster.pass(Duration::from_millis(200));
    }
    let seen = cluster.run(second.process().first.inspect()).unwrap();
    assert_eq!(seen.voters.len(), 3);
}

#[test]
fn probe_proves_nothing_later_in_another_term_or_for_other_targets() {
    let mut cluster = TestCluster::new(1);
    let member = cluster.member(1);
    let mut seen = cluster.run(member.process().first.inspect()).unwrap();
    let targets = [Target { node: NodeId(3), goal: Learner, is_final: false }];
    let mut pause = Pause::default();
    pause.begin_probe(&seen, targets.to_vec(), Mono(0));
    assert_eq!(pause.proof(&seen, &targets, Mono(PROBE_NS.0 - 1)), (seen.last.index.next(), true));
    assert_eq!(pause.proof(&seen, &targets, Mono(PROBE_NS.0)), (seen.last.index, false));
    assert_eq!(pause.proof(&seen, &[], Mono(0)), (Index(0), false));
    seen.term.0 += 1;
    assert_eq!(pause.proof(&seen, &targets, Mono(0)), (Index(0), false));
}

#[test]
fn slow_disk_only_delays_a_change() {
    let mut cluster = TestCluster::new(3);
    let first = cluster.member(1);
    cluster.hang(2, true);
    assert_eq!(cluster.run(first.demote(3)), Err(Error::Timeout));
    for _ in 0..10 {
        cluster.hang(2, false);
        cluster.pass(Duration::from_millis(20));
        cluster.hang(2, true);
        cluster.pass(Duration::from_secs(4));
    }
    assert_eq!(voters(&cluster, 0), [1, 2]);
}
