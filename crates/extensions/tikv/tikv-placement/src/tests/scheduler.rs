//! The scheduler and its operators on the model of regions.

use std::{collections::BTreeSet, time::Duration};

use quorate_tikv_region::{PLACEMENT_REGION, RegionId, StoreId};

use super::{
    regions::{key, stores},
    world::World,
};
use crate::{
    DiskState, Operator, OperatorStep, PlanCause, PlanChange, PlanDraft, PlanState,
    SchedulerChange, SchedulerConfig, SchedulerMode, StoreStage,
};

#[test]
fn scheduler_converges_as_stores_come_and_go() {
    for seed in 0..10 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut world = World::new(random.u32(1..=5), random.u16(1..30), None);
        world.draw_limits(seed);
        for new in 6..11 {
            if random.u8(..3) == 0 && world.stores.len() > 1 {
                world.stores.pop_first();
            } else {
                world.set(new, true);
            }
            world.run_plans_after(1);
            assert_eq!(world.run_plans_after(60), 0, "seed {seed}");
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
    assert_eq!(world.run_plans_after(40), 0);
    world.set(3, false);
    world.set(4, true);
    assert_eq!(world.run_plans_after(29), 0);
    world.run_plans_after(1);
    assert!(world.all_are_on(&[1, 2, 4]));
}

#[test]
fn balancing_gives_a_full_store_no_leaders() {
    let mut world = World::new(3, 12, None);
    world.store(3).is_evicted = true;
    world.run_plans_after(1);
    world.store(3).is_evicted = false;
    world.store(3).disk = DiskState::Full;
    world.run_plans_after(60);
    assert_eq!(world.table.counts(StoreId(3)).leaders, 0);
    world.store(3).disk = DiskState::Ok;
    world.run_plans_after(60);
    assert!(world.table.counts(StoreId(3)).leaders > 0);
}

#[test]
fn held_balancing_leaves_a_new_store_empty() {
    let mut world = World::new(3, 12, None);
    world.run_plans_after(1);
    world.scheduler.hold_counts(true);
    world.set(4, true);
    assert_eq!(world.run_plans_after(5), 0);
    world.scheduler.hold_counts(false);
    assert!(world.run_plans_after(1) > 0);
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
    assert_eq!((world.run_plans_after(9), world.run_plans_after(1)), (0, 1));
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
        world.run_plans_after(minutes);
        let all = world.table.scan(b"", b"", usize::MAX).unwrap();
        all.iter().filter_map(|entry| entry.descriptor.end.last().copied()).collect::<Vec<_>>()
    };
    assert_eq!(ends_after(9), [10, 20, 30, 100, 110]);
    assert_eq!(ends_after(2), [20, 100]);
    assert_eq!(ends_after(50), [20, 100]);
    assert_eq!(ends_after(11), [100]);
}

#[test]
fn merge_brings_no_replica_to_a_store_that_is_low_on_space() {
    let mut world = World::new(3, 2, Some(SchedulerConfig::default()));
    world.set(4, true);
    world.operate(&Operator::Place(RegionId(3), stores(2..=4)), true);
    world.store(4).disk = DiskState::Low;
    world.run_plans_after(11);
    assert_eq!(world.regions.all.len(), 3);
    world.store(4).disk = DiskState::Ok;
    world.run_plans_after(1);
    assert_eq!(world.regions.all.len(), 2);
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
    let kinds: Vec<_> = started.iter().map(PlanDraft::kind).collect();
    assert_eq!(kinds, [["split"; 8].as_slice(), &["move"; 4]].concat());
    assert_eq!(started[8].region, PLACEMENT_REGION);
    assert_eq!(world.plan(), []);
    let to = Some((PlanState::Failed, String::new()));
    world.change(vec![PlanChange::Advance { id: 1, from: world.open[0].position(), to }]);
    let next = world.plan();
    assert!(next.len() == 1 && next[0].region != started[0].region);
}

