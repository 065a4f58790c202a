//! Rounds through outages, stops and clocks that are set, and the regions that goals lead to.

use std::sync::Arc;

use quorate_archive_target::Directory;

use super::{RegionGoalKind::*, *};
use crate::archive::checkpoint::MemberReading;

const START_MS: u64 = 1_800_000_000_000;
const INTERVAL_MS: u64 = 2000;
const AGE_MS_MAX: u64 = 2 * INTERVAL_MS + AGE_GRACE_MS;
const DAY_MS: u64 = 86_400_000;

/// A cluster whose timestamps are the true time, and whose member's clock may be set. It makes a
/// change of etcd's keys before each round.
struct Source {
    now_ms: u64,
    offset_ms: i64,
    increments: Vec<Entry>,
    checkpoints: Vec<Checkpoint>,
    /// The true time, the clock's offset and the index from which on each held.
    readings: Vec<(u64, i64, u64)>,
}

impl Source {
    fn new() -> Self {
        let increments = Vec::new();
        let checkpoints = Vec::new();
        let readings = vec![(0, 0, 0)];
        let mut source = Self { now_ms: START_MS, offset_ms: 0, increments, checkpoints, readings };
        source.rounds(3);
        source
    }

    fn wall_ms(&self) -> u64 {
        self.now_ms.saturating_add_signed(self.offset_ms)
    }

    fn index(&self) -> u64 {
        self.readings.last().unwrap().2
    }

    fn set_clock(&mut self, offset_ms: i64) {
        self.now_ms += 1;
        self.offset_ms = offset_ms;
        self.readings.push((self.now_ms, offset_ms, self.index()));
    }

    fn round(&mut self, after_ms: u64, has_states: bool, is_stopping: bool) {
        self.readings.push((self.now_ms + 1, self.offset_ms, self.index() + 1));
        self.now_ms += after_ms;
        let to = self.now_ms << LOGICAL_BITS;
        let begun_ms = self.wall_ms();
        let other = self.increments.last().map_or(START_MS << LOGICAL_BITS, |it| it.timestamp);
        self.now_ms += 20;
        let index = self.index();
        let wall_ms = self.wall_ms();
        let interval_ms = INTERVAL_MS;
        let member = MemberReading { index, revision: 1, wall_ms, interval_ms, is_stopping };
        let sealed = self.now_ms << LOGICAL_BITS;
        self.increments.push(Entry { timestamp: to, other });
        self.checkpoints.push(Checkpoint { to, sealed, begun_ms, member, has_states, held_ms: 0 });
    }

    fn rounds(&mut self, count: usize) {
        for _ in 0..count {
            self.round(INTERVAL_MS, true, false);
        }
    }

    /// A round that ends `held_ms` before it began.
    fn held_round(&mut self, held_ms: u64) {
        self.rounds(1);
        let checkpoint = self.checkpoints.last_mut().unwrap();
        checkpoint.to -= held_ms << LOGICAL_BITS;
        checkpoint.begun_ms -= held_ms;
        checkpoint.held_ms = held_ms;
        self.increments.last_mut().unwrap().timestamp = checkpoint.to;
    }

    fn timeline(&self) -> RegionTimeline {
        let base = Entry { timestamp: START_MS << LOGICAL_BITS, other: timestamp_of(START_MS + 5) };
        let catalog = RegionCatalog::of(vec![base], self.increments.clone());
        RegionTimeline::new(catalog, &self.checkpoints)
    }

    fn plan(&self, kind: RegionGoalKind, time_ms: u64) -> RegionPlan {
        self.timeline().plan(RegionGoal { kind, index: self.index(), time_ms }).unwrap()
    }

