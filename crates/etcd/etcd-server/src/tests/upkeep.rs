//! What a member does for its operator: alarms, disk space, comparisons, counts.

use std::time::Duration;

use quorate_etcd_api::backend::{Admitted, Backend, MembersChange, MembersError, ServerError};
use quorate_etcd_kv::Command;
use quorate_etcd_member::{CorruptionChecks, ServerConfig};
use quorate_etcd_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, PutRequest,
    alarm_request::AlarmAction,
};
use quorate_vfs::Faults;

use crate::testing::{Cluster, at_level};

fn put(key: u8, bytes: usize) -> Command {
    Command::Put(PutRequest {
        key: vec![key].into(),
        value: vec![key; bytes].into(),
        ..PutRequest::default()
    })
}

/// A cluster with the keys from 1 to `keys`.
fn filled(size: usize, config: &ServerConfig, keys: u8, bytes: usize) -> Cluster {
    let mut cluster =
        Cluster::new(size, &ServerConfig { wal_segment_bytes: Some(2 << 20), ..config.clone() });
    cluster.leader();
    for key in 1..=keys {
        cluster.propose(0, &put(key, bytes)).unwrap();
    }
    cluster
}

/// Deletes the keys from `first` on, and their history.
fn make_room(cluster: &mut Cluster, first: u8) {
    let request =
        DeleteRangeRequest { key: vec![first].into(), range_end: "\0".into(), prev_kv: false };
    cluster.propose(0, &Command::DeleteRange(request)).unwrap();
    let revision = cluster.handle(0).reader().revision();
    cluster
        .propose(0, &Command::Compaction(CompactionRequest { revision, physical: false }))
        .unwrap();
}

fn is_out_of_space(cluster: &Cluster) -> bool {
    cluster.handle(0).reader().is_out_of_space()
}

#[test]
fn the_space_alarm_goes_when_room_was_made_and_one_raised_by_hand_stays() {
    let config = ServerConfig { quota_backend_bytes: 100_000, ..ServerConfig::default() };
    let mut cluster = filled(3, &config, 10, 10_000);
    let handle = cluster.handle(0);
    let nothing = async { Err::<Admitted, _>(ServerError::Stopped) };
    cluster.wait(handle.propose(&put(1, 1), nothing)).unwrap_err();
    cluster.run_until(is_out_of_space);
    cluster.crash(0);
    cluster.pass_ms(10_000);
    assert!(is_out_of_space(&cluster));
    make_room(&mut cluster, 6);
    cluster.run_until(|cluster| !is_out_of_space(cluster));
    cluster.pass_ms(400);
    let action = AlarmAction::Activate.into();
    let alarm = AlarmType::Nospace.into();
    let by_hand = AlarmRequest { action, alarm, member_id: handle.identity().member_id };
    cluster.propose(0, &Command::Alarm(by_hand)).unwrap();
    make_room(&mut cluster, 2);
    cluster.pass_ms(10_000);
    assert!(is_out_of_space(&cluster));
}

#[test]
fn defragmenting_gives_space_back_under_writes_and_readers() {
    // Table files shrink without it.
    let mut cluster = filled(2, &at_level(3), 200, 60_000);
    make_room(&mut cluster, 20);
    let handle = cluster.handle(0);
    let old = handle.reader();
    let before = handle.status().file_bytes;
    let old_hash = old.hash().unwrap();
    let write = |cluster: &mut Cluster| drop(cluster.propose(1, &put(3, 10)).unwrap());
    cluster.wait_while(handle.defragment(), write).unwrap();
    assert!(handle.status().file_bytes < before / 2, "{:?} of {before}", handle.status());
    assert_eq!(old.hash().unwrap(), old_hash);
    cluster.crash_all();
    cluster.pass_ms(5_000);
    let hash = |number| cluster.handle(number).reader().hash().unwrap();
    assert_eq!(hash(0), hash(1));
}

#[test]
fn metric_shows_defragmentation_progress() {
    let in_redb = ServerConfig { defragment_step_bytes: Some(1), ..at_level(3) };
    assert_progress_is_shown(filled(1, &in_redb, 200, 100));
    let in_tables = ServerConfig { memtable_bytes: 4 << 10, ..ServerConfig::default() };
    assert_progress_is_shown(filled(1, &in_tables, 200, 1_000));
}

fn assert_progress_is_shown(mut cluster: Cluster) {
    let handle = cluster.handle(0);
    let mut told = Vec::new();
    let copied_bytes = &handle.0.raft_metrics.defragment_copied_bytes;
    cluster.wait_while(handle.defragment(), |_| told.push(copied_bytes.get())).unwrap();
    told.retain(|bytes| *bytes > 0);
    assert!(told.len() > 1 && told.is_sorted(), "{told:?}");
    assert_eq!(copied_bytes.get(), 0);
}

#[test]
fn defragmenting_does_not_begin_on_a_disk_without_room() {
    let config = ServerConfig { defragment_step_bytes: Some(100), ..ServerConfig::default() };
    let mut cluster = filled(1, &config, 3, 100);
    let disk = cluster.copy_disk(0);
    disk.set_faults(Faults { capacity_bytes: Some(100 << 20), ..Faults::default() });
    cluster.put_back(0, disk.clone());
    let handle = cluster.handle(0);
    let refusal = cluster.wait(handle.defragment()).unwrap_err();
    assert!(format!("{refusal:?}").contains("the disk has"), "{refusal:?}");
    disk.set_faults(Faults::default());
    cluster.wait(handle.defragment()).unwrap();
}

