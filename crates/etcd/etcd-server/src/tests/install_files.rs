//! Which members get a snapshot as table files, and what they hold afterwards.

use std::{cell::Cell, ops::Range, sync::Arc};

use quorate_etcd_api::{
    Front, Settings,
    backend::{Backend, MembersChange},
    in_process,
};
use quorate_etcd_kv::Command;
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, PutRequest, WatchCreateRequest, WatchRequest,
    WatchResponse, watch_request::RequestUnion,
};
use quorate_vfs::Faults;
use tokio_stream::StreamExt;

use crate::testing::{Cluster, at_level};

const LEASE: i64 = 7;
const CAPACITY_BYTES: u64 = 1 << 40;

fn put(cluster: &mut Cluster, keys: Range<u8>, value_bytes: usize) {
    let leader = cluster.leader();
    for key in keys {
        let value = vec![key; value_bytes].into();
        let key = vec![key].into();
        let request = PutRequest { key, value, lease: LEASE, ..PutRequest::default() };
        cluster.propose(leader, &Command::Put(request)).unwrap();
    }
}

/// Members with keys of several chunks under a lease, and with a compacted log.
fn filled(size: usize, config: ServerConfig) -> Cluster {
    let config = ServerConfig { snapshot_count: 10, snapshot_catchup_entries: 1, ..config };
    let mut cluster = Cluster::new(size, &config);
    let leader = cluster.leader();
    cluster.pass_ms(1_000);
    let grant = Command::LeaseGrant(LeaseGrantRequest { ttl: 600, id: LEASE });
    cluster.propose(leader, &grant).unwrap();
    put(&mut cluster, 1..31, 80_000);
    cluster.pass_ms(6_000);
    cluster
}

/// Adds a learner to a cluster of one, and starts it.
fn join(cluster: &mut Cluster) -> usize {
    let peer_urls = vec!["http://m1:2380".to_owned()];
    let add = MembersChange::Add { peer_urls, is_learner: true, is_witness: false };
    let handle = cluster.handle(0);
    cluster.wait(handle.change_members(add)).unwrap();
    cluster.join(0)
}

fn has_file(cluster: &Cluster, number: usize, suffix: &str) -> bool {
    cluster.disk(number).files().iter().any(|(path, _)| path.to_string_lossy().ends_with(suffix))
}

/// Gives the member a large disk, of which snapshots must leave `bytes` free.
fn keep_free(cluster: &Cluster, number: usize, bytes: u64) {
    let faults = Faults { capacity_bytes: Some(CAPACITY_BYTES), ..Faults::default() };
    cluster.disk(number).set_faults(faults);
    cluster.handle(number).0.host.keep_free_of_snapshots(bytes);
}

/// Runs until the member has the leader's state. Returns whether it got table files.
fn catch_up(cluster: &mut Cluster, number: usize) -> bool {
    let leader = cluster.leader();
    let got_files = Cell::new(false);
    let own = cluster.handle(number);
    let other = cluster.handle(leader);
    cluster.run_until(|cluster| {
        got_files.set(got_files.get() || has_file(cluster, number, ".table.incoming"));
        own.reader().applied() == other.reader().applied()
    });
    assert_eq!(own.reader().hash_kv(0).unwrap(), other.reader().hash_kv(0).unwrap());
    assert_eq!(own.reader().hash().unwrap(), other.reader().hash().unwrap());
    if got_files.get() {
        assert_eq!(own.status().db_size_bytes, other.status().db_size_bytes);
    }
    assert_eq!(own.reader().leases().unwrap().len(), 1);
    assert!(!has_file(cluster, number, ".incoming"));
    got_files.get()
}

/// At level 4 the files are not compressed, and take several chunks.
#[test]
fn joiner_gets_table_files_and_the_unflushed_writes() {
    for config in [at_level(4), ServerConfig::default()] {
        let mut cluster = filled(1, config);
        put(&mut cluster, 25..35, 100);
        let joiner = join(&mut cluster);
        // The install waits, so that these writes come by the log.
        cluster.hung.insert(joiner);
        cluster.run_until(|cluster| has_file(cluster, joiner, ".table.incoming"));
        put(&mut cluster, 30..40, 100);
        cluster.hung.clear();
        assert!(catch_up(&mut cluster, joiner));
        cluster.crash(joiner);
        assert!(!catch_up(&mut cluster, joiner));
        cluster.pass_ms(1_000);
        assert_eq!(cluster.handle(0).held().iter().map(|(_, held)| held).sum::<usize>(), 0);
        assert_eq!(cluster.handle(0).0.state.sizes.held_for_views(), 0);
    }
}

#[test]
fn sender_in_redb_sends_pairs() {
    let mut cluster = filled(1, at_level(3));
    let joiner = join(&mut cluster);
    assert!(!catch_up(&mut cluster, joiner));
}

#[test]
fn member_with_most_of_the_state_gets_the_difference() {
    for (value_bytes, gets_files) in [(100, false), (120_000, true)] {
        let mut cluster = filled(3, at_level(4));
        let behind = (cluster.leader() + 1) % 3;
        cluster.cut.insert(behind);
        put(&mut cluster, 1..31, value_bytes);
        cluster.pass_ms(6_000);
        cluster.cut.clear();
        cluster.run_until(|cluster| cluster.handle(behind).0.replica.receives_snapshot());
        assert_eq!(catch_up(&mut cluster, behind), gets_files);
    }
}

