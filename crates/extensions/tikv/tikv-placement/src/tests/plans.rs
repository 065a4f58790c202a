//! Stored plans: approval, guards, deadlines and rollback.

use std::time::Duration;

use quorate_tikv_region::{RegionId, StoreId, codec};

use super::{
    regions::{key, stores},
    state::{Region, info},
    world::World,
};
use crate::{
    Operator, PlacementCommand as Command, PlacementQuery, PlacementReply as Reply, PlanCause,
    PlanChange, PlanDraft, PlanState, SchedulerChange, SchedulerMode, StoreStage, query,
};

const REGION: RegionId = RegionId(2);

fn mode(mode: SchedulerMode) -> SchedulerChange {
    SchedulerChange { mode: Some(mode), ..SchedulerChange::default() }
}

fn add(world: &World, region: u64, cause: PlanCause, steps: Vec<Operator>) -> PlanChange {
    let entry = world.table.get(RegionId(region)).unwrap();
    PlanChange::Add(Box::new(PlanDraft::new(&world.table, entry, cause, String::new(), steps)))
}

/// Four stores, and plan 1, which moves region 2 and its leader from store 1 to store 4.
fn moving(settings: SchedulerMode) -> World {
    let mut world = World::new(3, 2, None);
    world.set(4, true);
    world.configure(mode(settings));
    let steps = vec![Operator::Place(REGION, stores(2..=4)), Operator::Lead(REGION, StoreId(4))];
    world.change(vec![add(&world, 2, PlanCause::Load, steps)]);
    world
}

/// The plan's last state, the region's stores and its leader's.
fn outcome(world: &mut World) -> (PlanState, Vec<u32>, u32) {
    (0..10).for_each(|_| world.progress(true));
    let region = &world.regions.all[&REGION];
    assert!(world.open.is_empty() && region.descriptor.has_only_voters());
    let stores = region.descriptor.voter_stores().into_iter().map(|store| store.0).collect();
    (world.ended[0].state, stores, region.replica.store().0)
}

fn is_refusal(reply: &Reply, why: &str) -> bool {
    matches!(reply, Reply::Refused(text) if text.contains(why))
}

#[test]
fn cancel_at_any_step_restores_the_stores_and_the_leader() {
    for actions in 0..4 {
        let mut world = moving(SchedulerMode::Auto);
        (0..actions).for_each(|_| world.progress(true));
        world.change(vec![PlanChange::Cancel(1), PlanChange::Cancel(1)]);
        assert_eq!(outcome(&mut world), (PlanState::RolledBack, vec![1, 2, 3], 1), "{actions}");
    }
    let mut world = moving(SchedulerMode::Auto);
    assert_eq!(outcome(&mut world), (PlanState::Done, vec![2, 3, 4], 4));
    assert!(is_refusal(&world.change(vec![PlanChange::Cancel(1)]), "has ended"));
    assert!(is_refusal(&world.change(vec![PlanChange::Cancel(2)]), "not found"));
}

#[test]
fn rollback_waits_for_the_answer_of_the_regions_leader() {
    let mut world = moving(SchedulerMode::Auto);
    world.change(vec![PlanChange::Cancel(1)]);
    (0..5).for_each(|_| world.progress(false));
    assert_eq!(world.open[0].position(), (PlanState::RollingBack, 0, 0));
    world.now += Duration::from_mins(10);
    world.progress(false);
    assert_eq!(world.ended[0].state, PlanState::Failed);
}

#[test]
fn overdue_step_lost_store_and_changed_range_each_roll_back() {
    type Event = fn(&mut World);
    let events: [(Event, &str); 4] = [
        (|world| world.now += Duration::from_mins(10), "timed out"),
        (|world| world.set(4, false), "store 4 is down"),
        (|world| world.store(4).stage = StoreStage::Draining, "being drained"),
        (|world| world.operate(&Operator::Split([key(5)].into()), true), "range has changed"),
    ];
    for (event, note) in events {
        let mut world = moving(SchedulerMode::Auto);
        world.progress(false);
        event(&mut world);
        world.now += Duration::from_secs(5);
        assert_eq!(outcome(&mut world), (PlanState::RolledBack, vec![1, 2, 3], 1), "{note}");
        assert!(world.ended[0].note.contains(note), "{}", world.ended[0].note);
    }
}

#[test]
fn region_stays_whole_if_its_former_store_is_lost() {
    let mut world = moving(SchedulerMode::Auto);
    world.progress(true);
    world.stores.remove(&StoreId(1));
    world.change(vec![PlanChange::Cancel(1)]);
    assert_eq!(outcome(&mut world), (PlanState::Failed, vec![2, 3, 4], 2));
    assert!(world.ended[0].note.ends_with("so the region stays on stores 2 3 4"));
}

#[test]
fn rollback_gives_a_retired_store_no_replica() {
    let mut world = moving(SchedulerMode::Auto);
    world.progress(true);
    world.store(1).stage = StoreStage::Retired;
    world.change(vec![PlanChange::Cancel(1)]);
    assert_eq!(outcome(&mut world), (PlanState::Failed, vec![2, 3, 4], 2));
}

