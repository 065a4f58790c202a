//! Groups in which nothing happens.

use quorate_node::{GroupConfig, NodeConfig, PeerMessage, Scope};
use quorate_raft::{GroupId, NodeId, Role};
use quorate_test_support::cases;

use crate::promises;
use crate::requests::Outcome;
use crate::scenarios::{bad_day, come_to_rest, small_limits};
use crate::world::{ELECTION_NS, GROUP, MS, World};

/// Groups fall silent, and are put away.
fn sleepy(config: &mut NodeConfig, group: &mut GroupConfig) {
    config.raft.quiesces = true;
    group.flight_bytes_max = 0;
}

/// Groups fall silent, with every limit small, and stay at hand for the flight recorder.
fn sleepy_and_small(config: &mut NodeConfig, group: &mut GroupConfig) {
    small_limits(config, group);
    config.raft.quiesces = true;
}

fn leads(world: &World, id: NodeId, group: GroupId) -> bool {
    world.running[&id].node.view(group).is_some_and(|view| view.role == Role::Leader)
}

fn leader_of(world: &World, group: GroupId) -> NodeId {
    world.members().into_iter().find(|id| leads(world, *id, group)).unwrap()
}

#[test]
fn quiet_groups_say_nothing_and_are_there_at_once() {
    let mut world = World::new(3, 71, sleepy);
    let groups: Vec<_> = (1..=20).map(GroupId).collect();
    for group in &groups {
        world.make_group(*group);
    }
    world.run(5 * ELECTION_NS);
    world.record_messages = true;
    world.run(10 * ELECTION_NS);
    let others = world.messages.iter().filter(|(.., message)| *message != PeerMessage::Alive);
    assert_eq!(others.count(), 0);
    assert!(world.messages.len() <= 6 * 101, "{} signs of life", world.messages.len());
    for group in groups {
        let leader = leader_of(&world, group);
        let follower = world.members().into_iter().find(|id| *id != leader).unwrap();
        let number = world.propose_to(group, follower, Scope::Anywhere);
        let read = world.read_from(group, follower);
        world.run(10 * MS);
        let outcomes = [world.proposals[&number].outcome, world.reads[&read].outcome];
        assert_eq!(outcomes, [Outcome::Applied; 2], "{group:?}");
    }
}

#[test]
fn failed_quiet_leader_is_replaced_without_requests() {
    for seed in 0..10 {
        let mut world = World::new(3, seed, sleepy);
        world.run(5 * ELECTION_NS);
        let leader = leader_of(&world, GROUP);
        if seed % 2 == 0 {
            world.isolate(leader, true);
        } else {
            world.crash(leader);
        }
        world.run(4 * ELECTION_NS);
        let others = world.members().into_iter().filter(|id| *id != leader);
        assert!(others.into_iter().any(|id| leads(&world, id, GROUP)), "seed {seed}");
        come_to_rest(&mut world);
        let leaders = world.members().into_iter().filter(|id| leads(&world, *id, GROUP));
        assert_eq!(leaders.count(), 1, "seed {seed}: the old leader knows of the new one");
    }
}

#[test]
fn nothing_is_lost_where_groups_fall_silent_between_bad_days() {
    for seed in 0..cases(4, 40) {
        let tweak = if seed % 4 == 3 { sleepy_and_small } else { sleepy };
        let mut world = World::new(3, seed, tweak);
        world.loss = [0, 5, 30][usize::try_from(seed % 3).unwrap()];
        for _ in 0..150 {
            bad_day(&mut world);
            if world.choices.one_in(5) {
                let lull = world.choices.below(3 * ELECTION_NS);
                world.run(lull);
            }
        }
        come_to_rest(&mut world);
        promises::check(&world);
        let done = world.proposals.values().filter(|one| one.outcome == Outcome::Applied).count();
        assert!(done * 5 > world.proposals.len(), "seed {seed}: only {done} were applied");
    }
}
