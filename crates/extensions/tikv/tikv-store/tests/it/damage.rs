//! Flipped bits in several replicas: the last intact copy is kept, and the replicas repair each
//! other.

use std::sync::{atomic::Ordering::Relaxed, mpsc};

use quorate_engine::Table;
use quorate_tikv_region::StoreId;
use quorate_tikv_store::RegionOrder;

use crate::rig::{Rig, place, put_command, route};

const KEYS: usize = 30;

fn key(number: usize) -> String {
    format!("k{number:02}")
}

fn value(number: usize) -> String {
    let word = |nth| format!("{:x}", quorate_random::mix(number as u64 * 100 + nth));
    (0..40).map(word).collect::<Vec<_>>().concat()
}

/// Three stores with one region. Store 1 has a flipped bit in the first of `keys`, and so on. No
/// store has detected its damage yet.
pub(crate) fn damaged_at(keys: &[usize]) -> Rig {
    let mut rig = Rig::new(3, &[]);
    rig.config.engine.block_bytes = 256;
    let mut rig = rig.started(3);
    (0..KEYS).for_each(|number| rig.put(2, &key(number), &value(number)));
    rig.run(3_000);
    (1..=3).for_each(|id| rig.stop(id));
    for (id, number) in (1..).zip(keys) {
        let disk = &rig.disks[&id];
        let needle = value(*number);
        let mut flips = 0;
        for (path, _) in disk.files().iter().filter(|(path, _)| path.starts_with("/s/engine")) {
            let content = disk.content(path).unwrap();
            if let Some(at) = content.windows(24).position(|it| it == &needle.as_bytes()[..24]) {
                disk.flip(path, at as u64, 1);
                flips += 1;
            }
        }
        assert!(flips > 0, "the value is in a table file");
    }
    rig.started(3)
}

/// The keys that a store cannot read correctly. The reads make the store detect its damage.
pub(crate) fn unreadable(rig: &Rig, store: u32) -> Vec<usize> {
    let view = rig.running[&store].store.view();
    let read = |number| view.get(Table("left"), key(number).as_bytes()).ok().flatten();
    (0..KEYS).filter(|it| read(*it).is_none_or(|found| found != value(*it))).collect()
}

fn removals(rig: &Rig) -> u64 {
    (1..=3).map(|id| rig.handle(id).stats().replicas_removed).sum()
}

fn is_whole(rig: &Rig) -> Option<()> {
    let is_sound = |id| rig.running[&id].store.replicas().all(|it| !it.is_damaged);
    (1..=3).all(|id| unreadable(rig, id).is_empty() && is_sound(id)).then_some(())
}

#[test]
fn replica_whose_damage_is_not_known_yet_is_no_reason_to_delete_others() {
    let mut rig = damaged_at(&[5, 15, 25]);
    // Without patches, as beside an earlier release.
    (1..=3).for_each(|id| rig.handle(id).set_feature_level(4));
    assert_eq!([unreadable(&rig, 1), unreadable(&rig, 2)], [[5], [15]]);
    rig.run(10_000);
    assert_eq!([1, 2, 3].map(|id| rig.handle(id).stats().damaged_replicas), [1; 3]);
    assert_eq!([1, 2, 3].map(|id| unreadable(&rig, id)), [[5], [15], [25]]);
    assert_eq!((removals(&rig), rig.get(2, &key(9))), (0, Some(value(9).into())));
    let term = rig.leader(2).1.term;
    rig.run(3_000);
    assert_eq!(rig.leader(2).1.term, term, "damaged leaders do not hand over in circles");

    (1..=3).for_each(|id| rig.handle(id).set_feature_level(5));
    rig.until(is_whole);
}

#[test]
fn replicas_repair_each_other_under_writes() {
    let mut rig = damaged_at(&[5, 15, 25]);
    let command = put_command("z", "1");
    rig.until(|rig| {
        for running in rig.running.values() {
            for replica in running.store.replicas().filter(|it| it.status.descriptor.has_range()) {
                running.store.handle().write(route(&replica.status), &command, drop);
            }
        }
        is_whole(rig)
    });
    assert!((1..=3).any(|id| rig.handle(id).stats().ranges_patched > 0));
}

#[test]
fn patches_wait_while_their_link_is_busy() {
    let mut rig = damaged_at(&[5, 15, 25]);
    rig.running.values().for_each(|it| it.ports.is_link_busy.store(true, Relaxed));
    assert_eq!([1, 2, 3].map(|id| unreadable(&rig, id)), [[5], [15], [25]]);
    rig.run(5_000);
    assert_eq!([1, 2, 3].map(|id| rig.handle(id).stats().ranges_patched), [0; 3]);
    rig.running.values().for_each(|it| it.ports.is_link_busy.store(false, Relaxed));
    rig.until(is_whole);
}

#[test]
fn two_damaged_replicas_are_replaced_from_the_third() {
    let mut rig = damaged_at(&[5, 5]);
    rig.until(is_whole);
    assert_eq!(removals(&rig), 2);
}

#[test]
fn order_does_not_leave_only_a_damaged_replica() {
    let mut rig = damaged_at(&[5]);
    rig.order(2, RegionOrder::TransferLeader(StoreId(2))).unwrap();
    rig.run(100);
    let (handle, status) = rig.leader(2);
    let (done, answer) = mpsc::channel();
    let region = &status.descriptor;
    handle.order(region.id, region.epoch, place(&[1]), move |it| _ = done.send(it));
    rig.until(|_| answer.try_recv().ok()).unwrap();
    assert_eq!(unreadable(&rig, 1), [0_usize; 0]);
}
