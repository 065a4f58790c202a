//! What compaction left goes, also where the apply side is never idle.

use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::{Command, RequestError};
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::{CompactionRequest, PutRequest};

use crate::{maintenance::corruption, testing::Cluster};

fn put(cluster: &mut Cluster, round: u64) {
    let request = PutRequest {
        key: (round % 8).to_be_bytes().to_vec().into(),
        value: round.to_be_bytes().to_vec().into(),
        ..PutRequest::default()
    };
    cluster.propose(0, &Command::Put(request)).unwrap();
}

/// An apply side that finds something new in each round never has an idle one.
#[test]
fn a_busy_apply_side_purges_too() {
    let mut cluster =
        Cluster::new(1, &ServerConfig { memtable_bytes: 10_000, ..ServerConfig::default() });
    cluster.leader();
    (0..1_500).for_each(|round| put(&mut cluster, round));
    let full = cluster.members[0].handle.status().db_size_bytes;
    cluster.busy = true;
    let request = CompactionRequest { revision: 1_501, physical: false };
    cluster.propose(0, &Command::Compaction(request)).unwrap();
    (0..1_500).for_each(|round| put(&mut cluster, round));
    let left = cluster.members[0].handle.status().db_size_bytes;
    assert!(left < full + full / 4, "{left} bytes after as many puts again, {full} before");
    let refused = cluster.handle(0).reader().hash_kv(100).unwrap_err();
    assert!(matches!(refused, quorate_etcd_kv::ReadError::Request(RequestError::Compacted)));
}

#[test]
fn compactions_of_a_large_state_are_hashed_only_for_a_leader_that_compares_them() {
    let mut cluster = Cluster::new(1, &ServerConfig::default());
    cluster.leader();
    let handle = cluster.handle(0);
    let is_hashed = |cluster: &mut Cluster| {
        put(cluster, 0);
        let revision = handle.reader().revision();
        let before = handle.reader().hash_kv(revision).unwrap();
        let request = CompactionRequest { revision, physical: false };
        cluster.propose(0, &Command::Compaction(request)).unwrap();
        cluster.wait(handle.purged(revision)).unwrap();
        handle.compaction_hash(revision).inspect(|kept| assert_eq!(*kept, before)).is_some()
    };
    assert!(is_hashed(&mut cluster));
    for key in 0..34 {
        let key = vec![key].into();
        let value = vec![7; 1 << 19].into();
        let request = PutRequest { key, value, ..PutRequest::default() };
        cluster.propose(0, &Command::Put(request)).unwrap();
    }
    assert!(!is_hashed(&mut cluster));
    corruption::hash(&handle.0, handle.reader().compact_revision(), drop);
    assert!(is_hashed(&mut cluster));
}