#[test]
fn drain_hands_leaders_over_first_and_never_costs_a_replica() {
    let mut world = World::new(3, 600, None);
    world.store(1).stage = StoreStage::Draining;
    world.table.mark_manual(RegionId(2), Duration::MAX);
    assert_eq!(world.run_plans_after(1), 0);
    world.set(4, true);
    let first = world.plan().remove(1);
    assert_eq!((first.cause, &*first.reason), (PlanCause::Drain, "store 1 is being drained"));
    assert!(matches!(first.steps[..], [Operator::Lead(..), Operator::Place(..)]));
    assert!(first.effect.starts_with("replicas of store 1: 600 -> 599, of store 4: 0 -> 1"));
    world.run_plans_after(0);
    assert!(world.all_are_on(&[2, 3, 4]) && world.table.replicas_on(StoreId(1)) == 0);
}

#[test]
fn replicas_spread_over_zones_and_racks_and_balancing_keeps_them_so() {
    for seed in 0..10 {
        let mut random = fastrand::Rng::with_seed(seed);
        let zones = random.u32(2..=4);
        let count = random.u32(7..=10);
        let mut world = World::new(3, random.u16(1..30), None);
        world.draw_limits(seed);
        // The initial stores share a zone, and no two stores a rack.
        let zone = |store: u32| store.saturating_sub(3) % zones;
        for store in 1..=count {
            world.set(store, true);
            world.label(store, zone(store), store);
        }
        world.run_plans_after(1);
        assert_eq!(world.run_plans_after(60), 0, "seed {seed}");
        for report in world.regions.all.values() {
            let used: BTreeSet<_> =
                report.descriptor.replicas().map(|it| zone(it.store().0)).collect();
            assert_eq!(used.len(), zones.min(3) as usize, "seed {seed}");
        }
    }
    let mut world = World::new(3, 5, None);
    world.set(4, true);
    (1..=4).for_each(|store| world.label(store, 0, store.max(2)));
    world.run_plans_after(1);
    let is_apart =
        |it: &crate::RegionReport| it.descriptor.voter_stores().is_superset(&stores(3..=4));
    assert!(world.regions.all.values().all(is_apart));
}

#[test]
fn full_store_sheds_only_to_stores_with_room_and_gets_nothing_back_while_low() {
    let gib = 1 << 30;
    let states = [30, 15, 5].map(|free| DiskState::of((100 - free) * gib, Some(free * gib), gib));
    assert_eq!(states, [DiskState::Ok, DiskState::Low, DiskState::Full]);
    let mut world = World::new(3, 20, None);
    world.set(4, true);
    (world.store(1).disk, world.store(4).disk) = (DiskState::Full, DiskState::Low);
    world.run_plans_after(1);
    assert!(world.all_are_on(&[1, 2, 3]));
    world.store(4).disk = DiskState::Ok;
    assert!(world.plan().iter().all(|draft| draft.cause == PlanCause::Disk));
    world.run_plans_after(0);
    world.store(1).disk = DiskState::Low;
    world.run_plans_after(1);
    assert!(world.all_are_on(&[2, 3, 4]));
}

#[test]
fn settings_pause_and_pace_the_scheduler() {
    let mut world = World::new(1, 50, None);
    world.set(2, true);
    let mut plans_in_a_minute = |mode, plans_per_minute| {
        world.configure(SchedulerChange { mode: Some(mode), plans_per_minute, moves: None });
        let mut second = || {
            world.now += Duration::from_secs(1);
            (0..4).for_each(|_| world.progress(true));
            world.plan().len()
        };
        (0..60).map(|_| second()).sum::<usize>()
    };
    assert_eq!(plans_in_a_minute(SchedulerMode::Paused, None), 0);
    assert_eq!(plans_in_a_minute(SchedulerMode::Ask, None), 4);
    assert_eq!(plans_in_a_minute(SchedulerMode::Auto, Some(12)), 12);
}

#[test]
fn cancelled_proposal_is_not_made_again_at_once_and_proposals_hold_up_no_drain() {
    let mut world = World::new(3, 12, None);
    world.set(4, true);
    world.now += Duration::from_mins(1);
    world.configure(SchedulerChange { mode: Some(SchedulerMode::Ask), ..Default::default() });
    let cancelled = world.plan()[0].region;
    world.change(vec![PlanChange::Cancel(1)]);
    world.now += Duration::from_mins(1);
    assert!(matches!(&world.plan()[..], [next] if next.region != cancelled));
    world.store(1).stage = StoreStage::Draining;
    for _ in 0..30 {
        world.plan();
        world.progress(true);
    }
    assert!(world.all_are_on(&[2, 3, 4]));
}
