//! From feature level 4 on the state is in table files: how it gets there, and its upkeep.

use std::{sync::Arc, time::Duration};

use quorate_engine::MemoryEngine;
use quorate_etcd_api::{
    Front, Settings,
    backend::{Backend, ServerError},
    handle::kv,
};
use quorate_etcd_disk::backup::StoppedMember;
use quorate_etcd_kv::{Command, RequestError};
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};
use quorate_vfs::{Faults, MemoryVfs, Vfs};

use crate::maintenance::file_compaction::write_delay;
use crate::testing::{Cluster, at_level};

fn config() -> ServerConfig {
    ServerConfig {
        wal_segment_bytes: Some(1 << 20),
        memtable_bytes: 20_000,
        defragment_step_bytes: Some(500),
        snapshot_count: 10,
        snapshot_catchup_entries: 1,
        ..at_level(2)
    }
}

fn request(key: u8, bytes: usize) -> PutRequest {
    PutRequest { key: vec![key].into(), value: vec![key; bytes].into(), ..PutRequest::default() }
}

fn put(cluster: &mut Cluster, keys: std::ops::Range<u8>, bytes: usize) {
    let leader = cluster.leader();
    keys.for_each(|key| drop(cluster.propose(leader, &Command::Put(request(key, bytes))).unwrap()));
}

/// Deletes the keys from `first` to before `end`, and their history.
fn forget(cluster: &mut Cluster, first: u8, end: u8) {
    let key = vec![first].into();
    let range_end = vec![end].into();
    let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
    cluster.propose(0, &Command::DeleteRange(delete)).unwrap();
    cluster.propose(0, &Command::Put(request(255, 1))).unwrap();
    let compaction =
        CompactionRequest { revision: cluster.handle(0).reader().revision(), physical: false };
    cluster.propose(0, &Command::Compaction(compaction)).unwrap();
    cluster.pass_ms(1_000);
}

/// Members at feature level 3, with 20 keys.
fn started(size: usize, config: &ServerConfig) -> Cluster {
    let mut cluster = Cluster::new(size, config);
    put(&mut cluster, 0..20, 1_000);
    raise(&mut cluster, 3);
    cluster
}

fn raise(cluster: &mut Cluster, level: u8) {
    let leader = cluster.leader();
    cluster.propose(leader, &Command::RaiseLevel(level)).unwrap();
}

fn is_migrated(cluster: &Cluster, number: usize) -> bool {
    let state = cluster.copy_disk(number).content(&config().data_dir.join("state/state"));
    state.unwrap().starts_with(b"QRSTATE\x03")
}

fn migrated(config: &ServerConfig) -> Cluster {
    let mut cluster = started(1, config);
    raise(&mut cluster, 4);
    cluster.pass_ms(100);
    assert!(is_migrated(&cluster, 0));
    cluster
}

fn table_bytes(disk: &MemoryVfs) -> u64 {
    let files = disk.files().into_iter();
    files.filter(|(path, _)| path.extension().is_some_and(|it| it == "table")).map(|it| it.1).sum()
}

#[track_caller]
fn assert_alike(cluster: &Cluster) {
    let hash = |number| cluster.handle(number).reader().hash().unwrap();
    assert_eq!([hash(1), hash(2)], [hash(0); 2]);
}

/// Cuts a member off for as long as `change` takes, and until the others have cut their logs.
fn leave_behind(cluster: &mut Cluster, number: usize, change: impl FnOnce(&mut Cluster)) {
    cluster.cut.insert(number);
    change(cluster);
    cluster.pass_ms(6_000);
    cluster.cut.clear();
    cluster.pass_ms(5_000);
}

/// Leaves a member too little room for a migration.
fn limit_room(cluster: &mut Cluster, number: usize) -> MemoryVfs {
    let disk = cluster.copy_disk(number);
    disk.set_faults(Faults { capacity_bytes: Some(100 << 20), ..Faults::default() });
    cluster.put_back(number, disk.clone());
    disk
}

#[test]
fn members_migrate_under_writes_and_readers_once_the_level_is_raised() {
    let mut cluster = started(3, &config());
    cluster.pass_ms(6_000);
    assert!((0..3).all(|number| !is_migrated(&cluster, number)));
    let old = cluster.handle(0).reader();
    let old_hash = old.hash().unwrap();
    raise(&mut cluster, 4);
    put(&mut cluster, 10..100, 1_000);
    assert!((0..3).all(|number| is_migrated(&cluster, number)));
    assert_eq!(old.hash().unwrap(), old_hash);
    let newest = cluster.handle(cluster.members.len() - 1).reader().revision();
    cluster.crash_all();
    cluster.pass_ms(5_000);
    assert!(cluster.handle(0).reader().revision() >= newest);
    assert_alike(&cluster);
}

