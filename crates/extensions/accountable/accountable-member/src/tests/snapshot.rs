//! Snapshots with one thing changed are refused; a true one is installed.

use std::{ops::Bound, path::Path, sync::Arc};

use quorate_engine::{Batch, Direction, Durability, MemoryEngine, Table};
use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::{Command, Committed, Store, TABLES};
use quorate_etcd_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, LeaseGrantRequest};
use quorate_etcd_server::{SYSTEM_GROUP, ServerConfig, testing::Cluster};
use quorate_raft::{EntryId, Index, Term};
use quorate_storage::snapshot::{IncomingSnapshot, SnapshotHead, SnapshotWriter};
use quorate_vfs::MemoryVfs;

use super::{account, in_mode, put};
use crate::screen::snapshot::*;

fn commands() -> Vec<Command> {
    let delete = DeleteRangeRequest { key: "1".into(), range_end: "3".into(), prev_kv: false };
    let mut commands: Vec<_> = (0..30).map(|key| put(&format!("{}\0", key % 9), 20_000)).collect();
    commands.insert(15, Command::DeleteRange(delete));
    commands.insert(25, Command::Compaction(CompactionRequest { revision: 20, physical: false }));
    commands.push(Command::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 1000 }));
    commands
}

fn store_of(commands: &[Command]) -> Store {
    let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
    for (index, command) in (1..).zip(commands) {
        let command = command.encode();
        let entry = Committed { index, term: 1, command: Some(&command), reply_bytes_max: 0 };
        store.apply(&[entry], Durability::Relaxed).unwrap();
    }
    store
}

/// Offers a half purged state with `change` as that of entry `index`. Returns the refusal.
fn refusal(index: u64, tables: &[Table], change: impl FnOnce(&mut Batch, &[u8])) -> String {
    let mut store = store_of(&commands());
    store.purge(12).unwrap();
    let mut engine = store.into_engine();
    let mut batch = Batch::new();
    let view = engine.view().unwrap();
    let everything = (Bound::Unbounded, Bound::Unbounded);
    let mut newest = Vec::new();
    let mut note = |key: &[u8], _: &[u8]| {
        newest = key.to_vec();
        std::ops::ControlFlow::Continue(())
    };
    view.scan(Table("rev"), everything, Direction::Forward, &mut note).unwrap();
    change(&mut batch, &newest);
    engine.commit(batch, Durability::Relaxed).unwrap();

    let vfs = Arc::new(MemoryVfs::new());
    let path = Path::new("/snapshot");
    let mut file = IncomingSnapshot::create(vfs.clone(), path).unwrap();
    let view = engine.view().unwrap();
    let head = SnapshotHead::default();
    let mut writer = SnapshotWriter::new(view, tables.to_vec(), head, 1 << 20, 0);
    while let Some(chunk) = writer.next_chunk().unwrap() {
        file.accept(&chunk.bytes).unwrap();
    }
    let own = store_of(&[]).reader();
    let last = EntryId { term: Term(1), index: Index(index) };
    let checked = read(&*vfs, path, None).and_then(|offered| check(&offered, &own, last));
    checked.err().map_or_default(|error| format!("{error:#}"))
}

#[test]
fn snapshot_that_would_stop_a_member_is_refused() {
    let end = commands().len() as u64;
    assert_eq!(refusal(end, &TABLES, |_, _| {}), "");
    let row = |table, key: &[u8], value: &[u8]| {
        refusal(end, &TABLES, |batch, _| batch.put(Table(table), key, value))
    };
    for (found, wanted) in [
        (refusal(end + 1, &TABLES, |_, _| {}), "holds the state at"),
        (refusal(end, &[Table("rev"), Table("meta")], |_, _| {}), "out of place"),
        (refusal(end, &TABLES, |batch, key| batch.delete(Table("rev"), key)), "differs"),
        (refusal(end, &TABLES, |batch, key| batch.put(Table("rev"), key, [255])), "pair"),
        (row("meta", b"state", &[8, 33, 16, 1, 24, 2]), "revision"),
        (row("meta", b"schema", &[9; 8]), "schema"),
        (row("meta", b"chain", b"x"), "hash chain"),
        (row("idx", b"x", b"x"), "idx"),
        (row("lease", b"12345678", &[255]), "lease"),
        (row("site", b"x", b"x"), "records of sites"),
        (row("alarm", b"x", b""), "alarm"),
        (row("member_info", b"x", b""), "member_info"),
        (row("auth_user", b"x", &[255]), "auth_user"),
        (row("auth_user", b"x", &vec![0; SNAPSHOT_RECORDS_BYTES_MAX]), "too large"),
    ] {
        assert!(found.contains(wanted), "{wanted}: {found:?}");
    }
}

#[test]
fn snapshot_must_not_take_a_state_back() {
    let own = store_of(&[put("a", 1), put("b", 1)]);
    let mut longer = vec![put("a", 1)];
    longer.extend([Command::RaiseLevel(3), Command::RaiseLevel(4)]);
    let last = EntryId { term: Term(1), index: Index(3) };
    let error = check(&store_of(&longer).reader(), &own.reader(), last).unwrap_err();
    assert!(error.to_string().contains("behind this member's"), "{error}");
}

/// The follower has most pieces already, so the check reads them from its own state.
#[test]
fn honest_snapshot_passes_the_screen() {
    let config =
        ServerConfig { snapshot_count: 10, snapshot_catchup_entries: 1, ..ServerConfig::default() };
    let mut cluster = Cluster::new(3, &in_mode(config));
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    for key in 0..12 {
        cluster.propose(leader, &put(&format!("large {key}"), 300_000)).unwrap();
    }
    cluster.pass_ms(200);
    cluster.cut.insert(follower);
    for command in commands() {
        cluster.propose(leader, &command).unwrap();
    }
    cluster.pass_ms(6_000);
    cluster.cut.clear();
    let compacted = |cluster: &Cluster, member: usize| {
        cluster.members[member].raft.view(SYSTEM_GROUP).unwrap().compacted.index
    };
    let revision = cluster.handle(leader).reader().revision();
    assert!(compacted(&cluster, leader).0 > 30, "no snapshot is needed");
    cluster.run_until(|cluster| cluster.handle(follower).reader().revision() == revision);
    assert_eq!(account(&cluster, follower).take_anomalies(), [].into());
}
