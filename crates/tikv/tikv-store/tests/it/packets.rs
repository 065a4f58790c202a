//! Malformed packets are counted and change nothing.

use bytes::Bytes;
use quorate_random::SplitMix64;
use quorate_tikv_region::{RegionId, ReplicaId, StoreId, codec};
use quorate_tikv_store::{RegionOrder, is_packet};

use crate::rig::Rig;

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
