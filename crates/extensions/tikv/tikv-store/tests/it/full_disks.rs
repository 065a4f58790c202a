//! Regions with replicas on full disks.

use std::{
    collections::BTreeMap,
    sync::{Arc, mpsc},
};

use bytes::Bytes;
use quorate_duties::{DiskLevel, DiskRoom};
use quorate_engine::Table;
use quorate_tikv_region::{RegionId, StoreId};
use quorate_tikv_store::{RegionError, RegionOrder, describe_packet};

use crate::{
    damage::{damaged_at, unreadable},
    rig::{Rig, put_command, route},
};

const REGION: u64 = 2;
const RESERVE: u64 = 100;
const ROOMY: u64 = 1 << 40;

/// Stores, of which the first leads.
struct Disks {
    rig: Rig,
    rooms: BTreeMap<u32, Arc<DiskRoom>>,
}

impl Disks {
    fn new() -> Self {
        Self::of(3)
    }

    fn of(stores: u32) -> Self {
        Self::around(Rig::new(stores, &[]).started(stores))
    }

    fn around(mut rig: Rig) -> Self {
        rig.order(REGION, RegionOrder::TransferLeader(StoreId(1))).unwrap();
        rig.run(500);
        let rooms: BTreeMap<_, Arc<DiskRoom>> =
            rig.running.keys().map(|id| (*id, Arc::default())).collect();
        for (id, room) in &rooms {
            rig.handle(*id).follow_disk(Arc::clone(room));
        }
        Self { rig, rooms }
    }

    fn set_free(&mut self, store: u32, bytes: u64) {
        self.rooms[&store].observe(bytes, RESERVE);
        self.run(100);
    }

    /// Runs, and repeats the notices of the stores that are up.
    fn run(&mut self, millis: u128) {
        for _ in 0..millis / 100 {
            for from in self.rig.running.keys() {
                for to in self.rig.running.keys() {
                    self.rig.handle(*to).note_disk_level(StoreId(*from), self.rooms[from].level());
                }
            }
            self.rig.run(100);
        }
    }

    fn write(&mut self, key: &str, refused_from: Option<DiskLevel>) -> Result<(), RegionError> {
        let (handle, status) = self.rig.leader(REGION);
        let (done, answer) = mpsc::channel();
        let command = put_command(key, &"x".repeat(200));
        let done = move |result| done.send(result).unwrap();
        handle.write_if_room(route(&status), &command, refused_from, done);
        self.rig.until(|_| answer.try_recv().ok()).map(drop)
    }

    fn grow(&mut self, key: &str) -> Result<(), RegionError> {
        self.write(key, Some(DiskLevel::Full))
    }

    fn has(&self, store: u32, key: &str) -> bool {
        self.rig.running[&store].store.view().get(Table("left"), key.as_bytes()).unwrap().is_some()
    }

    fn leader(&mut self, region: u64) -> u32 {
        self.rig.leader(region).0.store().0
    }
}

fn full(stores: &[u32]) -> Result<(), RegionError> {
    Err(RegionError::DiskFull(stores.iter().copied().map(StoreId).collect()))
}

#[test]
fn full_follower_is_left_behind_lets_the_region_hibernate_and_catches_up() {
    let mut disks = Disks::new();
    disks.grow("before").unwrap();
    disks.run(500);
    disks.set_free(3, 90);
    disks.grow("a").unwrap();
    let refusal = disks.rig.order(REGION, RegionOrder::TransferLeader(StoreId(3)));
    assert_eq!(refusal, Err(RegionError::Invalid("the disk of that store is full")));
    disks.run(4_000);
    for _ in 0..10 {
        disks.run(100);
        assert!(disks.rig.running[&1].store.awake_regions().all(|it| it != RegionId(REGION)));
    }
    assert!(disks.has(2, "a") && !disks.has(3, "a"));
    disks.set_free(3, ROOMY);
    disks.run(1_000);
    assert!(disks.has(3, "a"));
}

#[test]
fn full_store_hands_over_every_region() {
    let mut disks = Disks::new();
    disks.rig.order(1, RegionOrder::TransferLeader(StoreId(1))).unwrap();
    disks.run(500);
    disks.set_free(1, 90);
    disks.run(500);
    assert!(disks.leader(1) != 1 && disks.leader(REGION) != 1);
    disks.grow("a").unwrap();
}

#[test]
fn full_leader_hands_over_to_no_other_full_store() {
    let mut disks = Disks::of(5);
    let before = disks.rig.leader(REGION).1.term;
    disks.set_free(5, 90);
    disks.set_free(1, 90);
    disks.run(1_000);
    assert_eq!(disks.rig.leader(REGION).1.term, before.next());
}