#[test]
fn joiner_whose_disk_fills_keeps_no_files_and_is_sent_them_again() {
    let mut cluster = filled(1, at_level(4));
    let joiner = join(&mut cluster);
    cluster.run_until(|cluster| has_file(cluster, joiner, ".table.incoming"));
    let used: u64 = cluster.disk(joiner).files().iter().map(|(_, bytes)| bytes).sum();
    cluster.disk(joiner).set_faults(Faults { capacity_bytes: Some(used), ..Faults::default() });
    cluster.run_until(|cluster| !has_file(cluster, joiner, ".incoming"));
    assert_eq!(cluster.handle(joiner).reader().applied().index, 0);
    cluster.disk(joiner).set_faults(Faults::default());
    assert!(catch_up(&mut cluster, joiner));
}

#[test]
fn damaged_table_is_reported_by_the_sender_and_reaches_no_joiner() {
    let mut cluster = filled(1, at_level(4));
    let tables = cluster.disk(0).files().into_iter();
    let tables = tables.filter(|(path, _)| path.extension().is_some_and(|it| it == "table"));
    let (path, size_bytes) = tables.max_by_key(|(_, size_bytes)| *size_bytes).unwrap();
    // Behind the pairs of the first chunk.
    cluster.disk(0).flip(&path, size_bytes - 100_000, 1);
    let joiner = join(&mut cluster);
    let sender = cluster.handle(0);
    cluster.run_until(|_| sender.reader().damage().is_some());
    let damage = sender.reader().damage().unwrap().to_string();
    assert!(damage.contains(&format!("{}: corrupt", path.display())), "{damage}");
    assert_eq!(cluster.handle(joiner).reader().applied().index, 0);
}

#[test]
fn sender_without_room_for_its_memtables_sends_pairs() {
    let mut cluster = filled(1, at_level(4));
    keep_free(&cluster, 0, CAPACITY_BYTES / 2);
    let joiner = join(&mut cluster);
    assert!(!catch_up(&mut cluster, joiner));
}

#[test]
fn joiner_without_room_for_one_form_asks_for_the_other() {
    for refuses_pairs_too in [false, true] {
        let mut cluster = filled(1, at_level(4));
        let joiner = join(&mut cluster);
        let refuse = |cluster: &mut Cluster, suffix| {
            cluster.run_until(|cluster| has_file(cluster, joiner, suffix));
            keep_free(cluster, joiner, CAPACITY_BYTES);
            cluster.run_until(|cluster| !has_file(cluster, joiner, ".incoming"));
            assert!(cluster.handle(joiner).0.replica.snapshot_without_room().is_some());
            keep_free(cluster, joiner, 1);
        };
        refuse(&mut cluster, ".table.incoming");
        if refuses_pairs_too {
            refuse(&mut cluster, "snapshot.incoming");
        }
        assert_eq!(catch_up(&mut cluster, joiner), refuses_pairs_too);
    }
}

#[test]
fn open_watch_gets_the_events_in_installed_files_or_their_compaction() {
    for is_compacted in [false, true] {
        let mut cluster = filled(3, at_level(4));
        let leader = cluster.leader();
        let behind = (leader + 1) % 3;
        let front = Front::new(cluster.handle(behind), Settings::default(), Arc::default());
        let key = vec![5].into();
        let range_end = vec![7].into();
        let create = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::once(request).chain(tokio_stream::pending());
        let call = in_process::call(&front, "/etcdserverpb.Watch/Watch", None, requests);
        let mut replies = cluster.wait(call).unwrap();
        let mut next = |cluster: &mut Cluster| -> WatchResponse {
            cluster.wait(replies.message()).unwrap().unwrap()
        };
        assert!(next(&mut cluster).created);

        let start = cluster.handle(leader).reader().revision();
        cluster.cut.insert(behind);
        put(&mut cluster, 1..31, 200_000);
        let revision = start + 30;
        if is_compacted {
            let compaction = CompactionRequest { revision, physical: false };
            cluster.propose(leader, &Command::Compaction(compaction)).unwrap();
        }
        cluster.pass_ms(6_000);
        cluster.cut.clear();
        cluster.run_until(|cluster| has_file(cluster, behind, ".table.incoming"));
        cluster.run_until(|cluster| cluster.handle(behind).reader().revision() == revision);
        if is_compacted {
            let response = next(&mut cluster);
            assert!(response.canceled && response.events.is_empty());
            assert_eq!(response.compact_revision, revision);
            continue;
        }
        put(&mut cluster, 5..6, 100);
        let mut seen = Vec::new();
        while seen.len() < 3 {
            let pairs = next(&mut cluster).events.into_iter().map(|event| event.kv.unwrap());
            seen.extend(pairs.map(|it| (it.key[0], it.mod_revision - start, it.value.len())));
        }
        assert_eq!(seen, [(5, 5, 200_000), (6, 6, 200_000), (5, 31, 100)]);
    }
}