#[test]
fn a_member_without_room_goes_on_in_redb_and_migrates_later() {
    let mut cluster = started(1, &config());
    let disk = limit_room(&mut cluster, 0);
    raise(&mut cluster, 4);
    put(&mut cluster, 0..50, 1_000);
    assert!(!is_migrated(&cluster, 0) && table_bytes(&disk) == 0);
    disk.set_faults(Faults::default());
    cluster.pass_ms(61_000);
    assert!(is_migrated(&cluster, 0));
}

#[test]
fn a_start_that_finds_level_four_in_redb_migrates() {
    let mut cluster = started(1, &config());
    limit_room(&mut cluster, 0);
    raise(&mut cluster, 4);
    cluster.pass_ms(6_000);
    let hash = cluster.handle(0).reader().hash().unwrap();
    let disk = cluster.copy_disk(0);
    assert!(!is_migrated(&cluster, 0));
    cluster.put_back(0, disk);
    cluster.pass_ms(100);
    assert!(is_migrated(&cluster, 0));
    assert_eq!(cluster.handle(0).reader().hash().unwrap(), hash);
}

#[test]
fn snapshots_pass_from_table_files_to_redb_and_to_table_files() {
    let mut cluster = started(3, &config());
    let behind = (cluster.leader() + 1) % 3;
    // It has no room to migrate by itself, so only the snapshot can bring it to table files.
    limit_room(&mut cluster, behind);
    cluster.pass_ms(1_000);
    leave_behind(&mut cluster, behind, |cluster| {
        raise(cluster, 4);
        put(cluster, 10..60, 50_000);
    });
    assert!(is_migrated(&cluster, behind));
    assert_alike(&cluster);
    let old = cluster.handle(behind).reader();
    let old_hash = old.hash().unwrap();
    leave_behind(&mut cluster, behind, |cluster| put(cluster, 50..90, 100));
    assert_alike(&cluster);
    assert_eq!(old.hash().unwrap(), old_hash);
    let live_bytes = |number| cluster.handle(number).status().db_size_bytes;
    assert_eq!([live_bytes(1), live_bytes(2)], [live_bytes(0); 2]);
    cluster.crash_all();
    cluster.pass_ms(5_000);
    assert_alike(&cluster);
}

#[test]
fn deletions_give_space_back_once_the_last_reader_has_left() {
    let mut cluster = migrated(&config());
    put(&mut cluster, 0..200, 5_000);
    let old = cluster.handle(0).reader();
    forget(&mut cluster, 10, 200);
    assert!(cluster.handle(0).status().file_bytes > 900_000);
    drop(old);
    cluster.pass_ms(500);
    let status = cluster.handle(0).status();
    assert!(status.db_size_bytes < 60_000 && status.file_bytes < 100_000, "{status:?}");
    assert!(table_bytes(&cluster.copy_disk(0)) <= status.file_bytes);
}

/// One large value among many small ones is too few deletions to start a compaction.
fn with_one_dead_value() -> Cluster {
    let mut cluster = migrated(&ServerConfig { memtable_bytes: 4 << 20, ..config() });
    put(&mut cluster, 0..100, 100);
    put(&mut cluster, 100..101, 1_000_000);
    put(&mut cluster, 101..200, 100);
    forget(&mut cluster, 0, 1);
    let handle = cluster.handle(0);
    cluster.wait(handle.defragment()).unwrap();
    forget(&mut cluster, 100, 101);
    let status = handle.status();
    assert!(status.db_size_bytes < 50_000 && status.file_bytes > 1_000_000, "{status:?}");
    cluster
}

#[test]
fn defragmenting_table_files_gives_space_back_under_writes() {
    let mut cluster = with_one_dead_value();
    let handle = cluster.handle(0);
    cluster.wait_while(handle.defragment(), |cluster| put(cluster, 3..4, 10)).unwrap();
    assert!(handle.status().file_bytes < 60_000, "{:?}", handle.status());
    assert!(table_bytes(&cluster.copy_disk(0)) < 60_000);
}

