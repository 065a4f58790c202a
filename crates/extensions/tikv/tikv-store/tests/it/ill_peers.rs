//! An ill store stops no region and no transfer of the others.

use std::sync::atomic::Ordering::Relaxed;

use quorate_tikv_region::{RegionId, StoreId};
use quorate_tikv_store::{RegionError, RegionOrder, describe_packet};

use crate::{
    damage::{damaged_at, unreadable},
    rig::{Rig, place, put_command, route},
};

fn led_by_store_1(boundaries: &[String]) -> Rig {
    let mut rig = Rig::new(3, boundaries).started(3);
    (1..=3).for_each(|store| rig.handle(store).set_feature_level(8));
    for region in (2..).take(boundaries.len() + 1) {
        rig.order(region, RegionOrder::TransferLeader(StoreId(1))).unwrap();
    }
    rig.run(200);
    rig
}

/// The leader's store and its further terms, after a write of `bytes` whose appends have not
/// arrived for `millis`.
fn after_late_append(voters: &[u32], bytes: usize, millis: u128) -> (u32, u64) {
    let mut rig = led_by_store_1(&[]);
    rig.move_to(2, voters);
    let (handle, status) = rig.leader(2);
    rig.withholds = Some(|from, _, text| from == 1 && text.contains("AppendEntries {"));
    handle.write(route(&status), &put_command("a", &"x".repeat(bytes)), drop);
    rig.run(millis);
    let leader = rig.leader(2).1;
    (leader.replica.store().0, leader.term.0 - status.term.0)
}

#[test]
fn leader_whose_appends_queue_hands_over() {
    assert_eq!(after_late_append(&[1, 2, 3], 1, 550), (1, 0));
    assert_eq!(after_late_append(&[1, 2, 3], 1, 900), (3, 1));
}

#[test]
fn leader_waits_for_a_large_entry_and_for_a_voter_that_needs_its_vote() {
    assert_eq!(after_late_append(&[1, 2, 3], 100 << 10, 3_000), (1, 0));
    assert_eq!(after_late_append(&[1, 2], 1, 3_000), (1, 0));
}

#[test]
fn leader_stays_if_its_heir_would_need_a_store_that_is_down() {
    let mut rig = led_by_store_1(&[]);
    let (handle, status) = rig.leader(2);
    rig.stop(3);
    rig.withholds = Some(|from, _, text| from == 1 && text.contains("AppendEntries {"));
    handle.write(route(&status), &put_command("a", "1"), drop);
    rig.run(3_000);
    assert_eq!(rig.leader(2).1.term, status.term);
}

#[test]
fn leader_that_has_resigned_stands_again_only_if_no_other_wins() {
    let mut rig = led_by_store_1(&[]);
    let (handle, status) = rig.leader(2);
    rig.withholds = Some(|from, to, text| {
        (from == 1 && text.contains("AppendEntries {"))
            || (from != 1 && to != 1 && text.contains("Vote"))
    });
    handle.write(route(&status), &put_command("a", "1"), drop);
    let leads = |rig: &Rig| {
        let mut own = rig.running[&1].store.replicas().map(|it| it.status);
        own.any(|it| it.descriptor.id == RegionId(2) && it.leads())
    };
    rig.until(|rig| (!leads(rig)).then_some(()));
    rig.run(550);
    assert!(!leads(&rig));
    rig.until(|rig| leads(rig).then_some(()));
}

#[test]
fn leader_hands_over_if_it_cannot_reach_the_voter_that_a_move_needs() {
    let mut rig = led_by_store_1(&[]);
    rig.start(4).unwrap();
    rig.handle(4).set_feature_level(8);
    rig.move_to(2, &[1, 2, 3, 4]);
    rig.withholds =
        Some(|from, to, text| (from, to) == (1, 4) && text.contains("kind: Membership"));
    let (handle, status) = rig.leader(2);
    handle.order(RegionId(2), status.descriptor.epoch, place(&[2, 4]), drop);
    rig.run(500);
    assert_eq!(rig.leader(2).1.term, status.term);
    rig.run(1_500);
    assert_eq!(RegionOrder::Place(rig.leader(2).1.descriptor.voter_stores()), place(&[2, 4]));
    rig.put(2, "a", "1");
}

#[test]
fn region_gives_up_no_voter_while_the_rest_would_need_a_hung_disk() {
    let mut rig = led_by_store_1(&[]);
    rig.running[&2].ports.holds_log.store(true, Relaxed);
    let (handle, status) = rig.leader(2);
    handle.order(RegionId(2), status.descriptor.epoch, place(&[1, 2]), drop);
    rig.run(1_500);
    rig.put(2, "a", "1");
    rig.running[&2].ports.holds_log.store(false, Relaxed);
    rig.move_to(2, &[1, 2]);
}

fn is_merging(rig: &Rig) -> bool {
    rig.running[&1].store.replicas().any(|it| it.status.is_merging)
}

#[test]
fn store_that_confirms_no_merge_freezes_a_region_once() {
    let mut rig = led_by_store_1(&["m".to_owned()]);
    rig.running[&3].ports.holds_flushes.store(true, Relaxed);
    let absorb = || RegionOrder::Absorb(RegionId(2));
    let (handle, status) = rig.leader(3);
    handle.order(RegionId(3), status.descriptor.epoch, absorb(), drop);
    // No leader lasts for a merge timeout.
    for store in [2, 1, 2, 1] {
        rig.run(450);
        assert!(is_merging(&rig));
        rig.order(3, RegionOrder::TransferLeader(StoreId(store))).unwrap();
    }
    rig.run(450);
    assert!(!is_merging(&rig));
    rig.running[&3].ports.holds_flushes.store(false, Relaxed);
    assert_eq!(rig.order(3, absorb()), Err(RegionError::Changing));
    rig.run(10 * rig.config.merge_timeout.as_millis());
    rig.order(3, absorb()).unwrap();
}

