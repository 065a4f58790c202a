//! Messages that arrive after their replica, merge or state has been succeeded by another.

use std::sync::mpsc;

use bytes::Bytes;
use quorate_engine::Table;
use quorate_raft::{EntryId, Index};
use quorate_tikv_region::{MergeAttempt, RegionId, StoreId, codec};
use quorate_tikv_store::{RegionError, RegionOrder, ReplicaSummary, describe_packet};

use crate::{
    crossings::led_by_store_1,
    damage::{damaged_at, unreadable},
    rig::{Rig, STEP, route},
};

/// A packet with one message: the number of its variant, then its fields.
fn packet(name: &str, message: impl serde::Serialize) -> Bytes {
    let packet: Bytes = codec::encode(&[message].as_slice()).into();
    assert!(describe_packet(&packet).contains(name));
    packet
}

fn replica(rig: &Rig, store: u32, region: u64) -> ReplicaSummary {
    rig.running[&store].store.replicas().find(|it| it.status.descriptor.id.0 == region).unwrap()
}

/// Delivers all recorded packets again, in their order. No store may gain or lose anything.
fn replay(rig: &mut Rig) {
    let state = |rig: &Rig| {
        [1, 2, 3].map(|id| {
            let store = &rig.running[&id].store;
            let stats = store.handle().stats();
            let replicas: Vec<_> = store
                .replicas()
                .map(|it| (it.status.replica, it.status.descriptor, it.is_frozen))
                .collect();
            let values = [b"a", b"x"].map(|key| store.view().get(Table("left"), key).unwrap());
            (replicas, values, stats.replicas_removed, stats.snapshots_installed)
        })
    };
    rig.run(1_000);
    let before = state(rig);
    let recorded = rig.recorded.take().unwrap();
    for (from, to, packet) in &recorded {
        rig.handle(*to).receive(StoreId(*from), packet.clone());
        // A chunk is taken only once the one before is written.
        if describe_packet(packet).contains("Snapshot") {
            rig.run(15);
        }
    }
    rig.run(1_000);
    assert_eq!(state(rig), before);
    rig.recorded = Some(recorded);
}

#[test]
fn repeated_history_neither_revives_nor_removes_a_replica() {
    let mut rig = led_by_store_1(Rig::new(2, &[]).started(3));
    rig.recorded = Some(Vec::new());
    rig.put(2, "x", "kept");
    for (stores, value) in [(&[1, 2, 3][..], "1"), (&[1, 2], "2"), (&[1, 2, 3], "3")] {
        rig.move_to(2, stores);
        rig.put(2, "a", value);
        replay(&mut rig);
    }
    rig.order(2, RegionOrder::Split(vec![("m".into(), RegionId(3))])).unwrap();
    replay(&mut rig);
    rig.order(3, RegionOrder::Absorb(RegionId(2))).unwrap();
    replay(&mut rig);
    rig.move_to(3, &[1, 2]);
    replay(&mut rig);
    assert_eq!([rig.get(3, "a").unwrap(), rig.get(3, "x").unwrap()], ["3", "kept"]);
}

#[test]
fn proof_of_an_earlier_removal_spares_the_next_replica() {
    let mut rig = led_by_store_1(Rig::new(3, &[]).started(3));
    let earlier = replica(&rig, 3, 2).status.replica;
    rig.move_to(2, &[1, 2]);
    let without = rig.leader(2).1.descriptor;
    rig.move_to(2, &[1, 2, 3]);
    rig.handle(3).receive(StoreId(1), packet("Removed", (4_u8, RegionId(2), earlier, false)));
    rig.handle(3).learn((*without).clone());
    rig.run(100);
    assert_eq!(rig.regions_on(3), [1, 2]);
}

#[test]
fn merge_does_not_count_the_confirmation_of_an_earlier_attempt() {
    let mut rig = led_by_store_1(Rig::new(3, &["m".into()]).started(3));
    rig.order(3, RegionOrder::TransferLeader(StoreId(1))).unwrap();
    rig.run(500);
    rig.muted = Some(3);
    let (handle, status) = rig.leader(2);
    let (done, answer) = mpsc::channel();
    handle.order(
        RegionId(2),
        status.descriptor.epoch,
        RegionOrder::Absorb(RegionId(3)),
        move |it| done.send(it).unwrap(),
    );
    rig.until(|rig| replica(rig, 2, 3).is_frozen.then_some(()));
    let earlier = MergeAttempt { target: RegionId(2), index: Index(1) };
    handle.receive(StoreId(3), packet("SourceFrozen", (7_u8, earlier)));
    assert_eq!(rig.until(|_| answer.try_recv().ok()), Err(RegionError::Changing));
}

#[test]
fn patch_counts_only_from_a_member_at_the_same_entry_and_within_the_damage() {
    let mut rig = damaged_at(&[5, 5, 5]);
    assert_eq!([1, 2, 3].map(|id| unreadable(&rig, id)), [[5]; 3]);
    rig.run(3_000);
    let applied = replica(&rig, 1, 2).applied;
    let at = |index| EntryId { index: Index(index), ..applied };
    let outside = b"\x03\0\0\0k09\x01\0\0\0v".as_slice();
    for (from, applied, end, pairs, patched) in [
        (2, at(applied.index.0 - 1), "k05\0", &[][..], 0),
        (2, at(applied.index.0 + 1), "k05\0", &[], 0),
        (4, applied, "k05\0", &[], 0),
        (2, applied, "k20", &[], 0),
        (2, applied, "k05\0", outside, 0),
        (2, applied, "k05\0", &[], 1),
    ] {
        let span = (RegionId(2), 0_usize, "k05", end);
        rig.handle(1).receive(StoreId(from), packet("Patch(", (17_u8, span, applied, pairs)));
        rig.step(STEP);
        assert_eq!(rig.handle(1).stats().ranges_patched, patched, "{from} {applied} {end:?}");
    }
}

#[test]
fn range_deletion_behind_an_inherited_split_is_refused() {
    let mut rig = Rig::new(2, &[]).started(2);
    rig.put(2, "x", "1");
    let (handle, status) = rig.leader(2);
    let split = RegionOrder::Split(vec![("m".into(), RegionId(3))]);
    // The split reaches the leader's log alone. After a restart no replica knows it to be pending.
    rig.muted = Some(2);
    handle.order(RegionId(2), status.descriptor.epoch, split, drop);
    rig.run(50);
    let id = status.replica.store().0;
    rig.stop(id);
    rig.muted = None;
    rig.start(id).unwrap();
    rig.until(|rig| replica(rig, id, 2).status.leads().then_some(()));
    let (done, answer) = mpsc::channel();
    rig.handle(id).clear(route(&status), &[Table("left")], "a".into(), Bytes::new(), move |it| {
        done.send(it).unwrap();
    });
    assert!(rig.until(|_| answer.try_recv().ok()).is_err());
    assert_eq!(rig.get(2, "x").unwrap(), "1");
}
