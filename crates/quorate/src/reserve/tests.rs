//! Members whose disks fill up.

use std::time::Duration;

use quorate_vfs::{Faults, MemoryVfs};

use super::*;
use crate::{
    Error, Recovery,
    test_cluster::{SEGMENT_BYTES, TestCluster},
};

const RESERVE_BYTES: u64 = RESERVE_SEGMENTS * SEGMENT_BYTES + SMALL_FILES_BYTES;
const WITHOUT_ROOM: &str = "quorate_groups_without_room";

/// A command that adds `bytes` to the state.
fn adding(bytes: usize) -> Vec<u8> {
    vec![b'+'; bytes + 1]
}

/// Adds to the state through member `id` until it refuses. Returns the bytes that it has taken.
fn fill(cluster: &mut TestCluster, id: u64) -> usize {
    let refusal = |count| Some((count, cluster.propose(id, &adding(10_000)).err()?));
    let (count, error) = (0..500).find_map(refusal).unwrap();
    assert!(error == Error::DiskFull && error.has_no_effect(), "{error}");
    count * 10_000
}

/// The reserve of a disk with `free` bytes, whose log has `unused` ones.
fn reserve(free: u64, unused: u64) -> Arc<Reserve> {
    let disk = MemoryVfs::new();
    disk.set_faults(Faults { capacity_bytes: Some(free), ..Faults::default() });
    let reserve = Reserve::new(&(Arc::new(disk) as _), Path::new("data"), SEGMENT_BYTES);
    reserve.note_log(0, Some(unused));
    reserve.measure();
    reserve
}

fn fits(limit: &FileLimit, bytes: u64) -> bool {
    limit.write(bytes, bytes, || Ok(())).is_ok()
}

#[test]
fn file_leaves_the_reserve_less_the_spare_segments() {
    for spares in 0..=3 {
        let reserve = reserve(RESERVE_BYTES + 10, spares * SEGMENT_BYTES + 5);
        let limit = reserve.limit(Path::new("backup"), None);
        let most = 10 + spares.min(2) * SEGMENT_BYTES;
        assert!(fits(&limit, most) && !fits(&limit, most + 1), "{spares}");
        assert_eq!(reserve.refused_files.load(Relaxed), 1);
    }
}

#[test]
fn writers_and_admitted_entries_share_the_room() {
    let reserve = reserve(RESERVE_BYTES + 1_000, 0);
    let [one, other] = ["one", "other"].map(|name| reserve.limit(Path::new(name), None));
    let meanwhile = || {
        assert!(fits(&other, 400) && !fits(&other, 401));
        Ok(())
    };
    one.write(600, 600, meanwhile).unwrap();
    assert!(reserve.admit(100, Priority::Command) && !fits(&one, 1_000));
    reserve.note_log(100, Some(0));
    assert!(fits(&one, 1_000));
}

#[test]
fn snapshot_that_does_not_grow_borrows_what_the_log_can_spare() {
    let limit = |free, unused| reserve(free, unused).limit(Path::new("snapshot"), Some(1_000));
    let most = 1_000 + REPLACEMENT_SLACK_BYTES;
    assert!(fits(&limit(SMALL_FILES_BYTES, 0), most));
    assert!(!fits(&limit(SMALL_FILES_BYTES, 0), most + 1));
    assert!(!fits(&limit(SMALL_FILES_BYTES / 4, 0), 1));
    assert!(fits(&limit(RESERVE_BYTES, SEGMENT_BYTES / 2), 1));
    assert!(!fits(&limit(RESERVE_BYTES, SEGMENT_BYTES / 2 - 1), 1));
}

#[test]
fn entries_are_admitted_up_to_their_margin() {
    let count = |priority| {
        let reserve = reserve(SMALL_FILES_BYTES + SEGMENT_BYTES - 1, SEGMENT_BYTES);
        (0..100).take_while(|_| reserve.admit(384, priority)).count()
    };
    assert_eq!([count(Priority::Command), count(Priority::Upkeep)], [32, 56]);
    let spares = reserve(SMALL_FILES_BYTES, 10 * SEGMENT_BYTES);
    assert!(spares.has_room(SEGMENT_BYTES, Priority::Command));
    assert!(!spares.has_room(SEGMENT_BYTES + 1, Priority::Command));
}

