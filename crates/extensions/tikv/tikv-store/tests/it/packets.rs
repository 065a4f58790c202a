//! The packets between stores. Malformed ones are counted and change nothing.

use bytes::Bytes;
use quorate_random::SplitMix64;
use quorate_tikv_region::{RegionId, ReplicaId, StoreId, codec};
use quorate_tikv_store::{RegionOrder, describe_packet, is_packet};

use crate::rig::{Rig, STEP, put_command, route};

#[test]
fn malformed_packets_are_refused() {
    let mut rig = Rig::new(3, &[]).started(3);
    rig.put(2, "a", "1");
    // One message of variant 4, `Removed`, that would delete a replica.
    let removal =
        codec::encode(&[(4_u8, RegionId(2), ReplicaId::new(StoreId(1), 1), false)].as_slice());
    assert!(is_packet(&removal));
    let mut bad: Vec<_> = (0..removal.len()).map(|length| removal[..length].to_vec()).collect();
    bad.push([&removal[..], &[0]].concat());
    bad.push([&[2], &removal[1..]].concat());
    bad.push([&[1][..], &[0xff; 9], &[1]].concat());
    let mut rng = SplitMix64::mixed(1);
    bad.extend((0..200).map(|_| [[1, 1, 1].as_slice(), &rng.draw().to_le_bytes()[..3]].concat()));
    // Variant 5, `Damaged`, in the name of another store's replica.
    bad.push(codec::encode(&[(5_u8, RegionId(2), ReplicaId::new(StoreId(3), 1))].as_slice()));
    for packet in &bad {
        rig.handle(1).receive(StoreId(2), Bytes::copy_from_slice(packet));
    }
    rig.run(100);
    assert_eq!(rig.handle(1).stats().packets_refused, bad.len() as u64);
    assert_eq!(rig.regions_on(1), [1, 2]);
    rig.order(2, RegionOrder::TransferLeader(StoreId(1))).unwrap();
    rig.run(100);
    assert_eq!(rig.get(2, "a"), Some("1".into()));
}

/// The heartbeats in 60 intervals, with a write every `gap` steps, while one follower is silent or
/// none.
fn heartbeats_of_busy_region(waits_full_timeout: bool, gap: usize, has_silent: bool) -> usize {
    let mut rig = Rig::new(3, &[]);
    rig.config.election_timeout = 10 * rig.config.heartbeat_interval;
    rig.config.waits_full_timeout = waits_full_timeout;
    let mut rig = rig.started(3);
    rig.until(|rig| rig.is_quiet().then_some(()));
    let (handle, status) = rig.leader(2);
    let mut heartbeats = 0;
    rig.muted = has_silent.then_some(status.replica.store().0 % 3 + 1);
    for step in 0..480 {
        if step % gap == 0 {
            handle.write(route(&status), &put_command("a", "1"), |it| drop(it.unwrap()));
        }
        rig.step(STEP);
        let packets = rig.delivered.iter().map(|packet| describe_packet(packet));
        // Placement wakes too, if the silent store leads it.
        let counts = |it: &&str| it.starts_with("RegionId(2)") && it.contains("Heartbeat {");
        let count = |text: String| text.split("Raft { region: ").filter(counts).count();
        heartbeats += packets.map(count).sum::<usize>();
    }
    rig.muted = None;
    rig.until(|rig| rig.is_quiet().then_some(()));
    assert_eq!(rig.leader(2).1.term, status.term);
    heartbeats
}

#[test]
fn busy_region_sends_heartbeats_only_while_a_follower_may_hear_no_appends() {
    let all = heartbeats_of_busy_region(false, 2, false);
    let fewer = heartbeats_of_busy_region(true, 2, false);
    // Each report of a new size is followed by heartbeats.
    assert!(fewer * 8 < all, "{fewer} of {all}");
    // Only those for the other follower are counted.
    let with_silent = heartbeats_of_busy_region(true, 2, true);
    assert!((15..=25).contains(&with_silent), "{with_silent}");
    let with_rare_writes = heartbeats_of_busy_region(true, 28, false);
    assert!((10..=45).contains(&with_rare_writes), "{with_rare_writes}");
}
