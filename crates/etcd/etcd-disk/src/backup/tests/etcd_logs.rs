//! Entries of etcd's log beyond its database are applied or refused. Logs of a real etcd are read
//! in `interop/moving.py`.

use prost::Message;

use super::*;
use crate::backup::{
    EtcdMember,
    etcd_log::{ENTRY, EtcdEntry, METADATA, Metadata, Record, SNAPSHOT},
};

/// The first entry that the sample lacks.
const NEXT: u64 = 12;

fn entry(term: u64, index: u64, key: &str) -> (i64, Vec<u8>) {
    let data = put(key, 1500, 0).encode()[1..].to_vec();
    (ENTRY, EtcdEntry { kind: 0, term, index, data }.encode_to_vec())
}

pub(super) fn segment(records: &[(i64, Vec<u8>)]) -> Vec<u8> {
    let owner = (METADATA, Metadata { member: 1, cluster: 9 }.encode_to_vec());
    let mut bytes = Vec::new();
    let mut crc = 0;
    for (kind, data) in [&owner].into_iter().chain(records).cloned() {
        crc = crc32c::crc32c_append(crc, &data);
        let record = Record { kind, crc, data }.encode_to_vec();
        bytes.extend((record.len() as u64).to_le_bytes());
        bytes.extend(record);
    }
    bytes
}

fn member(segment: &[u8], members: u64) -> Result<EtcdMember, crate::backup::Error> {
    let vfs = saved(sample().reader(), members);
    vfs.put(Path::new("wal/0-0.wal"), segment);
    EtcdMember::open(&vfs, Path::new(FILE), Path::new("wal"))
}

/// The keys that were put after the sample.
fn gained(segment: &[u8]) -> Vec<bytes::Bytes> {
    let store = member(segment, 1).unwrap().load(Box::new(MemoryEngine::new())).unwrap();
    let revisions = store.reader().events(10, 9, usize::MAX).unwrap();
    revisions.iter().map(|it| it.events[0].kv.clone().unwrap().key).collect()
}

#[test]
fn entries_are_applied_once_and_not_if_a_leader_replaced_them() {
    let first = [entry(2, NEXT - 1, "applied"), entry(2, NEXT, "x"), entry(2, NEXT + 1, "lost")];
    let then = [entry(2, NEXT + 2, "lost"), entry(3, NEXT + 1, "y")];
    assert_eq!(gained(&segment(&[&first[..], &then].concat())), ["x", "y"]);
    assert_eq!(gained(&segment(&[entry(1, NEXT, "before a snapshot")])).len(), 0);
}

#[test]
fn a_torn_write_is_the_end_and_damage_is_refused() {
    let mut bytes = segment(&[entry(2, NEXT, "x"), entry(2, NEXT + 1, "torn")]);
    assert_eq!(gained(&bytes[..2500]), ["x"]);
    bytes[2048..2560].fill(0);
    assert_eq!(gained(&bytes), ["x"]);
    bytes[900] ^= 1;
    assert_refused(member(&bytes, 1), "fails its checksum");
}

#[test]
fn what_can_not_be_applied_is_refused() {
    let raw = |kind, data| (ENTRY, EtcdEntry { kind, term: 2, index: NEXT, data }.encode_to_vec());
    for (record, words) in [
        (entry(2, NEXT + 1, "x"), "those between are lost"),
        ((SNAPSHOT, vec![8, 99]), "does not lead from there to 99"),
        (entry(2, NEXT - 2, "x"), "ends at entry 10"),
        (raw(1, vec![]), "changes the members"),
        // Field 1100, empty: a user is added.
        (raw(0, vec![0xe2, 0x44, 0]), "changes users"),
    ] {
        assert_refused(member(&segment(&[record]), 1).and_then(|it| it.check_log()), words);
    }
    assert_refused(member(&[], 1), "holds no log");
}

#[test]
fn one_of_several_may_lack_writes() {
    let is_complete =
        |members| member(&segment(&[entry(2, NEXT - 1, "x")]), members).unwrap().is_complete();
    assert_eq!([1, 3].map(is_complete), [true, false]);
}

/// Otherwise a stale member with one unapplied entry would look like the newest of its cluster.
#[test]
fn a_database_without_a_term_has_that_of_its_log() {
    let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
    store
        .apply(
            &[Committed { index: 1, term: 0, command: None, reply_bytes_max: 0 }],
            Durability::Relaxed,
        )
        .unwrap();
    let vfs = saved(store.reader(), 3);
    vfs.put(Path::new("wal/0-0.wal"), &segment(&[entry(2, 1, "replaced"), entry(3, 1, "x")]));
    let member = EtcdMember::open(&vfs, Path::new(FILE), Path::new("wal")).unwrap();
    let loaded = member.load(Box::new(MemoryEngine::new())).unwrap();
    assert_eq!((member.last().term, loaded.applied().term), (3, 3));
}
