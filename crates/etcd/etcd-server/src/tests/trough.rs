//! Work that waits for a trough of the load.

use std::{sync::Arc, time::Duration};

use quorate_etcd_api::{Front, Settings, backend::Backend, handle::kv};
use quorate_etcd_member::{AutoCompaction, ServerConfig};
use quorate_etcd_proto::etcdserverpb::PutRequest;

use crate::testing::Cluster;

#[test]
fn automatic_compaction_waits_for_the_trough() {
    let auto_compaction = AutoCompaction::Periodic(Duration::from_secs(1));
    let mut cluster = Cluster::new(1, &ServerConfig { auto_compaction, ..ServerConfig::default() });
    cluster.leader();
    let handle = cluster.handle(0);
    handle.set_trough_in(Duration::from_mins(30));
    let front = Arc::new(Front::new(handle.clone(), Settings::default(), Arc::default()));
    let put = PutRequest { key: "k".into(), ..PutRequest::default() };
    cluster.wait(kv::put(&front, put)).unwrap();
    cluster.pass_ms(3_000);
    assert!(handle.reader().compact_revision() < 2);
    handle.set_trough_in(Duration::ZERO);
    cluster.pass_ms(1_500);
    assert_eq!(handle.reader().compact_revision(), 2);
}