    /// The true times of a plan's raw keys and transactional keys.
    fn true_times(&self, plan: &RegionPlan) -> (u64, u64) {
        let is_applied = |it: &&Checkpoint| {
            it.sealed <= plan.restore_point.sealed_max
                && plan.restore_point.increments.iter().any(|own| own.timestamp == it.to)
        };
        let raw =
            self.checkpoints.iter().rfind(is_applied).map_or(START_MS, |it| physical_ms(it.to));
        (raw, physical_ms(plan.restore_point.timestamp))
    }
}

#[test]
fn raw_keys_from_before_an_outage_are_older_unless_none_was_written() {
    for has_states in [true, false] {
        let mut source = Source::new();
        let read_ms = source.now_ms - 20;
        let goal_ms = source.now_ms + 20_000;
        source.round(21_000, has_states, false);
        let plan = source.plan(Time, goal_ms);
        assert_eq!((plan.is_older(), plan.transactions_ms()), (has_states, goal_ms));
        assert_eq!(plan.raw_ms(), if has_states { read_ms } else { goal_ms });
        let end_ms = if has_states { read_ms + AGE_MS_MAX } else { source.now_ms - 21 };
        assert_eq!(source.timeline().times(), [START_MS + 5..=end_ms]);
    }
}

#[test]
fn rounds_that_a_lock_holds_back_keep_every_time_on_offer_with_fresh_raw_keys() {
    let mut source = Source::new();
    let locked_ms = source.now_ms;
    for round in 1..=25 {
        source.held_round(round * INTERVAL_MS);
    }
    assert!(source.plan(Latest, source.now_ms).is_older(), "the transactional keys are behind");
    let held_until_ms = source.now_ms;
    source.rounds(1);
    assert_eq!(source.timeline().times(), [START_MS + 5..=source.now_ms - 21]);
    let plan = source.plan(Time, held_until_ms);
    assert_eq!((plan.transactions_ms(), plan.raw_ms()), (held_until_ms, held_until_ms - 20));

    // A base from amid the hold has older raw keys than the rounds that end below it.
    let base = |ms| Entry { timestamp: ms << LOGICAL_BITS, other: timestamp_of(ms + 5) };
    let bases = vec![base(START_MS), base(locked_ms + 5000)];
    let catalog = RegionCatalog::of(bases, source.increments.clone());
    let goal = RegionGoal { kind: Time, index: source.index(), time_ms: held_until_ms };
    let plan = RegionTimeline::new(catalog, &source.checkpoints).plan(goal).unwrap();
    assert_eq!(plan.restore_point.base, base(START_MS));
}

#[test]
fn checkpoint_of_a_failed_round_with_the_same_end_does_not_count() {
    let mut source = Source::new();
    let read_ms = source.now_ms - 20;
    source.held_round(1000);
    source.increments.pop();
    let failed_ms = source.now_ms;
    source.held_round(1020 + INTERVAL_MS);
    source.rounds(1);
    assert_eq!(source.plan(Time, failed_ms + 1).raw_ms(), read_ms);
}

#[test]
fn latest_has_the_round_of_a_clean_stop_whatever_the_clock_shows() {
    for offset_ms in [0, -1000, DAY_MS.cast_signed(), -DAY_MS.cast_signed()] {
        let mut source = Source::new();
        source.set_clock(offset_ms);
        let last_change_ms = source.wall_ms();
        source.round(510, true, true);
        let plan = source.plan(Latest, last_change_ms);
        assert_eq!(source.true_times(&plan), (source.now_ms - 20, source.now_ms - 20));
        assert!(!plan.is_older() && plan.is_recorded);
    }
}

#[test]
fn latest_regions_are_older_if_only_etcds_keys_were_archived_before_a_crash() {
    let source = Source::new();
    let is_older = |later_ms| source.plan(Latest, source.now_ms + later_ms).is_older();
    assert_eq!([INTERVAL_MS, AGE_MS_MAX].map(is_older), [false, true]);
    assert!(
        source.plan(Time, source.now_ms + 1).is_older(),
        "a later increment may have that time"
    );
}

