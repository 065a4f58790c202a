//! Stores whose flushes do not end, and the bounds of applying.

use std::sync::{Arc, atomic::Ordering::Relaxed, mpsc};

use bytes::Bytes;
use quorate_engine::Table;
use quorate_store_sim::{PairCommand, PairMachine};
use quorate_tikv_region::{RegionId, StoreId};
use quorate_tikv_store::{RegionError, RegionOrder, StoppedStore};

use crate::rig::{Rig, STEP, place, put_command, route};

fn hold_flushes(rig: &Rig, store: u32, holds: bool) {
    rig.running[&store].ports.holds_flushes.store(holds, Relaxed);
}

fn table_files(rig: &Rig, store: u32) -> usize {
    let files = rig.disks[&store].files().into_iter();
    files.filter(|(path, _)| path.extension().is_some_and(|it| it == "table")).count()
}

fn stored(rig: &Rig, store: u32, key: &str) -> Option<Bytes> {
    rig.running[&store].store.view().get(Table("left"), key.as_bytes()).unwrap()
}

/// Proposes commands in region 2, all in one round.
fn propose(rig: &mut Rig, commands: &[Vec<u8>]) -> mpsc::Receiver<bool> {
    let (handle, status) = rig.leader(2);
    let (done, answers) = mpsc::channel();
    for command in commands {
        let done = done.clone();
        handle.write(route(&status), command, move |it| _ = done.send(it.is_ok()));
    }
    answers
}

fn led_by_first(mut rig: Rig) -> Rig {
    rig.order(2, RegionOrder::TransferLeader(StoreId(1))).unwrap();
    rig.run(1_000);
    rig
}

#[test]
fn full_engine_holds_back_writes_and_nothing_else() {
    let mut rig = Rig::new(1, &["m".into()]).started(1);
    hold_flushes(&rig, 1, true);
    let files = table_files(&rig, 1);
    let value = "v".repeat(5_000);
    rig.put(2, "a", &value);
    rig.put(2, "b", &value);
    let held = propose(&mut rig, &[put_command("c", "1")]);
    rig.run(2_000);
    assert_eq!((rig.get(2, "b").unwrap(), rig.get(3, "x")), (value.into(), None));
    rig.put(1, "placement", "goes on");
    assert!(held.try_recv().is_err());
    assert_eq!(table_files(&rig, 1), files, "no round has flushed");
    hold_flushes(&rig, 1, false);
    assert!(rig.until(|_| held.try_recv().ok()));
}

#[test]
fn full_follower_slows_its_leader_and_bounds_its_log() {
    let mut rig = Rig::new(3, &[]);
    (rig.config.log_bytes_max, rig.config.engine) = (1 << 20, quorate_lsm::LsmConfig::default());
    rig.start(1).unwrap();
    rig.start(2).unwrap();
    rig.config.engine.memtable_bytes = 64 << 10;
    rig.start(3).unwrap();
    let mut rig = led_by_first(rig.started(0));
    hold_flushes(&rig, 3, true);
    let value = "v".repeat(100_000);
    (0..5).for_each(|nth| rig.put(2, &nth.to_string(), &value));
    let answers = propose(&mut rig, &vec![put_command("a", &value); 30]);
    rig.run(150);
    let early = answers.try_iter().count();
    assert!((5..20).contains(&early), "{early} writes of 0.1 MB at 10 MB/s");
    rig.put(2, "last", "1");
    rig.run(500);
    assert!(rig.handle(3).stats().log_bytes < 3 << 19 && stored(&rig, 3, "a").is_none());
    hold_flushes(&rig, 3, false);
    rig.until(|rig| stored(rig, 3, "last"));
}

#[test]
fn leader_that_stays_full_hands_its_region_over() {
    let mut rig = led_by_first(Rig::new(3, &[]).started(3));
    hold_flushes(&rig, 1, true);
    for key in ["a", "b"] {
        rig.put(2, key, &"v".repeat(5_000));
    }
    let held = propose(&mut rig, &[put_command("c", "1")]);
    assert!(!rig.until(|_| held.try_recv().ok()));
    assert_ne!(rig.leader(2).0.store(), StoreId(1));
    rig.put(2, "c", "2");
}