#[test]
fn committed_split_can_no_longer_be_cancelled() {
    let mut world = World::new(3, 2, None);
    world.change(vec![add(&world, 2, PlanCause::Size, vec![Operator::Split([key(5)].into())])]);
    world.progress(true);
    world.change(vec![PlanChange::Cancel(1)]);
    assert_eq!(outcome(&mut world).0, PlanState::Done);
}

#[test]
fn proposal_runs_only_when_approved_and_lapses_when_its_region_changes() {
    type Event = fn(&mut World);
    let events: [(Event, PlanState); 5] = [
        (|world| drop(world.change(vec![PlanChange::Approve(1)])), PlanState::Done),
        (|world| world.configure(mode(SchedulerMode::Auto)), PlanState::Done),
        (|world| drop(world.change(vec![PlanChange::Cancel(1)])), PlanState::Cancelled),
        (|world| world.now += Duration::from_mins(10), PlanState::Cancelled),
        (
            |world| world.operate(&Operator::Place(REGION, stores(1..=2)), true),
            PlanState::Cancelled,
        ),
    ];
    for (event, state) in events {
        let mut world = moving(SchedulerMode::Ask);
        (0..3).for_each(|_| world.progress(true));
        assert!(world.all_are_on(&[1, 2, 3]) && world.open[0].state == PlanState::Proposed);
        event(&mut world);
        let (last, stores, _) = outcome(&mut world);
        assert_eq!((last, stores.contains(&4)), (state, state == PlanState::Done));
    }
}

#[test]
fn region_has_one_plan_and_a_request_displaces_the_schedulers() {
    let mut world = moving(SchedulerMode::Auto);
    let place = |world: &World, cause, last| {
        add(world, 2, cause, vec![Operator::Place(REGION, stores(1..=last))])
    };
    assert!(is_refusal(
        &world.change(vec![place(&world, PlanCause::Count, 4)]),
        "busy with plan 1"
    ));
    world.configure(mode(SchedulerMode::Paused));
    assert!(is_refusal(&world.change(vec![place(&world, PlanCause::Count, 4)]), "paused"));
    let request = place(&world, PlanCause::Request, 4);
    world.change(vec![request.clone(), request]);
    assert_eq!(
        (world.ended[0].state, world.open.len(), world.open[0].id),
        (PlanState::Cancelled, 1, 2)
    );
    assert!(is_refusal(
        &world.change(vec![place(&world, PlanCause::Request, 2)]),
        "busy with plan 2"
    ));
}

#[test]
fn repeated_advance_takes_one_step() {
    let mut world = moving(SchedulerMode::Auto);
    let advance = PlanChange::Advance { id: 1, from: world.open[0].position(), to: None };
    world.change(vec![advance.clone(), advance]);
    assert_eq!(world.open[0].position(), (PlanState::Running, 1, 0));
}

#[test]
fn stored_plans_and_settings_are_bounded() {
    let mut world = World::new(3, 257, None);
    let lead = |world: &World, id| {
        add(world, id, PlanCause::Request, vec![Operator::Lead(RegionId(id), StoreId(2))])
    };
    world.change((2..258).map(|id| lead(&world, id)).collect());
    assert!(is_refusal(&world.change(vec![lead(&world, 258)]), "256 plans are open"));
    let end = |id| PlanChange::Advance { id, from: (PlanState::Running, 0, 0), to: None };
    world.change((1..=256).map(end).collect());
    assert_eq!((world.open.len(), world.ended.len()), (0, 64));
    assert_eq!(
        query(&PlacementQuery::Plan(192), &world.state.0).unwrap(),
        Reply::Plans(Vec::new())
    );
    for moves in [0, 33] {
        let change = SchedulerChange { moves: Some(moves), ..SchedulerChange::default() };
        assert!(world.state.refuses(&Command::SetScheduler(change), "from 1 to 32"));
    }
}

#[test]
fn drains_leave_enough_stores_and_retirement_is_final() {
    let mut region = Region::new();
    let set = |store, stage| Command::SetStoreStage { store: StoreId(store), stage, replicas: 3 };
    for id in 1..=4 {
        region.catalog(&Command::PutStore(info(id, "n")));
    }
    assert!(region.refuses(&set(5, StoreStage::Draining), "not found"));
    region.catalog(&set(4, StoreStage::Draining));
    assert!(region.refuses(&set(3, StoreStage::Draining), "needs 3, and 2 would be left"));
    region.catalog(&set(4, StoreStage::Serving));
    assert!(region.refuses(&set(4, StoreStage::Retired), "not being drained"));
    region.catalog(&set(3, StoreStage::Draining));
    region.catalog(&set(3, StoreStage::Retired));
    assert!(region.refuses(&set(3, StoreStage::Serving), "can't be taken back"));
    let catalog = region.catalog(&Command::PutStore(info(3, "renamed")));
    assert_eq!(catalog.stage(StoreId(3)), StoreStage::Retired);
}

#[test]
fn plan_format_1_is_stable() {
    let row = b"\x01\x01\x02\0\x01\x01\x01\0\0\x02\x02\x02\x03\x02\x03\x04\x03\x02\x04\
                \x02\x02\x02\x03\x01\x02\x03\x03\x02\x01\x01\0\0\0\0\0\xd8\x04";
    assert_eq!(codec::encode(&moving(SchedulerMode::Auto).open[0]), row);
}
