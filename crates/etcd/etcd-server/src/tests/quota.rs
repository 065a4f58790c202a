//! What is refused for want of room.

use std::sync::Arc;

use quorate_etcd_api::{
    Front, Settings,
    backend::{Admitted, Backend, ServerError},
    handle::kv,
};
use quorate_etcd_kv::{Command, RequestError};
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::PutRequest;

use crate::testing::Cluster;

/// Each refusal once proposed an alarm and wrote a line: without a quorum as many as clients could
/// ask for, until there was no room for other proposals.
#[test]
fn one_alarm_is_raised_however_many_are_refused() {
    let config = ServerConfig { quota_backend_bytes: 1, ..ServerConfig::default() };
    let mut cluster = Cluster::new(3, &config);
    let leader = cluster.leader();
    cluster.pass_ms(300);
    cluster.cut = (0..3).collect();
    let handle = cluster.handle(leader);
    let put = Command::Put(PutRequest { key: "k".into(), ..PutRequest::default() });
    for _ in 0..100 {
        let nothing = async { Err::<Admitted, _>(ServerError::Stopped) };
        let refused = cluster.wait(handle.propose(&put, nothing));
        assert!(matches!(refused, Err(ServerError::Request(RequestError::NoSpace))), "{refused:?}");
    }
    assert!(handle.0.pending.len() <= 2, "{} wait", handle.0.pending.len());
    cluster.cut.clear();
    cluster.pass_ms(1_000);
    assert!(handle.reader().is_out_of_space());
}

/// A few bytes that keep a large value write it again: they once did so past every quota.
#[test]
fn a_value_that_is_kept_counts_as_what_it_writes() {
    let config = ServerConfig { quota_backend_bytes: 3 << 20, ..ServerConfig::default() };
    let mut cluster = Cluster::new(1, &config);
    cluster.leader();
    let front = Arc::new(Front::new(cluster.handle(0), Settings::default(), Arc::default()));
    let large =
        PutRequest { key: "k".into(), value: vec![7; 1 << 20].into(), ..PutRequest::default() };
    let kept = PutRequest { key: "k".into(), ignore_value: true, ..PutRequest::default() };
    cluster.wait(kv::put(&front, large)).unwrap();
    cluster.wait(kv::put(&front, kept.clone())).unwrap();
    let refused = cluster.wait(kv::put(&front, kept));
    assert!(matches!(refused, Err(ServerError::Request(RequestError::NoSpace))), "{refused:?}");
}
