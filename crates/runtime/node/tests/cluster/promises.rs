//! What a client can count on, checked over a whole run.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::GroupId;

use crate::recordings;
use crate::requests::Outcome;
use crate::world::{ELECTION_NS, World};

/// The proposals' and reads' deadline, and the time an election may take on top.
const ANSWER_NS_MAX: u64 = 5_000_000_000 + 2 * ELECTION_NS;

/// Checks all guarantees after the world has settled: all nodes run, and no link is cut or lossy.
pub(crate) fn check(world: &World) {
    for group in groups(world) {
        let longest = longest_machine(world, group);
        replicas_agree(world, group, &longest);
        nothing_is_applied_twice(&longest);
        nothing_comes_from_elsewhere(world, group, &longest);
        answers_are_true(world, group, &longest);
    }
    everything_is_answered(world);
    for running in world.running.values() {
        recordings::agree(&running.node);
    }
}

fn groups(world: &World) -> Vec<GroupId> {
    let all: Vec<Vec<_>> =
        world.running.values().map(|running| running.node.groups().collect()).collect();
    assert!(all.windows(2).all(|pair| pair[0] == pair[1]), "all members have the same groups");
    for (id, disk) in &world.disks {
        let wanted = world.groups_of(*id);
        assert!(disk.groups().eq(wanted), "the log has no others");
    }
    all.into_iter().next().unwrap()
}

fn longest_machine(world: &World, group: GroupId) -> Vec<u64> {
    let lists = world.running.values().map(|running| running.machines[&group].numbers.clone());
    lists.max_by_key(Vec::len).unwrap()
}

fn replicas_agree(world: &World, group: GroupId, longest: &[u64]) {
    for running in world.running.values() {
        let numbers = running.machines[&group].numbers.as_slice();
        assert_eq!(numbers, longest, "replicas agree in the end");
    }
}

fn nothing_is_applied_twice(longest: &[u64]) {
    let mut counts = BTreeMap::new();
    for number in longest {
        *counts.entry(number).or_insert(0) += 1;
    }
    let twice: Vec<_> = counts.iter().filter(|(_, count)| **count > 1).collect();
    assert!(twice.is_empty(), "applied more than once: {twice:?}");
}

fn nothing_comes_from_elsewhere(world: &World, group: GroupId, longest: &[u64]) {
    for number in longest {
        assert_eq!(world.proposals[number].group, group, "{number} was for another group");
    }
}

fn answers_are_true(world: &World, group: GroupId, longest: &[u64]) {
    let applied: BTreeSet<u64> = longest.iter().copied().collect();
    for (number, asked) in world.proposals.iter().filter(|(_, asked)| asked.group == group) {
        match asked.outcome {
            Outcome::Applied => assert!(applied.contains(number), "{number} was lost: {asked:?}"),
            Outcome::Failed(error) if error.has_no_effect() => {
                assert!(
                    !applied.contains(number),
                    "{number} was said to have no effect: {asked:?}"
                );
            }
            Outcome::Failed(_) | Outcome::Lost | Outcome::Open => {}
        }
    }
}

fn everything_is_answered(world: &World) {
    for (number, asked) in world.proposals.iter().chain(&world.reads) {
        assert_ne!(asked.outcome, Outcome::Open, "{number} has no answer: {asked:?}");
        let waited = asked.answered_at.since(asked.at);
        assert!(waited <= ANSWER_NS_MAX, "{number} waited {waited} ns: {asked:?}");
    }
}