#[test]
fn source_thaws_although_the_leader_of_the_target_cannot_reach_its_leader() {
    let mut rig = led_by_store_1(&["m".to_owned()]);
    rig.order(2, RegionOrder::TransferLeader(StoreId(2))).unwrap();
    rig.run(200);
    rig.running[&3].ports.holds_flushes.store(true, Relaxed);
    let (handle, status) = rig.leader(3);
    handle.order(RegionId(3), status.descriptor.epoch, RegionOrder::Absorb(RegionId(2)), drop);
    rig.until(|rig| rig.running[&3].store.replicas().any(|it| it.is_frozen).then_some(()));
    rig.withholds = Some(|from, to, _| (from, to) == (1, 2));
    rig.run(rig.config.merge_timeout.as_millis() + 200);
    assert!(rig.running[&2].store.replicas().all(|it| !it.is_frozen));
}

/// A rig in which store 1 has found damage in region 9, which no change of members can repair.
fn with_lasting_damage(before: impl Fn(&mut Rig)) -> Rig {
    let mut rig = damaged_at(&[5]);
    (1..=3).for_each(|id| rig.handle(id).set_feature_level(4));
    rig.order(2, RegionOrder::TransferLeader(StoreId(2))).unwrap();
    rig.order(2, RegionOrder::Split(vec![("k20".into(), RegionId(9))])).unwrap();
    rig.run(500);
    rig.withholds = Some(|_, _, text| text.contains("kind: Membership"));
    before(&mut rig);
    assert_eq!(unreadable(&rig, 1), [5]);
    rig.run(500);
    rig
}

#[test]
fn region_with_a_damaged_replica_begins_no_merge() {
    let mut rig = with_lasting_damage(|_| {});
    assert_eq!(rig.order(2, RegionOrder::Absorb(RegionId(9))), Err(RegionError::Changing));
    assert!((1..=3).all(|id| rig.handle(id).stats().merges_aborted == 0));
}

#[test]
fn damage_aborts_a_merge_at_once() {
    let rig = with_lasting_damage(|rig| {
        rig.running[&3].ports.holds_flushes.store(true, Relaxed);
        let (handle, status) = rig.leader(2);
        handle.order(RegionId(2), status.descriptor.epoch, RegionOrder::Absorb(RegionId(9)), drop);
        rig.until(|rig| is_merging(rig).then_some(()));
    });
    assert!(!is_merging(&rig));
}

#[test]
fn repair_promotes_no_learner_of_an_abandoned_move() {
    let mut rig = damaged_at(&[5]);
    (1..=3).for_each(|id| rig.handle(id).set_feature_level(4));
    rig.order(2, RegionOrder::TransferLeader(StoreId(2))).unwrap();
    rig.run(200);
    let (handle, status) = rig.leader(2);
    handle.order(RegionId(2), status.descriptor.epoch, place(&[1, 2, 3, 4]), drop);
    rig.run(200);
    rig.order(2, RegionOrder::TransferLeader(StoreId(3))).unwrap();
    rig.start(4).unwrap();
    rig.run(1_000);
    assert!(rig.regions_on(4).contains(&2));
    assert_eq!(unreadable(&rig, 1), [5]);
    rig.run(3_000);
    assert!(unreadable(&rig, 1).is_empty());
    assert_eq!(RegionOrder::Place(rig.leader(2).1.descriptor.voter_stores()), place(&[1, 2, 3]));
}

/// Moves region 2 from store 1 to store 3, where its chunks never arrive, and then region 3 from
/// store `from` to store `to`. Returns whether the second snapshot is offered, and installed.
fn moves_beside_a_slow_transfer(from: u32, to: u32) -> (bool, bool) {
    let mut rig = Rig::new(1, &["m".to_owned()]);
    rig.config.transfers_max = 1;
    let mut rig = rig.started(3);
    rig.move_to(3, &[from]);
    rig.withholds = Some(|from, to, text| (from, to) == (1, 3) && text.contains("SnapshotChunk"));
    rig.recorded = Some(Vec::new());
    for (region, stores) in [(2, [1, 3]), (3, [from, to])] {
        let (handle, status) = rig.leader(region);
        handle.order(RegionId(region), status.descriptor.epoch, place(&stores), drop);
        rig.run(100);
    }
    assert!(!rig.regions_on(to).contains(&3), "a transfer counts until it is slow");
    rig.run(3_000);
    let mut sent = rig.recorded.iter().flatten().map(|(_, _, packet)| describe_packet(packet));
    let is_offered = sent.any(|it| it.contains("SnapshotOffer") && it.contains("RegionId(3)"));
    (is_offered, rig.regions_on(to).contains(&3))
}

#[test]
fn slow_transfer_holds_a_slot_only_against_its_own_store() {
    assert_eq!(moves_beside_a_slow_transfer(1, 2), (true, true), "the sender's slot");
    assert_eq!(moves_beside_a_slow_transfer(2, 3), (true, true), "the receiver's slot");
    assert_eq!(moves_beside_a_slow_transfer(1, 3), (false, false));
}
