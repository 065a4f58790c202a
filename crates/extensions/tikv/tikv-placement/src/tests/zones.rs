//! Rules that tie ranges to zones.

use super::{regions::key, world::World};
use crate::{PlacementCommand, PlacementReply, SchedulerConfig, ZoneRule};

fn rule(range: (u16, u16), permitted: &[u32], zones: [u32; 3]) -> ZoneRule {
    let names = |zones: &[u32]| zones.iter().map(ToString::to_string).collect();
    let start = key(range.0);
    let end = key(range.1);
    let leader = zones[0].to_string();
    ZoneRule { start, end, permitted: names(permitted), zones: names(&zones), leader }
}

/// Eight stores in five zones, and merges.
fn world() -> World {
    let mut world = World::new(3, 4, Some(SchedulerConfig::default()));
    for (store, zone) in (1..).zip([1, 2, 3, 4, 4, 5, 5, 3]) {
        world.set(store, true);
        world.label(store, zone, store);
    }
    world
}

/// The zones of the voters of the region with this key, and the zone of its leader.
fn zones_at(world: &World, at: u16) -> (Vec<u32>, u32) {
    let entry = world.table.find(&key(at)).unwrap();
    let zone = |store| world.stores[&store].location.zone().parse().unwrap();
    let mut zones: Vec<u32> = entry.descriptor.voter_stores().into_iter().map(zone).collect();
    zones.sort_unstable();
    (zones, zone(entry.leader().unwrap().store()))
}

#[test]
fn range_is_split_off_moved_and_led_as_its_rule_says_and_stays_so() {
    let mut world = world();
    world.set_rules(vec![rule((150, 250), &[4, 5], [5, 4, 4])]);
    for minutes in [1, 90, 90] {
        world.run_plans_after(minutes);
        for at in [150, 249] {
            assert_eq!(zones_at(&world, at), (vec![4, 4, 5], 5));
        }
    }
    let region = &world.table.find(&key(150)).unwrap().descriptor;
    assert_eq!((&region.start, &region.end), (&key(150), &key(250)));
    assert_eq!(world.run_plans_after(90), 0);
}

#[test]
fn repair_stays_within_the_permitted_zones_and_is_undone_when_the_store_returns() {
    let mut world = world();
    world.set_rules(vec![rule((100, 200), &[4, 5], [5, 4, 4])]);
    world.run_plans_after(1);
    world.set(4, false);
    world.run_plans_after(40);
    assert_eq!(zones_at(&world, 100).0, [4, 5, 5]);
    world.set(5, false);
    world.run_plans_after(40);
    assert_eq!(zones_at(&world, 100).0, [4, 5, 5], "no permitted store is left");
    world.set(4, true);
    world.set(5, true);
    world.run_plans_after(40);
    assert_eq!(zones_at(&world, 100), (vec![4, 4, 5], 5));
}

#[test]
fn wrong_rules_and_too_many_are_refused() {
    let mut world = world();
    let good = |range| rule(range, &[], [1, 2, 3]);
    let long = ZoneRule { permitted: vec!["x".repeat(256 << 10)], ..good((1, 2)) };
    for (rules, told) in [
        (vec![good((2, 2))], "an empty range"),
        (vec![good((3, 5)), good((1, 4))], "overlaps"),
        (vec![ZoneRule { leader: "4".into(), ..good((1, 2)) }], "leader's zone"),
        (vec![rule((1, 2), &[1, 2], [1, 2, 3])], "does not permit"),
        ((0..257).map(|at| good((at, at + 1))).collect(), "at most 256 rules"),
        (vec![long], "bytes together"),
    ] {
        let reply = world.state.run(&PlacementCommand::SetRules(rules));
        assert!(matches!(&reply, PlacementReply::Refused(why) if why.contains(told)), "{reply:?}");
    }
}
