//! The members of an imported etcd are those that etcd would start with. The sample's database is
//! at term 2, entry 11.

use prost::Message;
use serde_json::json;

use super::{etcd_logs::segment, *};
use crate::backup::{
    EtcdMember,
    etcd_log::{ConfState, ENTRY, EtcdEntry, SNAPSHOT, Snapshot},
    etcd_membership::{ADD, ADD_LEARNER, ConfChange, REMOVE, RaftSnapshot, SnapshotFile, UPDATE},
};

type Record = (i64, Vec<u8>);

const SNAPSHOT_FILE: &str = "snap/0000000000000002-0000000000000004.snap";

fn change(index: u64, kind: i32, member: u64, url: &str) -> Record {
    let context = json!({
        "id": member, "peerURLs": (!url.is_empty()).then_some([url]), "clientURLs": null,
        "isLearner": kind == ADD_LEARNER, "isPromote": url.is_empty()
    });
    let data = ConfChange { kind, member, context: context.to_string().into() }.encode_to_vec();
    (ENTRY, EtcdEntry { kind: 1, term: 2, index, data }.encode_to_vec())
}

fn empty_from(first: u64) -> Vec<Record> {
    let entry = |index| EtcdEntry { kind: 0, term: 2, index, data: Vec::new() }.encode_to_vec();
    (first..=11).map(|index| (ENTRY, entry(index))).collect()
}

/// The record of a snapshot at entry 4.
fn snapshot(voters: &[u64]) -> Record {
    let conf_state = Some(ConfState { voters: voters.to_vec(), learners: Vec::new() });
    (SNAPSHOT, Snapshot { index: 4, term: 2, conf_state }.encode_to_vec())
}

/// Its file, with the members 1 and 2, and 9 as removed.
fn snapshot_file() -> Vec<u8> {
    let member = |url| {
        let raft = json!({ "Value": json!({ "peerURLs": [url] }).to_string(), "Children": null });
        json!({ "Value": "", "Children": { "raftAttributes": raft } })
    };
    let cluster = json!({ "Children": {
        "members": { "Children": { "1": member("a"), "2": member("b") } },
        "removed_members": { "Children": { "9": { "Value": "" } } },
    }});
    let store = json!({ "Root": { "Children": { "0": cluster, "1": {} } } }).to_string().into();
    let data = RaftSnapshot { store }.encode_to_vec();
    SnapshotFile { crc: crc32c::crc32c(&data), data }.encode_to_vec()
}

fn disk(version: &str, bucket: &[u64], records: &[Record]) -> MemoryVfs {
    let row =
        |id: &u64| pb::Member { id: *id, peer_ur_ls: vec!["row".into()], ..Default::default() };
    let provenance = Provenance {
        members: bucket.iter().map(row).collect(),
        version: version.into(),
        ..Provenance::default()
    };
    let vfs = MemoryVfs::new();
    vfs.put(Path::new("snap/db"), &[]);
    Export::new(sample().reader(), provenance).save(&vfs, Path::new("snap/db")).unwrap();
    vfs.put(Path::new("wal/0-0.wal"), &segment(records));
    vfs.put(Path::new(SNAPSHOT_FILE), &snapshot_file());
    vfs
}

fn open(vfs: &MemoryVfs) -> Result<EtcdMember, crate::backup::Error> {
    EtcdMember::open(vfs, Path::new("snap/db"), Path::new("wal"))
}

/// As `ID=URL`, with a `?` after a learner.
fn members(vfs: &MemoryVfs) -> Vec<String> {
    let show = |it: pb::Member| {
        format!("{}={}{}", it.id, it.peer_ur_ls.concat(), if it.is_learner { "?" } else { "" })
    };
    open(vfs).unwrap().provenance().members.into_iter().map(show).collect()
}

#[test]
fn stale_bucket_is_ignored_before_3_6() {
    let log = [vec![change(1, ADD, 1, "a"), change(2, ADD, 2, "b")], empty_from(3)].concat();
    for bucket in [&[1, 2, 7, 8][..], &[1], &[]] {
        let vfs = disk("3.5", bucket, &log);
        assert_eq!(members(&vfs), ["1=a", "2=b"]);
        assert!(!open(&vfs).unwrap().is_complete());
    }
}

#[test]
fn changes_after_the_snapshot_are_applied_unless_etcd_rejected_them() {
    let after = |changes: &[(i32, u64, &str)]| {
        let mut log = vec![change(4, ADD, 7, "in the snapshot"), snapshot(&[1, 2])];
        log.push(change(5, ADD, 8, "overwritten"));
        log.extend((5..).zip(changes).map(|(index, it)| change(index, it.0, it.1, it.2)));
        log.extend(empty_from(5 + changes.len() as u64));
        members(&disk("3.5", &[1], &log))
    };
    assert_eq!(after(&[]), ["1=a", "2=b"]);
    assert_eq!(after(&[(REMOVE, 2, ""), (ADD, 3, "b"), (UPDATE, 1, "x")]), ["1=x", "3=b"]);
    assert_eq!(after(&[(ADD_LEARNER, 3, "c"), (ADD_LEARNER, 4, "d")]), ["1=a", "2=b", "3=c?"]);
    assert_eq!(after(&[(ADD_LEARNER, 3, "c"), (ADD, 3, "")]), ["1=a", "2=b", "3=c"]);
    let rejected = [(ADD, 9, "x"), (ADD, 3, "a"), (ADD, 2, "x"), (UPDATE, 1, "b"), (ADD, 4, "")];
    assert_eq!(after(&rejected), ["1=a", "2=b"]);
}

#[test]
fn members_that_can_not_be_derived_are_refused() {
    let log = |first| [vec![snapshot(&[1, 2])], empty_from(first)].concat();
    assert_refused(open(&disk("3.5", &[1, 2], &log(7))), "lacks entries after 4");
    let vfs = disk("3.5", &[1, 2], &log(5));
    vfs.flip(Path::new(SNAPSHOT_FILE), 40, 1);
    assert_refused(open(&vfs), "fails its checksum");
    assert_refused(open(&disk("3.5", &[1], &empty_from(1))), "name no members");
}

#[test]
fn bucket_must_agree_with_raft_since_3_6() {
    let log = [vec![snapshot(&[1, 2]), change(5, ADD, 3, "c")], empty_from(6)].concat();
    assert_eq!(members(&disk("3.6", &[1, 2, 3], &log)), ["1=row", "2=row", "3=row"]);
    assert_refused(open(&disk("3.6", &[1, 2, 3, 7], &log)), "not in Raft's configuration");
    assert_refused(open(&disk("3.6", &[1], &log)), "which its database lacks");
}

#[test]
fn only_a_voter_among_usable_ids_gets_a_successor() {
    // The log belongs to member 1.
    let successor = |first: (i32, u64), second: (i32, u64)| {
        let changes = vec![change(1, first.0, first.1, "a"), change(2, second.0, second.1, "b")];
        open(&disk("3.5", &[], &[changes, empty_from(3)].concat())).unwrap().successor()
    };
    assert_eq!(successor((ADD, 1), (ADD_LEARNER, 2)).unwrap().identity.members.len(), 1);
    assert_refused(successor((ADD, 2), (ADD_LEARNER, 1)), "not a voter");
    let witness = quorate_raft::NodeId::witness(7).0;
    assert_refused(successor((ADD, 1), (ADD, witness)), "no voter can have the id");
}