#[test]
fn snapshot_counts_only_once_it_is_flushed() {
    let mut rig = Rig::new(1, &[]).started(2);
    rig.put(2, "a", "1");
    hold_flushes(&rig, 2, true);
    let (handle, status) = rig.leader(2);
    let (done, moved) = mpsc::channel();
    handle.order(RegionId(2), status.descriptor.epoch, place(&[2]), move |it| drop(done.send(it)));
    rig.until(|rig| stored(rig, 2, "a"));
    rig.run(2_000);
    assert!(moved.try_recv().is_err() && rig.handle(1).stats().snapshots_sent == 0);
    rig.stop(2);
    rig.start(2).unwrap();
    assert_eq!(stored(&rig, 2, "a"), None);
    rig.until(|_| moved.try_recv().ok()).unwrap();
    assert_eq!(rig.get(2, "a").unwrap(), "1");
}

#[test]
fn removal_that_was_not_flushed_is_repeated() {
    let mut rig = led_by_first(Rig::new(3, &[]).started(3));
    rig.put(2, "a", "1");
    rig.run(1_000);
    hold_flushes(&rig, 3, true);
    rig.move_to(2, &[1, 2]);
    assert_eq!((rig.regions_on(3), stored(&rig, 3, "a")), (vec![1], None));
    rig.stop(3);
    rig.start(3).unwrap();
    assert_eq!(rig.regions_on(3), [1, 2]);
    rig.until(|rig| (rig.regions_on(3) == [1]).then_some(()));
}

#[test]
fn step_of_applying_is_bounded_by_the_bytes_that_it_reads() {
    let mut rig = Rig::new(1, &["m".into()]);
    rig.config.apply_step_bytes = 1_500;
    let mut rig = rig.started(1);
    rig.put(2, "a", &"v".repeat(1_000));
    let swap =
        PairCommand { id: 0, table: 0, key: b"a", value: None, compares: true, expected: None };
    let answers = propose(&mut rig, &vec![swap.encode(); 40]);
    rig.put(3, "x", "another region gets its turn");
    assert!(answers.try_iter().count() < 20);
    rig.step(STEP);
    assert_eq!(answers.try_iter().count(), 2);
}

#[test]
fn cleared_range_ends_with_its_region_and_is_replayed() {
    let mut rig = Rig::new(1, &["m".into()]).started(1);
    for (region, key) in [(2, "a"), (2, "c"), (2, "d"), (3, "x")] {
        rig.put(region, key, "1");
    }
    rig.run(1_000);
    hold_flushes(&rig, 1, true);
    let (handle, status) = rig.leader(2);
    let (done, cleared) = mpsc::channel();
    for level in [4, 5] {
        let done = done.clone();
        handle.set_feature_level(level);
        handle.clear(route(&status), &[Table("left")], "b".into(), Bytes::new(), move |it| {
            drop(done.send(it));
        });
    }
    assert!(matches!(cleared.try_recv(), Ok(Err(RegionError::Invalid(_)))));
    rig.until(|_| cleared.try_recv().ok()).unwrap();
    rig.put(2, "d", "2");
    for _ in 0..2 {
        let values = [rig.get(2, "a"), rig.get(2, "c"), rig.get(2, "d"), rig.get(3, "x")];
        assert_eq!(values.map(Option::unwrap_or_default), ["1", "", "2", "1"]);
        rig.stop(1);
        let disk = Arc::new(rig.disks[&1].clone()) as _;
        let stopped = vec![StoppedStore::open(&disk, "/s".as_ref()).unwrap()];
        let replayed =
            StoppedStore::replay_all(stopped, &PairMachine::default()).unwrap().remove(0);
        let is_stored = |key: &[u8; 1]| replayed.view.get(Table("left"), key).unwrap().is_some();
        assert_eq!([b"a", b"c", b"d", b"x"].map(is_stored), [true, false, true, true]);
        drop(replayed);
        rig.start(1).unwrap();
    }
}