#[test]
fn snapshot_without_room_keeps_its_log_and_is_repeated() {
    let mut cluster = TestCluster::new(1);
    cluster.create(7);
    let shard = cluster.replica(1, 7);
    cluster.run(shard.submit(adding(1 << 20))).unwrap();
    cluster.leave(1, Some(1 << 20));
    assert_eq!(cluster.run(shard.take_snapshot()), Err(Error::DiskFull));
    assert_eq!(cluster.metric(1, WITHOUT_ROOM), 1);
    assert_eq!(cluster.metric(1, "quorate_snapshots_failed_total"), 1);
    assert_eq!(cluster.metric(1, "quorate_disk_free_bytes"), 1 << 20);
    cluster.run(shard.submit(adding(1))).unwrap();

    cluster.crash(1);
    cluster.leave(1, Some(1 << 20));
    cluster.start(1);
    let shard = cluster.replica(1, 7);
    assert_eq!(cluster.run(shard.read(|it| it.0.len())), Ok((1 << 20) + 1));
    for _ in 0..2 {
        assert_eq!(cluster.run(shard.take_snapshot()), Err(Error::DiskFull));
    }
    assert!(cluster.metric(1, "quorate_files_without_room_total") >= 2);
    cluster.leave(1, Some(2 << 20));
    cluster.until(|it| it.metric(1, WITHOUT_ROOM) == 0);
}

#[test]
fn backup_and_copies_fail_by_themselves() {
    let mut cluster = TestCluster::new(1);
    let member = cluster.member(1);
    let [large, small] = [7, 8].map(|group| {
        cluster.create(group);
        cluster.replica(1, group)
    });
    cluster.run(large.submit(adding(1 << 20))).unwrap();
    cluster.run(small.submit(adding(1))).unwrap();
    cluster.run(large.backup("data/large")).unwrap();
    cluster.leave(1, Some((1 << 20) + SMALL_FILES_BYTES / 2));
    let backup = cluster.run(large.backup("data/second")).unwrap_err();
    let staged = cluster.run(member.recover(9, Recovery::Create, "data/large")).unwrap_err();
    for text in [backup.to_string(), staged.to_string()] {
        assert!(text.contains("reserved for the log"), "{text}");
    }
    cluster.run(member.remove_group(7)).unwrap_err();
    cluster.run(small.backup("data/small")).unwrap();
    cluster.run(large.submit(adding(1))).unwrap();
}

#[test]
fn full_member_refuses_commands_and_serves_reads() {
    let mut cluster = TestCluster::new(1);
    cluster.propose(1, &adding(1 << 20)).unwrap();
    cluster.leave(1, Some(RESERVE_BYTES));
    let added = fill(&mut cluster, 1);
    assert!(added as u64 >= SEGMENT_BYTES, "{added}");
    cluster.crash(1);
    cluster.leave(1, Some(SMALL_FILES_BYTES));
    cluster.start(1);
    assert_eq!(cluster.read(1), Ok((1 << 20) + added));
    assert_eq!(cluster.propose(1, &adding(10_000)), Err(Error::DiskFull));
    let member = cluster.member(1);
    let refusal = |_| cluster.run(member.compare_states()).err();
    assert_eq!((0..2_000).find_map(refusal), Some(Error::DiskFull));
    cluster.leave(1, Some(RESERVE_BYTES));
    cluster.propose(1, &adding(10_000)).unwrap();
}

#[test]
fn small_state_frees_its_log_on_a_small_disk() {
    let mut cluster = TestCluster::new(1);
    cluster.leave(1, Some(RESERVE_BYTES + 2 * SEGMENT_BYTES));
    for _ in 0..60 {
        cluster.propose(1, &vec![b'_'; 10_000]).unwrap();
        cluster.pass(Duration::from_secs(2));
    }
}

