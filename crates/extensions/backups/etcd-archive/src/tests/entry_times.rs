//! Entries with their leader's time: members lag, crash and are elected, and clocks are set.

use quorate_random::SplitMix64;
use quorate_test_support::cases;

use super::{
    restore_points::{Seen, crash, offers, planned},
    world::{IDLE_MS, START_MS, World, at_once},
};
use crate::{Error, Goal};

const MINUTE_MS: u64 = 60_000;

/// A cluster at feature level 8.
fn dated_world() -> World {
    let mut world = World::new(std::sync::Arc::default(), None, 0);
    for (member, _) in &mut world.members {
        member.level = 8;
    }
    world.base().unwrap();
    world
}

/// A follower that was cut off applies `count` entries only now, and archives them.
fn fill_late(world: &mut World, number: usize, count: usize) {
    let (member, archiver) = &mut world.members[number];
    let was_cut_off = std::mem::take(&mut member.is_cut_off);
    member.follow_at(Some(world.now_ms), count);
    let _ = at_once(archiver.fill(member));
    member.is_cut_off = was_cut_off;
}

/// Continues at `time_ms` by the clock of another leader. A step forward looks like an outage.
fn elect_at(world: &mut World, seen: &mut Seen, number: usize, time_ms: u64) {
    seen.0.push((world.now_ms, time_ms, world.revision()));
    world.now_ms = time_ms;
    seen.during(world, |world| world.elect(number));
}

fn run(world: &mut World, dice: &mut SplitMix64, has_wrong_clocks: bool) -> Seen {
    let mut seen = Seen(vec![(START_MS, world.now_ms, 1)]);
    for _ in 0..150 {
        let number = dice.index(3);
        let is_follower = number != world.leader;
        let pause_ms = dice.below(IDLE_MS);
        let step_ms = dice.one_of([MINUTE_MS, 120 * MINUTE_MS]);
        let wrong_ms = if dice.one_in(2) { world.now_ms + step_ms } else { world.now_ms - step_ms };
        match dice.below(40) {
            0 => seen.during(world, |world| crash(world, 10 * pause_ms)),
            1 | 2 => seen.during(world, |world| world.elect(number)),
            3..=5 if is_follower => world.members[number].0.is_cut_off ^= true,
            6..=9 if is_follower => fill_late(world, number, dice.index(4)),
            10 => world.target.objects().changes_left = Some(dice.below(3).cast_signed()),
            11..=14 => world.target.objects().changes_left = None,
            // A follower's clock concerns no entry.
            15 if is_follower => world.members[number].0.notice_step(world.now_ms, wrong_ms),
            16 if has_wrong_clocks && dice.one_in(2) => {
                elect_at(world, &mut seen, number, wrong_ms);
            }
            16 if has_wrong_clocks => {
                // Only the leader notices it, and another member may archive first.
                seen.0.push((world.now_ms, wrong_ms, world.revision()));
                world.members[world.leader].0.notice_step(world.now_ms, wrong_ms);
                world.now_ms = wrong_ms;
            }
            17..=20 => seen.during(world, |world| world.pass(pause_ms)),
            21..=24 => seen.during(world, |world| drop(world.round())),
            _ => seen.during(world, |world| _ = world.put("value")),
        }
    }
    world.target.objects().changes_left = None;
    // The first may only repeat a follower's segment, which says nothing of the time since.
    for _ in 0..2 {
        seen.during(world, |world| world.pass(IDLE_MS));
        seen.during(world, |world| world.round().unwrap());
    }
    seen
}

/// The first and the last time of each state.
fn edges(seen: &Seen) -> impl Iterator<Item = u64> {
    seen.0.iter().skip(1).flat_map(|it| [it.0, it.1])
}

#[test]
fn with_true_clocks_of_leaders_every_time_is_known_and_exact() {
    for seed in 0..cases(12, 100) {
        let mut world = dated_world();
        let seen = run(&mut world, &mut SplitMix64::mixed(seed), false);
        assert_eq!(world.target.names("/undated/"), [""; 0], "seed {seed}");
        assert_eq!(offers(&world).len(), 1, "seed {seed}");
        for time_ms in edges(&seen) {
            let log = world.log.borrow();
            let then = log.iter().rfind(|it| it.time_ms <= time_ms).unwrap().state.revision();
            assert_eq!(planned(&world, time_ms).ok(), Some(then), "seed {seed}: {time_ms}");
        }
        assert_eq!(world.restore(Goal::Latest).unwrap().revision, world.revision());
    }
}

