//! Many groups on the same nodes, made and removed while others work.

use quorate_node::{GroupConfig, NodeConfig, NodeEvent, Scope};
use quorate_raft::{GroupId, NodeId, ProgressState, Role};
use quorate_test_support::cases;

use crate::promises;
use crate::requests::Outcome;
use crate::scenarios::{bad_day, come_to_rest, small_limits, usual};
use crate::world::{ELECTION_NS, GROUP, MS, World};

/// How many groups there are at a time, beside the first.
const GROUPS_MAX: usize = 6;

fn load(world: &mut World, groups: &[GroupId]) {
    for group in groups {
        for id in world.members() {
            match world.choices.below(6) {
                0 => world.read_from(*group, id),
                1..4 => world.propose_to(*group, id, Scope::Anywhere),
                _ => continue,
            };
        }
    }
}

fn groups_come_and_go(seed: u64, tweak: fn(&mut NodeConfig, &mut GroupConfig)) {
    let mut world = World::new(3, seed, tweak);
    world.loss = [0, 5, 30][usize::try_from(seed % 3).unwrap()];
    let mut groups = Vec::new();
    for next in 1..150 {
        load(&mut world, &groups);
        bad_day(&mut world);
        if groups.len() < GROUPS_MAX && world.choices.one_in(4) {
            world.make_group(GroupId(next));
            groups.push(GroupId(next));
        } else if !groups.is_empty() && world.choices.one_in(10) {
            let nth = world.choices.below(groups.len() as u64);
            world.remove_group(groups.swap_remove(usize::try_from(nth).unwrap()));
        }
    }
    come_to_rest(&mut world);
    promises::check(&world);
    let applied =
        |one: &&crate::requests::Asked| one.group != GROUP && one.outcome == Outcome::Applied;
    let done = world.proposals.values().filter(applied).count();
    assert!(done > 100, "seed {seed}: only {done} were applied");
}

#[test]
fn groups_come_and_go_under_load_loss_and_crashes_and_none_leaks_into_another() {
    for seed in 300..cases(301, 306) {
        groups_come_and_go(seed, usual);
        groups_come_and_go(seed, small_limits);
    }
}

/// How the leader of a group talks to a member.
fn progress(world: &World, leader: NodeId, group: GroupId, to: NodeId) -> ProgressState {
    let mut peers = world.running[&leader].node.view(group).unwrap().peers();
    peers.find(|peer| peer.node == to).unwrap().state
}

/// It once had every group forget what was in flight to that member, and send it again.
#[test]
fn a_message_that_could_not_be_sent_concerns_its_own_group() {
    let mut world = World::new(3, 37, usual);
    let other = GroupId(7);
    world.make_group(other);
    world.run(4 * ELECTION_NS);
    let [first, second, _] = world.members()[..] else { panic!("three members") };
    for group in [GROUP, other] {
        world.give_to_all(&NodeEvent::TransferLeader { group, to: first });
    }
    world.run(ELECTION_NS);
    world.give(first, NodeEvent::Unsent { group: other, to: second });
    world.run(1);
    let states = [GROUP, other].map(|group| progress(&world, first, group, second));
    assert_eq!(states, [ProgressState::Replicate, ProgressState::Probe]);
}

/// Each group has a leader of its own, and all that they write in a round goes into one sync.
#[test]
fn a_round_of_many_groups_is_one_sync() {
    let mut world = World::new(3, 31, usual);
    let groups: Vec<_> = (1..=20).map(GroupId).collect();
    for group in &groups {
        world.make_group(*group);
    }
    world.run(4 * ELECTION_NS);
    let first = world.members()[0];
    for group in &groups {
        world.give_to_all(&NodeEvent::TransferLeader { group: *group, to: first });
    }
    world.run(ELECTION_NS);
    let leads = |group: &GroupId| {
        world.running[&first].node.view(*group).map(|view| view.role) == Some(Role::Leader)
    };
    assert!(groups.iter().all(leads));
    let before = world.disks[&first].calls();
    for group in &groups {
        world.propose_to(*group, first, Scope::Anywhere);
    }
    world.run(10 * MS);
    let after = world.disks[&first].calls();
    assert_eq!((after.0 - before.0, after.1 - before.1), (1, 1));
    assert!(groups.iter().all(|group| world.acknowledged(*group) == 1));
}
