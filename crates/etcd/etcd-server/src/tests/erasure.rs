//! After a deletion, a compaction and `defrag`, no file of a member holds the value.

use std::{
    path::PathBuf,
    pin::pin,
    sync::Arc,
    task::{Context, Waker},
    time::Duration,
};

use quorate_etcd_api::backend::Backend;
use quorate_etcd_disk::backup::{Error, StoppedMember};
use quorate_etcd_kv::Command;
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};
use quorate_vfs::{CrashStyle, MemoryVfs};

use crate::testing::{Cluster, at_level};

/// Bytes without repetitions, which a compressed block holds as they are.
fn secret(bytes: usize) -> Vec<u8> {
    let mut random = 7_u64;
    let next = |_| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        random.to_be_bytes()[0]
    };
    (0..bytes).map(next).collect()
}

fn holders(disk: &MemoryVfs) -> Vec<PathBuf> {
    let part = secret(32).split_off(8);
    let holds = |path: &PathBuf| {
        disk.content(path).unwrap().windows(part.len()).any(|it| it[0] == part[0] && it == part)
    };
    disk.files().into_iter().map(|(path, _)| path).filter(holds).collect()
}

fn put(key: &'static str, value: Vec<u8>) -> Command {
    Command::Put(PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() })
}

/// A cluster with secrets in its log and its state's files, and its leader.
fn with_secrets(size: usize, config: ServerConfig) -> (Cluster, usize) {
    let config = ServerConfig { wal_segment_bytes: Some(64 << 10), ..config };
    let mut cluster = Cluster::new(size, &config);
    let leader = cluster.leader();
    cluster.pass_ms(1_000);
    for command in [put("deleted", secret(100_000)), put("replaced", secret(32))] {
        cluster.propose(leader, &command).unwrap();
    }
    cluster.pass_ms(6_000);
    let holders = holders(cluster.disk(leader));
    let is_in = |dir| holders.iter().any(|path| path.starts_with(config.data_dir.join(dir)));
    assert!(is_in("wal") && is_in("state"), "{holders:?}");
    (cluster, leader)
}

/// Removes the secrets, and compacts without waiting for the purge.
fn forget(cluster: &mut Cluster, leader: usize) {
    let delete = DeleteRangeRequest { key: "deleted".into(), ..DeleteRangeRequest::default() };
    cluster.propose(leader, &put("replaced", b"public".to_vec())).unwrap();
    cluster.propose(leader, &Command::DeleteRange(delete)).unwrap();
    let revision = cluster.handle(leader).reader().revision();
    let compaction = CompactionRequest { revision, physical: false };
    cluster.propose(leader, &Command::Compaction(compaction)).unwrap();
}

#[track_caller]
fn assert_erases(cluster: &mut Cluster, number: usize) {
    cluster.wait(cluster.handle(number).defragment()).unwrap();
    assert_eq!(holders(cluster.disk(number)), [] as [PathBuf; 0]);
}

fn await_agreement(cluster: &mut Cluster) {
    let leader = cluster.leader();
    cluster.propose(leader, &put("later", vec![1])).unwrap();
    let revision = |cluster: &Cluster, number| cluster.handle(number).reader().revision();
    let size = cluster.members.len();
    cluster.run_until(|it| (0..size).all(|number| revision(it, number) == revision(it, leader)));
    let hash = |number| cluster.handle(number).reader().hash_kv(0).unwrap();
    assert!((0..size).all(|number| hash(number) == hash(leader)));
}

#[test]
fn defrag_erases_on_leaders_and_followers_with_both_engines() {
    for config in [ServerConfig::default(), at_level(3)] {
        let (mut cluster, leader) = with_secrets(3, config);
        forget(&mut cluster, leader);
        (0..3).for_each(|number| assert_erases(&mut cluster, number));
        cluster.crash_all();
        await_agreement(&mut cluster);
        assert!((0..3).all(|number| holders(cluster.disk(number)).is_empty()));
        assert_eq!(cluster.snapshots_begun, 0);
    }
}

#[test]
fn defrag_of_a_follower_waits_for_a_compaction_that_it_has_not_applied() {
    let (mut cluster, leader) = with_secrets(3, ServerConfig::default());
    let follower = (leader + 1) % 3;
    cluster.hung.insert(follower);
    forget(&mut cluster, leader);
    let handle = cluster.handle(follower);
    cluster.wait_while(handle.defragment(), |cluster| cluster.hung.clear()).unwrap();
    assert!(holders(cluster.disk(follower)).is_empty());
}

#[test]
fn defrag_of_a_follower_begins_again_after_a_compaction_that_arrives_late() {
    for config in [ServerConfig::default(), at_level(3)] {
        let (mut cluster, leader) = with_secrets(3, config);
        let follower = (leader + 1) % 3;
        cluster.cut.insert(follower);
        forget(&mut cluster, leader);
        let handle = cluster.handle(follower);
        let reconnect_after_one_pass = |cluster: &mut Cluster| {
            if handle.0.defragments.answered.lock().0 > 0 {
                cluster.cut.clear();
            }
        };
        cluster.wait_while(handle.defragment(), reconnect_after_one_pass).unwrap();
        assert_eq!(holders(cluster.disk(follower)), [] as [PathBuf; 0]);
    }
}