#[test]
fn with_wrong_clocks_an_offered_time_has_a_state_of_that_time_by_a_leaders_clock() {
    let mut offered = 0;
    let mut refused = 0;
    for seed in 0..cases(12, 100) {
        let mut world = dated_world();
        let seen = run(&mut world, &mut SplitMix64::mixed(seed), true);
        let offers = offers(&world);
        for time_ms in edges(&seen) {
            let revision = planned(&world, time_ms).ok();
            let is_offered = offers.iter().any(|it| it.times.contains(&time_ms));
            assert_eq!(revision.is_some(), is_offered, "seed {seed}: {time_ms}");
            assert!(revision.is_none_or(|it| seen.has(time_ms, it)), "seed {seed}: {time_ms}");
            offered += usize::from(is_offered);
            refused += usize::from(!is_offered);
        }
        assert_eq!(world.restore(Goal::Latest).unwrap().revision, world.revision());
    }
    assert!(offered > 0 && refused > 0, "{offered} offered, {refused} refused");
}

#[test]
fn times_around_the_entries_of_a_leader_with_a_wrong_clock_are_unknown() {
    for error_ms in [-60_000, 60_000] {
        let mut world = dated_world();
        let archived_ms = world.now_ms;
        world.now_ms = archived_ms.saturating_add_signed(error_ms);
        world.put("by the wrong clock");
        world.now_ms = archived_ms + 1000;
        world.archive_put();
        assert_eq!(planned(&world, archived_ms).unwrap(), 1);
        assert!(matches!(planned(&world, world.now_ms), Err(Error::TimeUnknown { .. })));
        world.archive_put();
        assert_eq!(planned(&world, world.now_ms).unwrap(), 4);
    }
}

#[test]
fn times_that_a_leaders_clock_jumped_over_are_unknown() {
    let mut world = dated_world();
    let skipped_ms = world.now_ms + 20_000;
    world.set_clock(world.now_ms + MINUTE_MS);
    world.archive_put();
    assert!(matches!(planned(&world, skipped_ms), Err(Error::TimeUnknown { .. })));

    // The clock has returned when the deposed leader archives its entry.
    let mut world = dated_world();
    world.set_clock(world.now_ms + MINUTE_MS);
    world.put("in the future");
    world.set_clock(world.now_ms - MINUTE_MS);
    fill_late(&mut world, 0, 0);
    assert!(matches!(planned(&world, skipped_ms), Err(Error::TimeUnknown { .. })));
}

#[test]
fn clock_that_is_set_back_while_idle_offers_no_time_before_the_history() {
    let mut world = dated_world();
    world.archive_put();
    world.pass(IDLE_MS);
    world.round().unwrap();
    world.set_clock(world.now_ms - 120 * MINUTE_MS);
    world.round().unwrap();
    assert!(matches!(planned(&world, START_MS - MINUTE_MS), Err(Error::TimeUnknown { .. })));
    assert_eq!(planned(&world, START_MS + IDLE_MS).unwrap(), 2);
}

#[test]
fn empty_entry_of_a_new_history_waits_for_a_time() {
    let mut world = World::new(std::sync::Arc::default(), None, 0);
    world.members[0].0.level = 8;
    world.target.objects().refused = Some("-1-1");
    world.round().unwrap_err();
    world.commit(None);
    world.target.objects().refused = None;
    fill_late(&mut world, 0, 0);
    assert_eq!(world.target.names("/changes/"), [""; 0]);
}

#[test]
fn jump_of_a_followers_clock_makes_no_time_unknown() {
    let mut world = dated_world();
    let skipped_ms = world.now_ms + 20_000;
    world.members[1].0.notice_step(world.now_ms, world.now_ms + MINUTE_MS);
    world.pass(MINUTE_MS);
    world.put("value");
    fill_late(&mut world, 1, 0);
    assert_eq!(planned(&world, skipped_ms).unwrap(), 1);
}
