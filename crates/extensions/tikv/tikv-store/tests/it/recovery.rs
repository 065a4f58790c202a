//! Permanently lost stores, and the recovery of their regions from the survivors.

use std::sync::mpsc;

use quorate_engine::{Batch, View};
use quorate_raft::{EntryId, Index, Term};
use quorate_tikv_region::{
    RecoveryFacts, RecoveryPlan, RecoverySource, RecoveryStep, RegionDescriptor, RegionEpoch,
    RegionId, ReplicaId, StoreId, plan_recovery,
};
use quorate_tikv_store::{RegionError, RegionOrder};

use crate::{
    damage::{damaged_at, unreadable},
    rig::{Rig, STEP, put_command, route},
};

/// The plan for a cluster whose stopped stores are lost.
fn plan(rig: &mut Rig, gives_up_damage: bool) -> RecoveryPlan {
    let stores: Vec<u32> = rig.running.keys().copied().collect();
    let mut replicas = Vec::new();
    for id in &stores {
        let (done, answer) = mpsc::channel();
        rig.handle(*id).survey(RegionId(0), move |page| done.send(page).unwrap());
        replicas.extend(rig.until(|_| answer.try_recv().ok()).unwrap());
    }
    plan_recovery(&RecoveryFacts {
        stores: stores.into_iter().map(StoreId).collect(),
        known_epoch: replicas[0].descriptor.epoch,
        known_term: replicas[0].term,
        first_free_id: replicas.iter().map(|it| it.descriptor.id.0).max().unwrap() + 100,
        replicas,
        gives_up_damage,
    })
}

/// Recovers, and returns the sources of the last plan's ranges. With `crashes`, every store
/// restarts after each step.
fn recover(rig: &mut Rig, gives_up_damage: bool, crashes: bool) -> Vec<RecoverySource> {
    let mut sources = Vec::new();
    for _ in 0..200 {
        let plan = plan(rig, gives_up_damage);
        if plan.is_empty() {
            return sources;
        }
        sources = plan.ranges.iter().map(|range| range.source).collect();
        for (store, step) in plan.steps {
            let (done, answer) = mpsc::channel();
            let rows = |_: std::sync::Arc<dyn View>| Ok(Batch::new());
            rig.handle(store.0).recover(step, rows, move |it| done.send(it).unwrap());
            if rig.until(|_| answer.try_recv().ok()).is_err() || crashes {
                break;
            }
        }
        rig.run(50);
        for id in rig.running.keys().copied().filter(|_| crashes).collect::<Vec<_>>() {
            rig.run(1_000);
            rig.stop(id);
            rig.start(id).unwrap();
        }
    }
    panic!("the recovery does not end");
}

fn region_of(rig: &mut Rig, key: &str) -> u64 {
    let all =
        rig.running.values().flat_map(|it| it.store.replicas()).map(|it| it.status.descriptor);
    all.filter(|it| it.contains(key.as_bytes())).max_by_key(|it| it.epoch).unwrap().id.0
}

fn read(rig: &mut Rig, key: &str) -> String {
    let region = region_of(rig, key);
    String::from_utf8(rig.get(region, key).unwrap_or_default().into()).unwrap()
}

fn lead(rig: &mut Rig, region: u64, store: u32) {
    rig.order(region, RegionOrder::TransferLeader(StoreId(store))).unwrap();
    rig.run(500);
}

#[test]
fn survivor_applies_a_split_and_a_write_whose_commit_it_never_heard_of() {
    for crashes in [false, true] {
        let mut rig = Rig::new(3, &["t".into()]).started(3);
        lead(&mut rig, 2, 1);
        lead(&mut rig, 3, 1);
        rig.put(2, "a", "1");
        rig.stop(2);
        let (handle, status) = rig.leader(2);
        let split = RegionOrder::Split(vec![("m".into(), RegionId(4))]);
        handle.order(RegionId(2), status.descriptor.epoch, split, drop);
        handle.write(route(&rig.leader(3).1), &put_command("x", "2"), drop);
        rig.step(STEP);
        rig.stop(1);
        rig.run(1_000);
        assert_eq!(rig.regions_on(3), [1, 2, 3]);

        recover(&mut rig, false, crashes);
        assert_eq!(rig.regions_on(3), [1, 2, 3, 4]);
        assert_eq!(["a", "x"].map(|key| read(&mut rig, key)), ["1", "2"]);
        rig.put(1, "placement", "3");
        rig.start(4).unwrap();
        rig.move_to(4, &[3, 4]);
    }
}

