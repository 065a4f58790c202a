//! Averages, medians, and balancing under skewed and noisy load.

use std::{collections::BTreeMap, time::Duration};

use quorate_test_support::cases;
use quorate_tikv_region::{RegionId, StoreId};

use super::{regions::key, world::World};
use crate::{
    KeySamples, LoadRates, Operator, PlanCause, RegionLoadReport, SchedulerConfig, StoreLoadReport,
};

/// Reads of keys with given weights.
struct Clients {
    /// The sums of the weights up to each key.
    sums: Vec<f64>,
    random: fastrand::Rng,
    samples: BTreeMap<(RegionId, u64), KeySamples>,
}

impl Clients {
    fn new(weights: impl Iterator<Item = f64>, seed: u64) -> Self {
        let add = |sum: &mut f64, weight| {
            *sum += weight;
            Some(*sum)
        };
        let sums = weights.scan(0.0, add).collect();
        Self { sums, random: fastrand::Rng::with_seed(seed), samples: BTreeMap::new() }
    }

    /// Zipf 0.99 over 10,000 keys. With an odd seed the popular keys are not neighbours.
    fn zipf(seed: u64) -> Self {
        let mut ranks: Vec<u32> = (1..=10_000).collect();
        if seed % 2 == 1 {
            fastrand::Rng::with_seed(seed).shuffle(&mut ranks);
        }
        Self::new(ranks.into_iter().map(|rank| f64::from(rank).powf(-0.99)), seed)
    }

    /// One second of 2,000 reads. Returns how many each store has served.
    fn second(&mut self, world: &mut World) -> BTreeMap<StoreId, usize> {
        let mut keys: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for _ in 0..2_000 {
            let point = self.random.f64() * self.sums.last().unwrap();
            let key = key(self.sums.partition_point(|sum| *sum < point).try_into().unwrap());
            let entry = world.table.find(&key).unwrap();
            let range = (entry.descriptor.id, entry.descriptor.epoch.version);
            keys.entry((entry.leader().unwrap().store(), range)).or_default().push(key);
        }
        let mut reports: BTreeMap<_, _> =
            world.stores.keys().map(|store| (*store, StoreLoadReport::default())).collect();
        let mut served = BTreeMap::new();
        for ((store, (region, version)), keys) in keys {
            *served.entry(store).or_default() += keys.len();
            let rates = LoadRates { reads: keys.len() as u64, ..LoadRates::default() };
            let samples = self.samples.entry((region, version)).or_default();
            samples.add_window(keys);
            let report = RegionLoadReport { region, version, rates, median: samples.median() };
            reports.get_mut(&store).unwrap().regions.push(report);
        }
        for (store, report) in reports {
            world.load.report(store, report, world.now);
        }
        world.load.average(&world.table, world.now);
        for _ in 0..4 {
            world.now += Duration::from_millis(250);
            world.plan();
            world.progress(true);
        }
        served
    }

    /// The busiest store's reads over `seconds`, in percent of the mean.
    fn run(&mut self, world: &mut World, seconds: usize) -> usize {
        let mut served: BTreeMap<StoreId, usize> = BTreeMap::new();
        for _ in 0..seconds {
            for (store, count) in self.second(world) {
                *served.entry(store).or_default() += count;
            }
        }
        100 * served.values().max().unwrap() * world.stores.len() / (2_000 * seconds)
    }
}

fn five_stores() -> World {
    let mut world = World::new(3, 1, None);
    world.set(4, true);
    world.set(5, true);
    world.run_plans_after(1);
    world
}

#[test]
fn zipf_load_is_even_within_a_minute_and_stays_so() {
    for seed in 0..cases(1, 6) {
        let mut world = five_stores();
        let mut clients = Clients::zipf(seed);
        assert_eq!(clients.run(&mut world, 1), 500);
        clients.run(&mut world, 39);
        for _ in 0..8 {
            let busiest = clients.run(&mut world, 10);
            assert!(busiest < 130, "seed {seed}: {busiest}");
        }
        let before = world.ended.len();
        assert!(clients.run(&mut world, 60) < 125, "seed {seed}");
        assert_eq!(world.ended[before..], [], "seed {seed}");
    }
}

#[test]
fn single_hot_key_is_isolated_and_then_left_alone() {
    let weights = (0..1_000).map(|at| if at == 500 { 4_000.0 } else { 1.0 });
    let mut world = five_stores();
    let mut clients = Clients::new(weights, 1);
    clients.run(&mut world, 120);
    let before = world.ended.len();
    assert!(clients.run(&mut world, 60) < 460);
    assert_eq!(world.ended[before..], []);
    assert!(world.regions.all.len() < 10);
}