#[test]
fn a_file_that_is_mostly_free_shrinks_unasked() {
    let mut cluster = filled(1, &ServerConfig::default(), 40, 1_000_000);
    // What is written last lies at the end of the file, which can't simply be cut then.
    cluster.propose(0, &put(1, 1_000_000)).unwrap();
    make_room(&mut cluster, 2);
    cluster.run_until(|cluster| cluster.handle(0).status().file_bytes < 8 << 20);
}

#[test]
fn keys_are_counted_anew_after_a_start() {
    let mut cluster = filled(1, &ServerConfig::default(), 9, 1);
    make_room(&mut cluster, 6);
    assert_eq!(cluster.handle(0).key_count(), Some(5));
    cluster.pass_ms(6_000);
    assert_eq!(cluster.handle(0).0.metrics.purged_versions.get(), 4);
    cluster.crash_all();
    cluster.leader();
    assert_eq!(cluster.handle(0).key_count(), None);
    for key in [1, 9] {
        cluster.propose(0, &put(key, 1)).unwrap();
    }
    cluster.run_until(|cluster| cluster.handle(0).key_count() == Some(6));
}

/// Three members, and which of them has just started with the disk of its twin in a cluster that
/// was told other values.
fn diverged(corruption_checks: CorruptionChecks) -> (Cluster, usize) {
    let config = ServerConfig { corruption_checks, ..ServerConfig::default() };
    let [mut cluster, twin] = [10, 11].map(|bytes| {
        let mut cluster = filled(3, &config, 5, bytes);
        make_room(&mut cluster, 5);
        cluster.propose(0, &put(2, bytes)).unwrap();
        cluster.pass_ms(2_000);
        assert!(!cluster.handle(0).reader().is_corrupt());
        cluster
    });
    let odd = if cluster.leader() == 1 { 2 } else { 1 };
    cluster.put_back(odd, twin.copy_disk(odd));
    (cluster, odd)
}

#[test]
#[should_panic(expected = "found data inconsistency with peers")]
fn a_member_that_starts_with_another_history_ends() {
    diverged(CorruptionChecks { at_start: true, ..CorruptionChecks::default() }).0.pass_ms(5_000);
}

#[test]
fn a_member_with_another_history_gets_the_alarm() {
    let second = Duration::from_secs(1);
    let never = CorruptionChecks::default();
    for checks in [
        CorruptionChecks { history_interval: second, ..never },
        CorruptionChecks { compaction_interval: second, ..never },
    ] {
        let (mut cluster, odd) = diverged(checks);
        // Hashes of compactions are kept in memory, and it has just started.
        let revision = cluster.handle(0).reader().revision();
        cluster
            .propose(0, &Command::Compaction(CompactionRequest { revision, physical: false }))
            .unwrap();
        cluster.run_until(|cluster| cluster.handle(0).reader().is_corrupt());
        let member_id = cluster.handle(odd).identity().member_id;
        let expected = AlarmMember { member_id, alarm: AlarmType::Corrupt.into() };
        assert_eq!(cluster.handle(0).reader().alarms().unwrap(), [expected]);
    }
}

#[test]
fn lost_question_does_not_hold_up_later_comparisons() {
    let history_interval = Duration::from_secs(1);
    let (mut cluster, odd) =
        diverged(CorruptionChecks { history_interval, ..CorruptionChecks::default() });
    cluster.cut.insert(odd);
    cluster.pass_ms(2_000);
    assert!(!cluster.handle(0).reader().is_corrupt());
    cluster.cut.clear();
    cluster.pass_ms(10_000);
    assert!(cluster.handle(0).reader().is_corrupt());
}

#[test]
fn a_member_that_lacks_a_revision_gets_the_alarm() {
    let corruption_checks = CorruptionChecks {
        history_interval: Duration::from_secs(1),
        ..CorruptionChecks::default()
    };
    let config = ServerConfig { corruption_checks, ..ServerConfig::default() };
    // The same entries, but the twin's last one deletes nothing.
    let [mut cluster, twin] = [1, 9].map(|key| {
        let mut cluster = filled(3, &config, 2, 1);
        let request = DeleteRangeRequest { key: vec![key].into(), ..DeleteRangeRequest::default() };
        cluster.propose(0, &Command::DeleteRange(request)).unwrap();
        cluster.pass_ms(2_000);
        cluster
    });
    let odd = if cluster.leader() == 1 { 2 } else { 1 };
    cluster.put_back(odd, twin.copy_disk(odd));
    cluster.run_until(|cluster| cluster.handle(0).reader().is_corrupt());
    let alarms = cluster.handle(0).reader().alarms().unwrap();
    assert_eq!(alarms[0].member_id, cluster.handle(odd).identity().member_id);
}

#[test]
fn by_etcds_rule_members_change_only_behind_steady_connections() {
    let config = ServerConfig { changes_need_connections: true, ..ServerConfig::default() };
    let mut cluster = filled(3, &config, 1, 1);
    let handle = cluster.handle(0);
    let others = [1, 2].map(|it| cluster.handle(it).membership().me);
    for peer in others {
        handle.peer_connected(peer);
    }
    let remove = || handle.change_members(MembersChange::Remove(others[0].0));
    assert!(matches!(cluster.wait(remove()), Err(ServerError::Members(MembersError::Unhealthy))));
    cluster.pass_ms(5_000);
    cluster.wait(remove()).unwrap();
}