#[test]
fn newest_survivor_is_taken_and_the_others_follow_it() {
    let mut rig = Rig::new(5, &[]).started(5);
    lead(&mut rig, 2, 1);
    rig.stop(4);
    rig.put(2, "a", "new");
    rig.run(100);
    (1..=3).for_each(|id| rig.stop(id));
    rig.start(4).unwrap();
    recover(&mut rig, false, false);
    rig.move_to(2, &[4, 5]);
    lead(&mut rig, 2, 4);
    assert_eq!((read(&mut rig, "a"), rig.handle(4).stats().replicas_removed), ("new".into(), 0));
}

#[test]
fn outdated_replica_keeps_what_no_newer_one_has_and_the_rest_begins_empty() {
    for crashes in [false, true] {
        let mut rig = Rig::new(3, &["t".into()]).started(5);
        rig.move_to(1, &[1, 2]);
        rig.move_to(3, &[1, 2]);
        for (region, key) in [(2, "a"), (2, "h"), (2, "p"), (3, "x")] {
            rig.put(region, key, "old");
        }
        rig.run(1_000);
        rig.stop(3);
        let children = vec![("g".into(), RegionId(4)), ("m".into(), RegionId(5))];
        rig.order(2, RegionOrder::Split(children)).unwrap();
        rig.move_to(5, &[1, 2, 4]);
        rig.put(5, "h", "new");
        rig.run(100);
        (1..=2).for_each(|id| rig.stop(id));
        rig.start(3).unwrap();

        let sources = recover(&mut rig, false, crashes);
        let expected = [RecoverySource::Outdated; 2].into_iter();
        let expected = expected.chain([RecoverySource::Survivor, RecoverySource::Nothing]);
        assert!(crashes || sources.iter().copied().eq(expected), "{sources:?}");
        assert_eq!(["a", "h", "p", "x"].map(|key| read(&mut rig, key)), ["old", "new", "old", ""]);
        rig.put(1, "placement", "1");
        let middle = region_of(&mut rig, "h");
        rig.move_to(middle, &[3, 5]);
    }
}

#[test]
fn frozen_source_of_a_merge_serves_again() {
    let mut rig = Rig::new(3, &["m".into()]).started(3);
    rig.put(2, "a", "1");
    let (handle, status) = rig.leader(3);
    handle.order(RegionId(3), status.descriptor.epoch, RegionOrder::Absorb(RegionId(2)), drop);
    rig.until(|rig| rig.running[&3].store.replicas().any(|it| it.is_frozen).then_some(()));
    (1..=2).for_each(|id| rig.stop(id));
    recover(&mut rig, false, false);
    assert_eq!(read(&mut rig, "a"), "1");
}

#[test]
fn frozen_source_is_not_dropped_before_its_lagging_target_has_absorbed_it() {
    let mut rig = Rig::new(3, &["m".into()]).started(3);
    lead(&mut rig, 3, 1);
    rig.put(2, "a", "1");
    let (handle, status) = rig.leader(3);
    handle.order(RegionId(3), status.descriptor.epoch, RegionOrder::Absorb(RegionId(2)), drop);
    rig.until(|rig| (rig.regions_on(1) == [1, 3]).then_some(()));
    // Store 3 misses the commit.
    rig.stop(3);
    rig.muted = Some(3);
    rig.start(3).unwrap();
    rig.run(100);
    let source = rig.running[&3].store.replicas().find(|it| it.status.descriptor.id.0 == 2);
    let from = (*source.unwrap().status.descriptor).clone();

    let (done, answer) = mpsc::channel();
    let step = RecoveryStep::Carve { from, parts: Vec::new() };
    let rows = |_: std::sync::Arc<dyn View>| Ok(Batch::new());
    rig.handle(3).recover(step, rows, move |it| done.send(it).unwrap());
    rig.until(|_| answer.try_recv().ok()).unwrap();
    assert_eq!(rig.regions_on(3), [1, 2, 3]);
    rig.muted = None;
    rig.run(2_000);
    assert_eq!((rig.regions_on(3), rig.handle(3).stats().snapshots_installed), (vec![1, 3], 0));
    lead(&mut rig, 3, 3);
    assert_eq!(read(&mut rig, "a"), "1");
}

