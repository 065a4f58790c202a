//! Crashes, elections, outages and clocks that are set; then every offered time is asked for.

use quorate_random::SplitMix64;
use quorate_test_support::cases;

use super::world::{IDLE_MS, START_MS, World, at_once};
use crate::{Error, Goal, Offer, RestorableTimes, Restore, expire};

const HOUR_MS: u64 = 3_600_000;

pub(super) fn offers(world: &World) -> Vec<Offer> {
    RestorableTimes::read(&*world.target, &world.catalog()).unwrap().offers()
}

pub(super) fn planned(world: &World, time_ms: u64) -> Result<i64, Error> {
    let catalog = world.catalog();
    Ok(Restore::plan(&*world.target, None, &catalog, Goal::Time(time_ms))?.restore_point().revision)
}

/// All members crash, and apply their log again after `down_ms`.
pub(super) fn crash(world: &mut World, down_ms: u64) {
    world.pass(down_ms);
    for (member, archiver) in &mut world.members {
        member.crash(world.now_ms);
        archiver.forget();
    }
    world.elect(world.leader);
}

#[test]
fn changes_that_are_applied_again_have_no_time() {
    let mut world = World::begun();
    world.archive_put();
    let archived_ms = world.now_ms;
    let _ = world.put("a");
    let between_ms = world.now_ms;
    let _ = world.put("b");
    crash(&mut world, 60_000);
    world.pass(IDLE_MS);
    world.round().unwrap();
    let refusal = planned(&world, between_ms);
    let Err(Error::TimeUnknown { before_ms, after_ms, first: 2, last: 4 }) = refusal else {
        panic!("{refusal:?}")
    };
    assert_eq!(before_ms, archived_ms);
    assert_eq!([before_ms, world.now_ms].map(|it| planned(&world, it).unwrap()), [2, 4]);
    assert!(offers(&world).iter().all(|it| !it.times.contains(&(after_ms - 1))));
    let catalog = world.catalog();
    let plan = |it| Restore::plan(&*world.target, None, &catalog, Goal::Revision(it)).unwrap();
    assert_eq!((plan(2).restore_point().time_ms, plan(2).undated()), (archived_ms, None));
    assert!(plan(3).undated().unwrap().contains(&between_ms));
    assert_eq!(world.restore(Goal::Revision(3)).unwrap().time_ms, archived_ms);

    world.archive_put();
    world.base().unwrap();
    world.archive_puts(9);
    assert!(!world.target.names("/undated/").is_empty());
    expire(&*world.target, catalog.history(), 1000, 4 * IDLE_MS).unwrap();
    assert_eq!(world.target.names("/undated/"), [""; 0]);
}

#[test]
fn times_that_the_clock_jumped_over_are_offered_once_it_runs_through_them() {
    let mut world = World::begun();
    let skipped_ms = world.now_ms + 20_000;
    world.set_clock(world.now_ms + HOUR_MS / 2);
    world.archive_put();
    assert!(matches!(planned(&world, skipped_ms), Err(Error::TimeUnknown { .. })));
    assert_eq!(offers(&world).len(), 2);

    let mut world = World::begun();
    world.set_clock(world.now_ms + 2 * HOUR_MS);
    world.archive_put();
    world.set_clock(world.now_ms - 2 * HOUR_MS);
    while world.now_ms < skipped_ms {
        world.pass(IDLE_MS);
        world.round().unwrap();
    }
    assert_eq!(planned(&world, skipped_ms).unwrap(), 2);
}

/// Empty segments sort by their times, so the jump seems to follow the clock's return.
#[test]
fn clock_that_jumps_and_returns_while_idle_leaves_no_offer_of_the_future() {
    let mut world = World::begun();
    world.set_clock(world.now_ms + 2 * HOUR_MS);
    world.round().unwrap();
    world.set_clock(world.now_ms - 2 * HOUR_MS);
    world.round().unwrap();
    world.archive_puts(2);
    assert!(matches!(planned(&world, world.now_ms + 1), Err(Error::TimeUnknown { .. })));
    assert_eq!(planned(&world, world.now_ms).unwrap(), 3);
}

/// The clock's readings at which each revision was the newest.
#[derive(Default)]
pub(super) struct Seen(pub(super) Vec<(u64, u64, i64)>);

impl Seen {
    /// Does something during which the clock is not set, and at most one change is made: after the
    /// first 100 ms.
    pub(super) fn during(&mut self, world: &mut World, act: impl FnOnce(&mut World)) {
        let from_ms = world.now_ms;
        let before = world.revision();
        act(world);
        self.0.push((from_ms, world.now_ms.max(from_ms + 1) - 1, before));
        self.0.push((world.now_ms, world.now_ms, world.revision()));
    }