#[test]
fn one_full_disk_stays_the_trouble_of_its_member() {
    let mut cluster = TestCluster::new(3);
    cluster.leave(1, Some(SMALL_FILES_BYTES));
    cluster.until(|it| it.member(2).leader().is_some_and(|leader| leader != 1));
    let leader = cluster.member(2).leader().unwrap();
    for _ in 0..100 {
        cluster.propose(leader, &adding(10_000)).unwrap();
    }
    assert_eq!(cluster.propose(1, &adding(10_000)), Err(Error::DiskFull));

    // The full member is needed now.
    cluster.crash(5 - leader);
    cluster.pass(Duration::from_secs(7));
    assert_eq!(cluster.propose(leader, b"_"), Err(Error::DiskFull));
    assert_eq!(cluster.read(leader), Ok(1_000_000));
    cluster.leave(1, None);
    assert_eq!(cluster.read(1), Ok(1_000_000));
    cluster.pass(Duration::from_secs(3));
    cluster.propose(leader, b"_").unwrap();
}

#[test]
fn leader_refuses_commands_that_no_majority_can_store() {
    let mut cluster = TestCluster::new(3);
    cluster.propose(1, &adding(1 << 20)).unwrap();
    (2..=3).for_each(|id| cluster.leave(id, Some(SMALL_FILES_BYTES)));
    assert_eq!(cluster.propose(1, &adding(100_000)), Err(Error::DiskFull));
    assert_eq!(cluster.read(1), Ok(1 << 20));
}

#[test]
fn full_cluster_refuses_commands_everywhere() {
    let mut cluster = TestCluster::new(3);
    cluster.propose(1, &adding(1 << 20)).unwrap();
    (1..=3).for_each(|id| cluster.leave(id, Some(RESERVE_BYTES)));
    let added = fill(&mut cluster, 2);
    cluster.pass(Duration::from_secs(1));
    for id in 1..=3 {
        assert_eq!(cluster.propose(id, &adding(20_000)), Err(Error::DiskFull));
        assert_eq!(cluster.read(id), Ok((1 << 20) + added));
    }
}

#[test]
fn snapshots_of_several_leaders_share_the_room() {
    let mut cluster = TestCluster::new(3);
    let groups = [7, 8, 9];
    for group in &groups {
        cluster.create(*group);
    }
    cluster.crash(3);
    cluster.pass(Duration::from_secs(5));
    for group in groups {
        let shard = cluster.replica(1, group);
        cluster.run(shard.submit(adding(1 << 20))).unwrap();
        for id in [1, 2] {
            let shard = cluster.replica(id, group);
            cluster.run(shard.read(|_| ())).unwrap();
            shard.process().group(quorate_raft::GroupId(group)).unwrap().cut_log();
        }
    }
    cluster.pass(Duration::from_secs(1));
    // Room for the three that arrive, and for one install.
    cluster.leave(3, Some((4 << 20) + RESERVE_BYTES + SEGMENT_BYTES));
    cluster.start(3);
    cluster.until(|it| it.metric(3, WITHOUT_ROOM) > 0);
    cluster.until(|it| it.metric(3, "quorate_snapshots_installed_total") == 3);
    assert_eq!(cluster.member(3).process().host.snapshot_bytes_claimed(), 0);
}

/// The log's disk, with another one mounted at `other`.
#[derive(Debug)]
struct TwoDisks {
    log: MemoryVfs,
    other_free_bytes: u64,
}

impl Vfs for TwoDisks {
    quorate_vfs::forward_vfs!(
        self => self.log; open, create_dir_all, list, rename, remove, sync_dir, random, lock
    );

    fn free_bytes(&self, path: &Path) -> Option<u64> {
        if path == "other" { Some(self.other_free_bytes) } else { self.log.free_bytes(path) }
    }
}

#[test]
fn full_disk_of_the_log_refuses_no_file_on_another_disk() {
    let log = MemoryVfs::new();
    log.set_faults(Faults { capacity_bytes: Some(0), ..Faults::default() });
    let disks = TwoDisks { log, other_free_bytes: RESERVE_BYTES + 10 };
    let reserve = Reserve::new(&(Arc::new(disks) as _), Path::new("data"), SEGMENT_BYTES);
    let [here, there] = ["data/file", "other/file"].map(|it| reserve.limit(Path::new(it), None));
    assert!(!fits(&here, 1) && fits(&there, 10) && !fits(&there, 11));
}