#[test]
fn defrag_of_the_leader_waits_for_a_follower_that_is_behind() {
    let (mut cluster, leader) = with_secrets(3, ServerConfig::default());
    cluster.cut.insert((leader + 1) % 3);
    forget(&mut cluster, leader);
    let back_at = cluster.now_ms() + 300;
    let handle = cluster.handle(leader);
    let write = |cluster: &mut Cluster| {
        cluster.propose(leader, &put("load", vec![1])).unwrap();
        if cluster.now_ms() > back_at {
            cluster.cut.clear();
        }
    };
    cluster.wait_while(handle.defragment(), write).unwrap();
    assert!(holders(cluster.disk(leader)).is_empty());
    cluster.cut.clear();
    await_agreement(&mut cluster);
    assert_eq!(cluster.snapshots_begun, 0);
}

#[test]
fn defrag_needs_neither_a_follower_that_is_down_nor_a_quorum() {
    let (mut cluster, leader) = with_secrets(3, ServerConfig::default());
    let [down, up] = [1, 2].map(|nth| (leader + nth) % 3);
    cluster.cut.insert(down);
    forget(&mut cluster, leader);
    assert_erases(&mut cluster, leader);
    cluster.cut.insert(up);
    assert_erases(&mut cluster, up);
    cluster.cut.clear();
    await_agreement(&mut cluster);
    assert_erases(&mut cluster, down);
}

#[test]
fn defrag_fails_while_a_reader_keeps_the_old_files() {
    let (mut cluster, leader) = with_secrets(1, ServerConfig::default());
    let handle = cluster.handle(leader);
    let old = handle.reader();
    forget(&mut cluster, leader);
    let hurry = |cluster: &mut Cluster| cluster.skip(Duration::from_millis(20));
    let refusal = cluster.wait_while(handle.defragment(), hurry).unwrap_err();
    assert!(refusal.to_string().contains("still reads the old files"), "{refusal}");
    drop(old);
    assert_erases(&mut cluster, leader);
}

#[test]
fn defrag_fails_on_a_disk_that_takes_no_checkpoint() {
    let (mut cluster, leader) = with_secrets(1, ServerConfig::default());
    let handle = cluster.handle(leader);
    handle.0.replica.hold_checkpoints(true);
    let refusal = cluster.wait(handle.defragment()).unwrap_err();
    assert!(refusal.to_string().contains("the disk is full"), "{refusal}");
}

#[test]
fn a_crash_at_any_moment_of_defrag_loses_nothing() {
    let (mut cluster, leader) = with_secrets(1, ServerConfig::default());
    forget(&mut cluster, leader);
    let handle = cluster.handle(leader);
    let hash = handle.reader().hash_kv(0).unwrap();
    let mut disks = Vec::new();
    let mut calls = 0;
    let copy = |cluster: &mut Cluster| {
        let disk = cluster.disk(leader);
        if std::mem::replace(&mut calls, disk.counts().total) != calls {
            disks.extend(CrashStyle::ALL.map(|style| disk.crashed_copy(style, calls)));
        }
    };
    cluster.wait_while(handle.defragment(), copy).unwrap();
    drop(handle);
    assert!(disks.len() > 3 * CrashStyle::ALL.len());
    for disk in disks {
        cluster.put_back(leader, disk);
        cluster.leader();
        assert_erases(&mut cluster, leader);
        assert_eq!(cluster.handle(leader).reader().hash_kv(0).unwrap(), hash);
    }
}

#[test]
fn defrag_goes_on_when_its_caller_leaves() {
    let (mut cluster, leader) = with_secrets(1, ServerConfig::default());
    forget(&mut cluster, leader);
    let handle = cluster.handle(leader);
    let _ = pin!(handle.defragment()).poll(&mut Context::from_waker(Waker::noop()));
    cluster.pass_ms(1_000);
    assert!(holders(cluster.disk(leader)).is_empty());
}

#[test]
fn offline_defrag_erases_unless_the_state_lacks_a_compaction() {
    for config in [ServerConfig::default(), at_level(3)] {
        let data_dir = config.data_dir.clone();
        let defragment = |disk: &MemoryVfs| {
            let stopped = StoppedMember::open(&(Arc::new(disk.clone()) as _), &data_dir).unwrap();
            stopped.defragment(&mut |_| {})
        };
        let (mut cluster, leader) = with_secrets(3, config);
        let follower = (leader + 1) % 3;
        cluster.hung.insert(follower);
        forget(&mut cluster, leader);
        cluster.pass_ms(100);
        let killed = cluster.copy_disk(follower);
        assert!(matches!(defragment(&killed), Err(Error::CompactionUnapplied)));
        cluster.hung.clear();
        cluster.put_back(follower, killed);
        cluster.pass_ms(6_000);
        cluster.propose(leader, &put("only in the log", vec![1])).unwrap();
        cluster.pass_ms(10);
        let disk = cluster.copy_disk(follower);
        defragment(&disk).unwrap();
        assert_eq!(holders(&disk), [] as [PathBuf; 0]);
        cluster.put_back(follower, disk);
        await_agreement(&mut cluster);
        assert_eq!(cluster.snapshots_begun, 0);
    }
}