#[test]
fn a_stopped_member_in_table_files_is_exported_and_defragmented() {
    let mut cluster = with_one_dead_value();
    put(&mut cluster, 7..9, 10);
    let hash = cluster.handle(0).reader().hash_kv(0).unwrap();
    let disk = cluster.copy_disk(0);
    let vfs = Arc::new(disk.clone()) as Arc<dyn Vfs>;
    let files = disk.files();
    let stopped = StoppedMember::open_read_only(&vfs, &config().data_dir).unwrap();
    let store = stopped.newest(Box::new(MemoryEngine::new()), &mut |_| {}).unwrap();
    assert_eq!((store.reader().hash_kv(0).unwrap(), disk.files()), (hash, files));
    let stopped = StoppedMember::open(&vfs, &config().data_dir).unwrap();
    let (before, after) = stopped.defragment(&mut |_| {}).unwrap();
    assert!(before > 1_000_000 && after < 60_000 && table_bytes(&disk) <= after, "{after}");
    cluster.put_back(0, disk);
    cluster.leader();
    cluster.pass_ms(100);
    assert_eq!(cluster.handle(0).reader().hash_kv(0).unwrap(), hash);
}

#[test]
fn member_goes_on_beside_damage_that_a_compaction_met() {
    let mut cluster = migrated(&ServerConfig { memtable_bytes: 4 << 20, ..config() });
    put(&mut cluster, 0..10, 10_000);
    cluster.pass_ms(6_000);
    let disk = cluster.copy_disk(0);
    let tables = disk.files().into_iter().filter(|it| it.0.extension() == Some("table".as_ref()));
    let (path, size_bytes) = tables.max_by_key(|(_, size_bytes)| *size_bytes).unwrap();
    disk.flip(&path, size_bytes / 2, 1);
    let stopped = StoppedMember::open(&(Arc::new(disk.clone()) as _), &config().data_dir).unwrap();
    let error = anyhow::Error::new(stopped.defragment(&mut |_| {}).unwrap_err());
    assert!(format!("{error:#}").contains("corrupt"), "{error:#}");
    let mut cluster = Cluster::new(1, &config());
    cluster.put_back(0, disk);
    assert!(cluster.handle(0).reader().damage().is_some());
    put(&mut cluster, 50..60, 10);
    cluster.pass_ms(1_000);
}

#[test]
fn the_quota_counts_live_bytes_of_table_files() {
    let mut cluster = migrated(&ServerConfig { quota_backend_bytes: 100_000, ..config() });
    put(&mut cluster, 20..21, 90_000);
    let front = Arc::new(Front::new(cluster.handle(0), Settings::default(), Arc::default()));
    let refused = cluster.wait(kv::put(&front, request(1, 1)));
    assert!(matches!(refused, Err(ServerError::Request(RequestError::NoSpace))), "{refused:?}");
    cluster.run_until(|cluster| cluster.handle(0).reader().is_out_of_space());
    let delete = DeleteRangeRequest { key: vec![20].into(), ..DeleteRangeRequest::default() };
    cluster.propose(0, &Command::DeleteRange(delete)).unwrap();
    let compaction =
        CompactionRequest { revision: cluster.handle(0).reader().revision(), physical: false };
    cluster.propose(0, &Command::Compaction(compaction)).unwrap();
    cluster.run_until(|cluster| !cluster.handle(0).reader().is_out_of_space());
}

#[test]
fn writes_are_delayed_while_jobs_fall_behind() {
    let mut cluster = migrated(&config());
    let handle = cluster.handle(0);
    let mut delays = Vec::new();
    cluster.holds_jobs = true;
    for key in 0..200 {
        put(&mut cluster, key..key + 1, 2_000);
        delays.extend(write_delay(&handle.0));
    }
    assert!(delays.iter().any(|delay| *delay < Duration::from_millis(10)), "{delays:?}");
    assert_eq!(delays.iter().max(), Some(&Duration::from_millis(50)));
    let front = Arc::new(Front::new(cluster.handle(0), Settings::default(), Arc::default()));
    let delay = write_delay(&handle.0).unwrap();
    let begun_ms = cluster.now_ms();
    cluster.wait(kv::put(&front, request(1, 1))).unwrap();
    assert!(Duration::from_millis(cluster.now_ms() - begun_ms) >= delay);
    cluster.holds_jobs = false;
    cluster.pass_ms(1_000);
    assert_eq!(write_delay(&handle.0), None);
}
