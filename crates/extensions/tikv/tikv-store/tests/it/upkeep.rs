//! Background work of stores: truncating logs, hibernating, and removing stale replicas.

use std::{ops::ControlFlow, time::Duration};

use quorate_engine::{ALL_KEYS, Direction, Table};
use quorate_tikv_region::{RegionId, StoreId};
use quorate_tikv_store::RegionOrder;

use crate::{crossings::led_by_store_1, rig::Rig};

#[test]
fn log_with_only_empty_entries_is_cut() {
    let mut rig = Rig::new(3, &[]).started(3);
    for store in [1, 2, 3] {
        rig.order(2, RegionOrder::TransferLeader(StoreId(store))).unwrap();
        rig.run(2_000);
        assert_eq!([1, 2, 3].map(|id| rig.handle(id).stats().log_bytes), [0; 3]);
    }
}

#[test]
fn replica_is_removed_when_no_member_that_it_knows_has_the_proof() {
    let mut rig = Rig::new(3, &["m".into()]).started(6);
    rig.put(2, "a", "1");
    rig.put(3, "x", "2");
    rig.stop(3);
    for stores in [[3, 4, 5], [4, 5, 6]] {
        rig.move_to(2, &stores);
        rig.move_to(3, &stores);
    }
    rig.order(3, RegionOrder::Absorb(RegionId(2))).unwrap();
    rig.start(3).unwrap();
    assert_eq!(rig.regions_on(3), [1, 2, 3]);
    rig.until(|rig| (rig.regions_on(3) == [1]).then_some(()));
    assert_eq!((rig.get(3, "a"), rig.get(3, "x")), (Some("1".into()), Some("2".into())));
}

#[test]
fn quiet_leader_finds_a_store_that_missed_its_split() {
    let mut rig = Rig::new(3, &[]);
    rig.config.log_bytes_max = 1;
    let mut rig = rig.started(3);
    rig.order(2, RegionOrder::TransferLeader(StoreId(1))).unwrap();
    rig.run(500);
    rig.muted = Some(3);
    rig.order(2, RegionOrder::Split(vec![("m".into(), RegionId(3))])).unwrap();
    rig.run(4_000);
    assert_eq!(rig.running[&1].store.awake_regions().count(), 0);
    rig.muted = None;
    rig.until(|rig| (rig.regions_on(3) == [1, 2, 3]).then_some(()));
    assert_eq!(rig.handle(3).stats().splits, 0, "the region came by a snapshot");
}

#[test]
fn damaged_block_that_spans_a_gap_between_replicas_is_cleared() {
    let mut rig = Rig::new(3, &["g".into(), "p".into()]).started(4);
    rig.move_to(3, &[1, 2, 4]);
    rig.put(2, "a", "needle");
    rig.put(4, "z", "2");
    rig.run(1_000);
    rig.stop(3);
    let disk = &rig.disks[&3];
    for (path, _) in disk.files().iter().filter(|(path, _)| path.starts_with("/s/engine")) {
        if let Some(at) = disk.content(path).unwrap().windows(6).position(|it| it == b"needle") {
            disk.flip(path, at as u64, 1);
        }
    }
    rig.start(3).unwrap();
    let count = |rig: &Rig| {
        let mut pairs = 0;
        let mut visit = |_: &[u8], _: &[u8]| {
            pairs += 1;
            ControlFlow::Continue(())
        };
        let view = rig.running[&3].store.view();
        view.scan(Table("left"), ALL_KEYS, Direction::Forward, &mut visit).ok().map(|()| pairs)
    };
    assert_eq!(count(&rig), None);
    rig.until(|rig| count(rig).filter(|pairs| *pairs == 2));
    assert_eq!(rig.handle(3).stats().replicas_removed, 2);
}

#[test]
fn overloaded_stores_keep_their_leaders_and_fall_quiet() {
    let mut rig = Rig::new(3, &[]).started(3);
    rig.put(2, "a", "1");
    let before = rig.leader(2).1;
    assert!(!rig.is_quiet());
    // Each round takes ten election timeouts.
    (0..30).for_each(|_| rig.step(Duration::from_secs(2)));
    assert!(rig.is_quiet());
    let after = rig.leader(2).1;
    assert_eq!((after.leader, after.term), (before.leader, before.term));
}

#[test]
fn leader_that_keeps_its_quorum_stays_quiet_when_a_store_dies() {
    let mut rig = Rig::new(3, &[]).started(3);
    for region in [1, 2] {
        rig.order(region, RegionOrder::TransferLeader(StoreId(1))).unwrap();
    }
    rig.run(2_000);
    rig.stop(3);
    for _ in 0..100 {
        rig.run(10);
        assert!(rig.is_quiet());
    }
    assert_eq!(rig.get(2, "a"), None);
    assert_eq!(rig.handle(1).stats().log_bytes, 0, "a read writes nothing");
}

#[test]
fn region_with_a_request_elects_before_idle_ones() {
    let boundaries: Vec<_> = (10..50).map(|key| key.to_string()).collect();
    let mut rig = Rig::new(3, &boundaries);
    rig.config.wakes_per_heartbeat = 1;
    (1..=3).for_each(|id| rig.start(id).unwrap());
    rig.handle(1).hurry(RegionId(42));
    rig.put(42, "z", "1");
    let replicas = rig.running[&1].store.replicas();
    assert!(replicas.filter(|it| it.status.leader.is_some()).count() < 10);
}

#[test]
fn idle_log_that_was_held_for_a_snapshots_receiver_is_cut_once_that_catches_up() {
    let mut rig = led_by_store_1(Rig::new(3, &[]).started(3));
    rig.muted = Some(3);
    rig.put(2, "a", "1");
    rig.run(4_000);
    rig.muted = None;
    rig.until(|rig| (rig.handle(1).stats().snapshots_sent > 0).then_some(()));
    rig.muted = Some(3);
    rig.put(2, "a", "2");
    rig.run(4_000);
    assert_eq!([1, 2].map(|id| rig.handle(id).stats().log_bytes > 0), [true, false]);
    rig.muted = None;
    rig.until(|rig| (rig.handle(1).stats().log_bytes == 0).then_some(()));
}

#[test]
fn region_is_split_behind_a_first_key_whose_versions_fill_it() {
    let mut rig = Rig::new(1, &["hot".into()]);
    rig.config.split_bytes = 8 << 10;
    let mut rig = rig.started(1);
    let value = "v".repeat(1 << 10);
    for version in 0..40 {
        rig.put(3, &format!("hot@{version:02}"), &value);
    }
    rig.run(2_000);
    assert_eq!(rig.leader(3).1.split_key, None);
    for item in 0..10 {
        rig.put(3, &format!("item{item}"), &value);
    }
    rig.run(2_000);
    assert_eq!(rig.leader(3).1.split_key, Some("item0".into()));
}

#[test]
fn store_whose_log_hangs_hands_over_its_idle_regions() {
    let mut rig = Rig::new(3, &["m".to_owned()]).started(3);
    let ill = rig.leader(2).1.replica.store();
    let other = StoreId(ill.0 % 3 + 1);
    rig.order(3, RegionOrder::TransferLeader(other)).unwrap();
    rig.run(2_000);
    rig.running[&ill.0].ports.holds_log.store(true, std::sync::atomic::Ordering::Relaxed);
    rig.run(1_000);
    assert_eq!(rig.leader(2).1.replica.store(), ill, "an idle log is not a hung one");
    rig.put(3, "x", "1");
    rig.run(1_000);
    assert_ne!(rig.leader(2).1.replica.store(), ill);
}
