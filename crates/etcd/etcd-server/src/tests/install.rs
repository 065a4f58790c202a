//! What clients see of a follower that installs a snapshot.

use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::{Command, Reader};
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_node::Scope;
use quorate_vfs::Faults;

use crate::SYSTEM_GROUP;
use crate::testing::Cluster;

/// Two members that know of 40 keys, of as many bytes each, and one that was cut off since the
/// fifth: leader and follower. The log is compacted, and the partition has healed.
fn one_behind(value_bytes: usize) -> (Cluster, usize, usize) {
    let config =
        ServerConfig { snapshot_count: 10, snapshot_catchup_entries: 1, ..ServerConfig::default() };
    let mut cluster = Cluster::new(3, &config);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    for key in 1..=40_u8 {
        if key == 6 {
            cluster.pass_ms(200);
            cluster.cut.insert(follower);
        }
        let value = vec![key; value_bytes].into();
        let request = PutRequest { key: vec![key].into(), value, ..PutRequest::default() };
        cluster.propose(leader, &Command::Put(request)).unwrap();
    }
    // The log is cut behind the next checkpoint of the state.
    cluster.pass_ms(6_000);
    cluster.cut.clear();
    (cluster, leader, follower)
}

fn count(reader: &Reader) -> i64 {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    reader.range(&all).unwrap().count
}

/// The member misses more entries than `--snapshot-count`.
#[test]
fn short_absence_needs_no_snapshot_and_a_low_disk_shortens_the_log() {
    let config = ServerConfig::default();
    let mut cluster = Cluster::new(3, &config);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let put = |key: u16| {
        Command::Put(PutRequest { key: key.to_be_bytes().to_vec().into(), ..PutRequest::default() })
    };
    cluster.cut.insert(follower);
    for key in 1..=11_000 {
        if key % 500 == 0 {
            cluster.propose(leader, &put(key)).unwrap();
        } else {
            cluster.handle(leader).0.propose(&put(key), Scope::Anywhere, None);
        }
    }
    cluster.pass_ms(6_000);
    cluster.cut.clear();
    let revision = cluster.handle(leader).reader().revision();
    cluster.run_until(|cluster| cluster.handle(follower).reader().revision() == revision);
    cluster.pass_ms(6_000);
    let compacted = |cluster: &Cluster| {
        [leader, follower].map(|it| cluster.members[it].raft.view(SYSTEM_GROUP).unwrap().compacted)
    };
    assert!(compacted(&cluster).iter().all(|last| last.index.0 < 100));

    config.disk.keys.observe(150_000, 100_000);
    cluster.run_until(|cluster| compacted(cluster).iter().all(|last| last.index.0 > 10_000));
}

/// A reader of the old state keeps its view for as long as it needs.
#[test]
fn a_reader_outlives_the_state_that_a_snapshot_replaces() {
    let (mut cluster, leader, follower) = one_behind(0);
    let before = cluster.handle(follower).reader();
    let cut_at = cluster.members[leader].raft.view(SYSTEM_GROUP).unwrap().compacted.index;
    cluster.pass_ms(5_000);
    let installed = cluster.members[follower].raft.view(SYSTEM_GROUP).unwrap().compacted.index;
    assert!(installed >= cut_at && cut_at.0 > 20, "no snapshot was needed");
    assert_eq!(count(&cluster.handle(follower).reader()), 40);
    assert_eq!(count(&before), 5);
}

#[test]
fn snapshot_without_room_is_a_finding_until_it_is_installed() {
    let (mut cluster, _, follower) = one_behind(200_000);
    let disk = cluster.copy_disk(follower);
    let capacity_bytes = 1 << 40;
    disk.set_faults(Faults { capacity_bytes: Some(capacity_bytes), ..Faults::default() });
    cluster.put_back(follower, disk);
    let handle = cluster.handle(follower);
    let is_reported = || {
        let findings = handle.0.metrics.subsystems.examine().findings;
        findings.iter().any(|it| it.code == "snapshot-no-room")
    };
    handle.0.host.keep_free_of_snapshots(capacity_bytes);
    assert!(!is_reported());
    cluster.pass_ms(3_000);
    assert!(is_reported());
    let asked_ms = cluster.now_ms();
    let refusal = cluster.wait(handle.ready()).unwrap_err();
    assert!(refusal.to_string().contains("no room"), "{refusal}");
    assert_eq!(cluster.now_ms(), asked_ms);
    handle.0.host.keep_free_of_snapshots(1);
    cluster.run_until(|_| count(&handle.reader()) == 40);
    assert!(!is_reported());
}

/// Its sender once sent the rest of it, which was of no use, until it gave up after 40 s.
#[test]
fn a_receiver_that_starts_again_gets_another_snapshot_at_once() {
    let (mut cluster, leader, follower) = one_behind(200_000);
    let receives = |cluster: &Cluster| cluster.handle(follower).0.replica.receives_snapshot();
    while !receives(&cluster) {
        cluster.step();
    }
    // The sender hears that the first chunk is there.
    cluster.pass_ms(2);
    assert!(receives(&cluster), "all of it came at once");
    // It hears of its leader again before chunks come again.
    cluster.cut.insert(follower);
    cluster.crash(follower);
    cluster.pass_ms(500);
    cluster.cut.clear();
    cluster.pass_ms(5_000);
    assert_eq!(count(&cluster.handle(follower).reader()), 40);
    assert_eq!(cluster.handle(leader).held().iter().map(|(_, held)| held).sum::<usize>(), 0);
}
