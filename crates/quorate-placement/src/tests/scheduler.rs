//! The scheduler and its operators on the model of regions.

use std::{collections::BTreeMap, time::Duration};

use quorate_region::{RegionId, StoreId};

use super::regions::{Regions, key, stores};
use crate::{Operator, OperatorStep, RegionTable, Scheduler, SchedulerConfig, StoreCondition};

struct World {
    regions: Regions,
    table: RegionTable,
    scheduler: Scheduler,
    stores: BTreeMap<StoreId, StoreCondition>,
    now: Duration,
}

impl World {
    /// `count` regions with a range on `founders` stores. Nothing merges unless `config` says so.
    fn new(founders: u32, count: u16, config: Option<SchedulerConfig>) -> Self {
        let config = config.unwrap_or(SchedulerConfig { merge_size: (0, 0), ..Default::default() });
        let mut world = Self {
            regions: Regions::new(
                founders,
                &(1..count).map(|at| key(100 * at)).collect::<Vec<_>>(),
            ),
            table: RegionTable::default(),
            scheduler: Scheduler::new(config),
            stores: BTreeMap::new(),
            now: Duration::ZERO,
        };
        (1..=founders).for_each(|store| world.set(store, true));
        world.regions.report(&mut world.table, world.now);
        world
    }

    fn set(&mut self, store: u32, is_up: bool) {
        self.stores.insert(StoreId(store), StoreCondition { is_up, since: self.now });
    }

    fn operate(&mut self, operator: &Operator, is_requested: bool) {
        while let step = operator.step(&self.table)
            && step != OperatorStep::Done
        {
            self.regions.carry_out(step, is_requested);
            self.regions.report(&mut self.table, self.now);
        }
    }

    fn plan(&mut self) -> Vec<(RegionId, Operator)> {
        self.scheduler.plan(&self.table, &self.stores, self.now)
    }

    /// Lets so many minutes pass, and carries out operators until there are none. Returns their count.
    fn settle(&mut self, minutes: u64) -> usize {
        self.now += Duration::from_mins(minutes);
        let mut count = 0;
        loop {
            self.now += Duration::from_secs(1);
            let started = self.plan();
            if started.is_empty() {
                return count;
            }
            for (region, operator) in started {
                self.operate(&operator, false);
                self.scheduler.finish(region, true, self.now);
                count += 1;
            }
            assert!(count < 1_000, "the scheduler does not come to rest");
        }
    }

    fn all_are_on(&self, ids: &[u32]) -> bool {
        let wanted = stores(ids.iter().copied());
        self.regions.all.values().all(|it| crate::operator::is_placed(&it.descriptor, &wanted))
    }
}

#[test]
fn scheduler_converges_as_stores_come_and_go() {
    for seed in 0..10 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut world = World::new(random.u32(1..=5), random.u16(1..30), None);
        for new in 6..11 {
            if random.u8(..3) == 0 && world.stores.len() > 1 {
                world.stores.pop_first();
            } else {
                world.set(new, true);
            }
            world.settle(1);
            assert_eq!(world.settle(60), 0, "seed {seed}");
            let counts = |store: &StoreId| world.table.counts(*store);
            for report in world.regions.all.values() {
                let voters = report.descriptor.voter_stores();
                assert_eq!(voters.len(), world.stores.len().min(3), "seed {seed}");
                assert!(voters.iter().all(|store| world.stores.contains_key(store)), "seed {seed}");
                let fewest = voters.iter().map(|store| counts(store).leaders).min().unwrap();
                let is_even = counts(&report.replica.store()).leaders <= fewest + 1;
                assert!(is_even || !report.descriptor.has_range(), "seed {seed}");
            }
            let voters = || world.stores.keys().map(|store| counts(store).voters);
            assert!(voters().max().unwrap() - voters().min().unwrap() <= 2, "seed {seed}");
        }
    }
}

#[test]
fn down_store_is_replaced_after_half_an_hour_and_only_if_there_is_room() {
    let mut world = World::new(3, 4, None);
    world.set(3, false);
    world.set(4, false);
    assert_eq!(world.settle(40), 0);
    world.set(3, false);
    world.set(4, true);
    assert_eq!(world.settle(29), 0);
    world.settle(1);
    assert!(world.all_are_on(&[1, 2, 4]));
}

#[test]
fn leftover_learner_is_dropped_once_a_client_has_let_go() {
    let mut world = World::new(3, 1, None);
    world.set(4, false);
    world.regions.carry_out(OperatorStep::Place(RegionId(2), stores(1..=4)), false);
    let with_learner = world.regions.history.drain(..).next().unwrap();
    assert!(!with_learner.descriptor.has_only_voters());
    world.table.report(&with_learner, world.now);
    world.regions.all.insert(RegionId(2), with_learner);
    world.table.mark_manual(RegionId(2), Duration::from_mins(10));
    assert_eq!((world.settle(9), world.settle(1)), (0, 1));
    assert!(world.all_are_on(&[1, 2, 3]));
}

#[test]
fn merges_spare_fresh_requested_and_fixed_boundaries() {
    let is_fixed = |boundary: &[u8]| *boundary == *key(100);
    let mut world = World::new(3, 2, Some(SchedulerConfig { is_fixed, ..Default::default() }));
    world.set(4, true);
    world.set(5, true);
    world.operate(&Operator::Split([key(20)].into()), true);
    world.operate(&Operator::Split([key(10), key(30), key(110)].into()), false);
    let mut ends_after = |minutes| {
        world.settle(minutes);
        let all = world.table.scan(b"", b"", usize::MAX).unwrap();
        all.iter().filter_map(|entry| entry.descriptor.end.last().copied()).collect::<Vec<_>>()
    };
    assert_eq!(ends_after(9), [10, 20, 30, 100, 110]);
    assert_eq!(ends_after(2), [20, 100]);
    assert_eq!(ends_after(50), [20, 100]);
    assert_eq!(ends_after(11), [100]);
}

#[test]
fn operators_in_flight_are_bounded_and_a_failed_one_pauses() {
    let mut world = World::new(1, 300, None);
    for report in world.regions.all.values_mut().skip(2).take(20) {
        report.measured.split_key = Some([&report.descriptor.start[..], b"m"].concat().into());
        world.table.report(report, world.now);
    }
    world.set(2, true);
    let started = world.plan();
    let names: Vec<_> = started.iter().map(|(_, operator)| operator.name()).collect();
    assert_eq!(names, [["split-region"; 8].as_slice(), &["transfer-region"; 4]].concat());
    assert_eq!(started[8].0, quorate_region::PLACEMENT_REGION);
    assert_eq!(world.plan(), []);
    world.scheduler.finish(started[0].0, false, world.now);
    let next = world.plan();
    assert!(next.len() == 1 && next[0].0 != started[0].0);
}
