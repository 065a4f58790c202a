//! A leader that holds batches back, beside one that does not.

use quorate_node::Scope;

use crate::promises;
use crate::world::{ELECTION_NS, GROUP, MS, World};

const WRITES: usize = 400;
const SPACING_NS_MAX: u64 = 2 * MS;

/// Runs `pause` after each write. Returns the leader's syncs, and the slowest write's time.
fn writes(spacing_ns_max: u64, pause: fn(&mut World)) -> (u64, u64) {
    let mut world = World::new(3, 1, move |config, _| config.batch_spacing_ns_max = spacing_ns_max);
    (world.disk_ns, world.delay_ns) = (MS / 10, MS / 4);
    let leader = world.run_until_led();
    world.run(ELECTION_NS);
    let (_, syncs_before) = world.disks[&leader].calls();
    for id in world.members().into_iter().cycle().take(WRITES) {
        world.propose(id, Scope::Anywhere);
        pause(&mut world);
    }
    world.run(ELECTION_NS);
    promises::check(&world);
    assert_eq!(world.acknowledged(GROUP), WRITES);
    let slowest = world.proposals.values().map(|it| it.answered_at.since(it.at)).max().unwrap();
    (world.disks[&leader].calls().1 - syncs_before, slowest)
}

#[test]
fn overlapping_writes_share_syncs_for_a_bounded_delay() {
    let [at_once, spaced] = [0, SPACING_NS_MAX].map(|max| writes(max, |it| it.run(MS / 3)));
    assert!(spaced.0 * 3 < at_once.0 * 2, "{spaced:?} {at_once:?}");
    assert!(spaced.1 <= at_once.1 + SPACING_NS_MAX, "{spaced:?} {at_once:?}");
}

#[test]
fn lone_client_sees_no_difference() {
    let until_answered = |world: &mut World| {
        while world.acknowledged(GROUP) < world.proposals.len() {
            world.run(MS / 100);
        }
    };
    assert_eq!(writes(SPACING_NS_MAX, until_answered), writes(0, until_answered));
}