#[test]
fn block_that_no_replica_can_read_is_given_up_only_on_request() {
    let mut rig = damaged_at(&[5, 5, 5]);
    assert_eq!(unreadable(&rig, 1), [5]);
    rig.run(5_000);
    assert!(plan(&mut rig, false).is_empty());
    assert_eq!(recover(&mut rig, true, false), [RecoverySource::Damaged]);
    rig.move_to(2, &[1, 2, 3]);
    assert_eq!([1, 2, 3].map(|id| unreadable(&rig, id)), [[5]; 3]);
    assert_eq!(rig.get(2, "k05"), None);
    rig.run(1_000);
    assert_eq!([1, 2, 3].map(|id| rig.handle(id).stats().damaged_replicas), [0; 3]);
}

#[test]
fn step_that_does_not_fit_the_replicas_is_refused() {
    use RecoveryStep::{ApplyLog, Carve, Create, Refound};

    let mut rig = Rig::new(3, &["m".into()]).started(3);
    rig.put(2, "a", "1");
    rig.move_to(3, &[1, 2]);
    rig.until(|rig| (rig.regions_on(3) == [1, 2]).then_some(()));
    (1..=2).for_each(|id| rig.stop(id));
    rig.run(1_000);
    let (done, answer) = mpsc::channel();
    rig.handle(3).survey(RegionId(1), move |page| done.send(page).unwrap());
    let own = rig.until(|_| answer.try_recv().ok()).unwrap().remove(0);
    let shared = own.descriptor;
    let alone = RegionDescriptor::bootstrap(&[StoreId(3)].into(), &["m".into()]);
    let [_, left, right] = alone.try_into().unwrap();
    let named =
        |id, region: &RegionDescriptor| RegionDescriptor { id: RegionId(id), ..region.clone() };
    let base = EntryId { term: Term(99), index: Index(999) };
    let from = shared.epoch;
    let successor = ReplicaId::new(StoreId(3), 9);
    let mut take = |step| {
        let (done, answer) = mpsc::channel();
        let rows = |_: std::sync::Arc<dyn View>| Ok(Batch::new());
        rig.handle(3).recover(step, rows, move |it| done.send(it).unwrap());
        rig.until(|_| answer.try_recv().ok())
    };
    let refound = |base| Refound { from, region: left.clone(), base };
    for (flaw, step) in [
        ("another replica", ApplyLog(RegionId(2), successor)),
        (
            "another epoch",
            Refound { from: RegionEpoch { version: 9, ..from }, region: left.clone(), base },
        ),
        ("other voters", Refound { from, region: shared.clone(), base }),
        ("a used index", refound(EntryId { index: own.last.index, term: Term(200) })),
        ("a used term", refound(EntryId { term: own.term, ..base })),
        ("a served range", Create { region: named(9, &left), base }),
        ("a used id", Create { region: named(2, &right), base }),
        ("a removed replica", Create { region: right.clone(), base }),
        ("another source", Carve { from: left.clone(), parts: vec![named(9, &left)] }),
        ("a shared part", Carve { from: shared.clone(), parts: vec![named(9, &shared)] }),
    ] {
        assert!(matches!(take(step), Err(RegionError::Changing)), "{flaw}");
    }
    take(Create { region: named(9, &right), base }).unwrap();
    // This would fail if a refused step had raised the term.
    take(refound(base)).unwrap();
}

#[test]
fn survey_comes_in_pages() {
    let boundaries: Vec<_> = (1_000..2_028).map(|key| key.to_string()).collect();
    let mut rig = Rig::new(3, &boundaries);
    rig.start(1).unwrap();
    let pages = [0, 1_024, 1_030].map(|after| {
        let (done, answer) = mpsc::channel();
        rig.handle(1).survey(RegionId(after), move |page| done.send(page).unwrap());
        rig.until(|_| answer.try_recv().ok()).unwrap().len()
    });
    assert_eq!(pages, [1_024, 6, 0]);
}