#[test]
fn full_follower_that_restarts_does_not_keep_the_region_awake() {
    let mut disks = Disks::new();
    disks.set_free(3, 90);
    disks.grow("a").unwrap();
    disks.rig.stop(3);
    disks.run(2_000);
    disks.rig.muted = Some(3);
    disks.rig.start(3).unwrap();
    disks.run(4_000);
    disks.rig.muted = None;
    disks.rig.recorded = Some(Vec::new());
    disks.run(2_000);
    let sent = |store: u32, kind: &str| {
        let packets = disks.rig.recorded.iter().flatten().filter(|it| it.0 == store);
        let texts: Vec<_> = packets.map(|it| describe_packet(&it.2)).collect();
        let mut messages = texts.iter().flat_map(|it| it.split("Raft { region: "));
        messages.any(|it| it.starts_with("RegionId(2)") && it.contains(kind))
    };
    assert!(sent(3, "RequestVote") && !sent(1, "Heartbeat"));
}

#[test]
fn two_full_replicas_refuse_growth_and_both_take_other_writes() {
    let mut disks = Disks::new();
    disks.set_free(3, 90);
    disks.grow("a").unwrap();
    disks.set_free(2, 90);
    assert_eq!(disks.grow("b"), full(&[2, 3]));
    disks.write("mark", Some(DiskLevel::Exhausted)).unwrap();
    disks.set_free(2, 40);
    assert_eq!(disks.write("mark", Some(DiskLevel::Exhausted)), full(&[2]));
    disks.write("release", None).unwrap();
    disks.run(500);
    assert!(disks.has(2, "release") && disks.has(3, "release"));
}

#[test]
fn full_replica_is_needed_while_another_is_down() {
    let mut disks = Disks::new();
    disks.set_free(3, 90);
    disks.rig.stop(2);
    assert_eq!(disks.grow("a"), full(&[3]));
    disks.write("release", None).unwrap();
}

#[test]
fn full_replica_is_needed_until_a_damaged_one_is_repaired() {
    let mut disks = Disks::around(damaged_at(&[5]));
    disks.rig.order(REGION, RegionOrder::TransferLeader(StoreId(2))).unwrap();
    disks.run(200);
    disks.set_free(3, 90);
    disks.grow("a").unwrap();
    assert!(!disks.has(3, "a"));
    assert_eq!(unreadable(&disks.rig, 1), [5]);
    disks.run(3_000);
    assert!(unreadable(&disks.rig, 1).is_empty() && disks.has(3, "a"));
    disks.grow("b").unwrap();
}

#[test]
fn full_replica_is_needed_while_another_is_silent() {
    let mut disks = Disks::new();
    disks.set_free(3, 90);
    disks.rig.muted = Some(2);
    disks.write("release", None).unwrap();
    disks.run(1_000);
    assert_eq!(disks.grow("a"), full(&[3]));
    disks.rig.muted = None;
    disks.run(1_000);
    disks.grow("a").unwrap();
}

#[test]
fn backlog_leaves_a_quarter_of_the_reserve() {
    let mut disks = Disks::new();
    disks.set_free(3, 24);
    disks.grow("a").unwrap();
    disks.set_free(2, 90);
    disks.write("release", None).unwrap();
    disks.run(200);
    assert!(!disks.has(3, "a"));
    disks.set_free(3, 90);
    disks.run(1_000);
    assert!(disks.has(3, "release"));
}

#[test]
fn replica_that_was_left_behind_gets_a_region_that_has_shrunk() {
    let mut disks = Disks::new();
    (0..20).for_each(|key| disks.grow(&format!("k{key}")).unwrap());
    disks.run(1_000);
    disks.set_free(3, 90);
    disks.grow("kept").unwrap();
    disks.run(2_000);
    assert!(disks.has(3, "k1") && !disks.has(3, "kept"));
    let (handle, status) = disks.rig.leader(REGION);
    handle.clear(route(&status), &[Table("left")], Bytes::from("k0"), Bytes::from("ka"), drop);
    disks.run(2_000);
    assert!(!disks.has(3, "k1") && disks.has(3, "kept"));
}

#[test]
fn without_notices_a_full_leader_refuses_growth() {
    let mut disks = Disks::new();
    disks.rig.handle(1).set_feature_level(4);
    disks.set_free(1, 90);
    disks.run(500);
    assert_eq!(disks.grow("a"), full(&[1]));
}

#[test]
fn notice_of_a_silent_store_expires() {
    let mut disks = Disks::new();
    disks.set_free(2, 90);
    disks.set_free(3, 90);
    assert_eq!(disks.grow("a"), full(&[2, 3]));
    disks.rig.run(2_500);
    disks.grow("a").unwrap();
}