#[test]
fn regions_without_checkpoints_go_to_their_own_end_if_that_is_far_ahead() {
    let mut source = Source::new();
    source.rounds(9);
    source.checkpoints.clear();
    let found = |time_ms| physical_ms(source.plan(Latest, time_ms).restore_point.timestamp);
    let end_ms = source.now_ms - 20;
    assert_eq!([START_MS + 99, end_ms - 99, end_ms + 99].map(found), [end_ms, end_ms - 99, end_ms]);
}

#[test]
fn archive_of_version_1_is_dated_by_its_manifests() {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata");
    let archive = RegionArchive::new(Arc::new(Directory::new(root.into())), "archive-v1", None);
    let timeline = archive.timeline(archive.catalog().unwrap()).unwrap();
    let [times] = &timeline.times()[..] else { panic!("{timeline:?}") };
    let mut plan =
        timeline.plan(RegionGoal { kind: Time, index: 0, time_ms: *times.end() }).unwrap();
    archive.date_raw_keys(&mut plan).unwrap();
    assert!(!plan.is_recorded && !plan.is_older());
    assert_eq!(plan.raw_ms(), physical_ms(471_452_471_372_021_760));
}

fn random_source(random: &mut fastrand::Rng) -> Source {
    let mut source = Source::new();
    for _ in 0..60 {
        let has_states = random.u8(..4) > 0;
        match random.u8(..20) {
            // An outage of the target, or a crash.
            0 | 1 => source.round(random.u64(5000..60_000), has_states, false),
            2 => {
                source.round(510, has_states, true);
                source.round(random.u64(1000..60_000), true, false);
            }
            3 => source
                .set_clock([0, 0, 25_000, -25_000, 86_400_000, -86_400_000][random.usize(..6)]),
            _ => source.round(INTERVAL_MS, has_states, false),
        }
    }
    source.round(510, true, random.bool());
    source
}

#[test]
fn no_offered_part_is_later_than_its_goal_or_much_older() {
    let mut offered = 0;
    let mut refused = 0;
    for seed in 0..40 {
        let random = &mut fastrand::Rng::with_seed(seed);
        let source = random_source(random);
        let timeline = source.timeline();
        let times = source.timeline().times();
        let reading = |true_ms| *source.readings.iter().rfind(|it| it.0 <= true_ms).unwrap();
        for true_ms in (0..200).map(|_| random.u64(START_MS + 10..=source.now_ms)) {
            let (_, offset_ms, index) = reading(true_ms);
            let time_ms = true_ms.saturating_add_signed(offset_ms);
            // etcd's keys refuse a time that their clock showed twice.
            let shows_it = |it: &&(u64, i64, u64)| {
                let then_ms = time_ms.saturating_add_signed(-it.1);
                (START_MS..=source.now_ms).contains(&then_ms) && reading(then_ms) == **it
            };
            if source.readings.iter().filter(shows_it).count() > 1 {
                continue;
            }
            let is_offered = times.iter().any(|it| it.contains(&time_ms));
            let plan = timeline.plan(RegionGoal { kind: Time, index, time_ms }).ok();
            let Some(plan) = plan.filter(|plan| !plan.is_older()) else {
                assert!(!is_offered, "seed {seed}: {true_ms}");
                refused += 1;
                continue;
            };
            let (raw_ms, transactions_ms) = source.true_times(&plan);
            let next = source.checkpoints.iter().find(|it| physical_ms(it.to) > raw_ms);
            let raw_ms = next.filter(|it| !it.has_states).map_or(raw_ms, |it| physical_ms(it.to));
            assert!(transactions_ms <= true_ms, "seed {seed}: {true_ms}");
            assert!(raw_ms.min(transactions_ms) + AGE_MS_MAX >= true_ms, "seed {seed}: {true_ms}");
            offered += 1;
        }
    }
    assert!(offered > refused && refused > 0, "{offered} offered, {refused} refused");
}