    pub(super) fn has(&self, time_ms: u64, revision: i64) -> bool {
        self.0.iter().any(|it| (it.0..=it.1).contains(&time_ms) && it.2 == revision)
    }
}

fn run(world: &mut World, dice: &mut SplitMix64, sets_clock: bool) -> Seen {
    let mut seen = Seen::default();
    seen.0.push((START_MS, world.now_ms, 1));
    for _ in 0..120 {
        let number = dice.index(3);
        let pause_ms = dice.below(IDLE_MS);
        match dice.below(30) {
            0 => seen.during(world, |world| crash(world, 10 * pause_ms)),
            1 => seen.during(world, |world| world.elect(number)),
            2 => world.target.objects().changes_left = Some(dice.below(3).cast_signed()),
            3..=5 => world.target.objects().changes_left = None,
            // A clean stop and a start.
            6 => seen.during(world, |world| {
                let (member, archiver) = &mut world.members[world.leader];
                let _ = at_once(archiver.lead(member, world.now_ms, 0, false));
                crash(world, pause_ms);
            }),
            7 if sets_clock => {
                let step_ms = dice.one_of([60_000, 2 * HOUR_MS]);
                let time_ms =
                    if dice.one_in(2) { world.now_ms + step_ms } else { world.now_ms - step_ms };
                world.target.objects().changes_left = None;
                // The clock's last readings before it is set are known only with a change.
                seen.during(world, |world| _ = world.put("value"));
                seen.during(world, |world| drop(world.round()));
                world.set_clock(time_ms);
                seen.during(world, |world| drop(world.round()));
            }
            8..=11 => seen.during(world, |world| world.pass(pause_ms)),
            12..=18 => seen.during(world, |world| drop(world.round())),
            _ => seen.during(world, |world| _ = world.put("value")),
        }
    }
    world.target.objects().changes_left = None;
    seen.during(world, |world| world.round().unwrap());
    seen
}

#[test]
fn every_offered_time_has_the_state_that_the_cluster_had_then() {
    let mut offered = 0;
    let mut unknown = 0;
    for seed in 0..cases(12, 100) {
        let mut world = World::begun();
        let dice = &mut SplitMix64::mixed(seed);
        let seen = run(&mut world, dice, seed % 2 == 1);
        let offers = offers(&world);
        let ends = offers.iter().flat_map(|it| [*it.times.start(), *it.times.end()]);
        let near = ends.flat_map(|time_ms| [time_ms - 1, time_ms, time_ms + 1]);
        let others: Vec<_> = seen.0.iter().step_by(7).map(|it| it.0.midpoint(it.1)).collect();
        for time_ms in near.chain(others) {
            let is_offered = offers.iter().any(|it| it.times.contains(&time_ms));
            match planned(&world, time_ms) {
                Ok(revision) => {
                    assert!(is_offered, "seed {seed}: {time_ms}");
                    assert!(seen.has(time_ms, revision), "seed {seed}: {revision} at {time_ms}");
                    offered += 1;
                }
                Err(error) => {
                    assert!(!is_offered, "seed {seed}: {time_ms}: {error}");
                    unknown += usize::from(matches!(error, Error::TimeUnknown { .. }));
                }
            }
        }
        assert_eq!(world.restore(Goal::Latest).unwrap().revision, world.revision());
    }
    assert!(offered > unknown && unknown > 0, "{offered} offered, {unknown} unknown");
}

#[test]
fn offer_beside_another_part_ends_before_the_revision_that_outlasts_it() {
    let mut world = World::begun();
    let from_ms = world.now_ms;
    world.archive_puts(3);
    let timeline = RestorableTimes::read(&*world.target, &world.catalog()).unwrap();
    let within = |until_ms, reaches| timeline.offers_within(&[0..=until_ms], |_| reaches);
    let offer = |until_ms, last| Offer { times: from_ms..=until_ms, revisions: Some(1..=last) };
    assert_eq!(timeline.offers(), [offer(world.now_ms, 4)]);
    assert_eq!(within(world.now_ms, true), [offer(world.now_ms, 4)]);
    assert_eq!(within(world.now_ms, false), [offer(world.now_ms, 3)]);
    assert_eq!(within(world.now_ms - 1, true), [offer(world.now_ms - 1, 2)]);
}