#[test]
fn leaders_move_before_replicas_do() {
    let mut world = World::new(3, 12, None);
    world.set(4, true);
    world.run_plans_after(1);
    let led = |at: &u16| world.table.find(&key(*at)).unwrap().leader().unwrap().store().0 == 2;
    let weights: Vec<f64> = (0..1_200).map(|at| if led(&at) { 1.5 } else { 1.0 }).collect();
    // Whole regions are too coarse for this excess, so one is split and a half changes its leader.
    let mut clients = Clients::new(weights.into_iter(), 2);
    let before = world.ended.len();
    clients.run(&mut world, 40);
    assert!(clients.run(&mut world, 10) < 120);
    let for_load = world.ended[before..].iter().filter(|it| it.draft.cause == PlanCause::Load);
    let kinds: Vec<_> = for_load.map(|plan| plan.draft.kind()).collect();
    assert!(kinds.contains(&"transfer-leader") && !kinds.contains(&"move"), "{kinds:?}");
}

#[test]
fn regions_split_for_load_merge_only_when_it_is_gone() {
    let config = SchedulerConfig { merge_delay: Duration::from_secs(5), ..Default::default() };
    let mut world = World::new(3, 1, Some(config));
    let mut clients = Clients::zipf(0);
    clients.run(&mut world, 60);
    assert!(world.regions.all.len() > 4);
    assert!(world.ended.iter().all(|plan| plan.draft.cause != PlanCause::Cold));
    for _ in 0..80 {
        world.now += Duration::from_secs(1);
        world.load.average(&world.table, world.now);
    }
    assert_eq!(world.load.active(&world.table).count(), 0);
    while world.run_plans_after(1) > 0 {}
    assert_eq!(world.regions.all.len(), 2);
}

#[test]
fn many_hot_stores_are_relieved_in_turn() {
    let mut world = World::new(1, 160, Some(SchedulerConfig { replicas: 1, ..Default::default() }));
    (2..=160).for_each(|store| world.set(store, true));
    let mut report = StoreLoadReport::default();
    for id in 2..162 {
        let region = RegionId(id.into());
        world.operate(&Operator::Place(region, [StoreId(id % 40 + 1)].into()), true);
        let rates = LoadRates { reads: 500, ..LoadRates::default() };
        report.regions.push(RegionLoadReport { region, version: 1, rates, median: None });
    }
    for _ in 0..3 {
        world.load.report(StoreId(1), report.clone(), world.now);
        world.load.average(&world.table, world.now);
    }
    world.now += Duration::from_mins(1);
    assert!(world.plan().iter().all(|draft| draft.cause == PlanCause::Load));
    assert_eq!(world.run_plans_after(0), 120);
    assert!(world.load.by_store(&world.table).values().all(|rates| rates.load() == 500));
}

#[test]
fn round_ends_when_the_only_relief_is_unsafe() {
    let mut world = World::new(1, 4, Some(SchedulerConfig { replicas: 1, ..Default::default() }));
    world.set(2, true);
    let mut report = StoreLoadReport::default();
    let regions = [2, 3, 4, 5].map(RegionId);
    for region in regions {
        let rates = LoadRates { reads: 500, ..LoadRates::default() };
        report.regions.push(RegionLoadReport { region, version: 1, rates, median: None });
    }
    for _ in 0..3 {
        world.load.report(StoreId(1), report.clone(), world.now);
        world.load.average(&world.table, world.now);
    }
    world.now += Duration::from_mins(1);
    world.table.set_damaged(StoreId(1), regions.into());
    assert!(world.plan().is_empty());
    world.table.set_damaged(StoreId(1), [].into());
    assert!(world.plan().iter().any(|draft| draft.cause == PlanCause::Load));
}

#[test]
fn load_follows_a_transfer_at_once() {
    let mut world = World::new(3, 1, None);
    let mut clients = Clients::new([1.0].into_iter(), 0);
    clients.run(&mut world, 5);
    world.operate(&Operator::Lead(RegionId(2), StoreId(3)), true);
    let loads = world.load.by_store(&world.table);
    assert!(loads.values().map(LoadRates::load).eq([0, 0, 2_000]));
}

#[test]
fn median_halves_the_samples_unless_they_are_one_key_or_move_on() {
    let median = |key_of: fn(u16, u16) -> u16| {
        let mut samples = KeySamples::default();
        for window in 0..6 {
            samples.add_window((0..640).map(|at| key(key_of(window, at))).collect());
        }
        samples.median()
    };
    assert_eq!(median(|_, at| at), Some(key(320)));
    assert_eq!(median(|window, at| if window < 2 { 0 } else { at }), Some(key(320)));
    assert_eq!(median(|_, at| at.min(200)), Some(key(200)));
    assert_eq!(median(|_, at| at.min(30)), None);
    assert_eq!(median(|window, at| 640 * window + at), None);
}
