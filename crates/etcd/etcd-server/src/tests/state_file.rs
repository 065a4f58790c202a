//! What clients keep of old states is bounded by what the file of the state may take.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, Waker},
};

use quorate_etcd_api::{
    Front, Settings,
    backend::{Backend, ServerError},
    handle::{range_stream::range_stream, snapshot::snapshot},
};
use quorate_etcd_kv::Command;
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::{
    CompactionRequest, PutRequest, RangeRequest, SnapshotRequest,
};
use tokio_stream::{Stream, StreamExt};

use crate::testing::{Cluster, at_level};

const QUOTA_BYTES: u64 = 1 << 20;
const VALUE_BYTES: usize = 20_000;

/// A value that table files cannot compress.
fn noise(mut state: u64) -> Vec<u8> {
    let mut value = Vec::with_capacity(VALUE_BYTES);
    while value.len() < VALUE_BYTES {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(7);
        value.extend_from_slice(&state.to_le_bytes());
    }
    value
}

/// Writes ten keys anew so many times, and forgets what they were.
fn overwrite(cluster: &mut Cluster, rounds: u64) {
    for round in 0..rounds * 10 {
        let request = PutRequest {
            key: vec![u8::try_from(round % 10).unwrap()].into(),
            value: noise(cluster.now_ms()).into(),
            ..PutRequest::default()
        };
        cluster.propose(0, &Command::Put(request)).unwrap();
        let revision = cluster.handle(0).reader().revision();
        if round % 10 == 9 {
            let request = CompactionRequest { revision, physical: false };
            cluster.propose(0, &Command::Compaction(request)).unwrap();
        }
    }
    // A checkpoint frees the space that no view pins.
    cluster.pass_ms(6_000);
}

fn file_bytes(cluster: &Cluster) -> u64 {
    cluster.members[0].handle.status().file_bytes
}

fn next<S: Stream>(stream: S) -> Poll<Option<S::Item>> {
    pin!(stream).poll_next(&mut Context::from_waker(Waker::noop()))
}

/// One that stood still for 100 s once kept its state while the file grew from 71 to 286 MB, past a
/// quota of 40.
#[test]
fn a_client_that_stands_still_does_not_make_the_file_grow_for_ever() {
    let config = ServerConfig { quota_backend_bytes: QUOTA_BYTES, ..at_level(3) };
    let mut cluster = Cluster::new(1, &config);
    cluster.leader();
    overwrite(&mut cluster, 10);
    let front = Arc::new(Front::new(cluster.handle(0), Settings::default(), Arc::default()));
    let all = RangeRequest {
        key: vec![0].into(),
        range_end: vec![255].into(),
        ..RangeRequest::default()
    };
    let mut dripping = cluster.wait(range_stream(&front, all.clone())).unwrap();
    let mut stalled = cluster.wait(snapshot(&front, SnapshotRequest {})).unwrap();
    cluster.wait(stalled.next()).unwrap().unwrap();
    assert_eq!(cluster.handle(0).views().len(), 2);
    let mut most_bytes = 0;
    for _ in 0..12 {
        overwrite(&mut cluster, 10);
        most_bytes = most_bytes.max(file_bytes(&cluster));
    }
    assert!(most_bytes > 2 * QUOTA_BYTES, "{most_bytes}: too little was written");
    assert!(most_bytes <= 5 * QUOTA_BYTES, "{most_bytes}: a file grows to twice its size");
    assert!(matches!(next(&mut stalled), Poll::Ready(Some(Err(ServerError::ViewTakenBack)))));
    assert!(matches!(next(&mut dripping), Poll::Ready(Some(Err(ServerError::ViewTakenBack)))));
}

#[test]
fn clients_that_stand_still_do_not_keep_memtables_without_bound() {
    let config = ServerConfig { memtable_bytes: 2 * VALUE_BYTES, ..ServerConfig::default() };
    let mut cluster = Cluster::new(1, &config);
    cluster.leader();
    let front = Arc::new(Front::new(cluster.handle(0), Settings::default(), Arc::default()));
    let mut streams = Vec::new();
    for _ in 0..200 {
        let put = PutRequest {
            key: "k".into(),
            value: vec![7; VALUE_BYTES].into(),
            ..PutRequest::default()
        };
        cluster.propose(0, &Command::Put(put)).unwrap();
        let get = RangeRequest { key: "k".into(), ..RangeRequest::default() };
        streams.push(cluster.wait(range_stream(&front, get)).unwrap());
        cluster.pass_ms(20);
    }
    let is_taken =
        |stream| matches!(next(stream), Poll::Ready(Some(Err(ServerError::ViewTakenBack))));
    let taken: Vec<bool> = streams.iter_mut().map(is_taken).collect();
    assert!(taken[..50].iter().all(|is| *is) && !taken[199], "{taken:?}");
}

/// One member whose state is in table files.
fn in_tables(config: &ServerConfig) -> (Cluster, Arc<Front>) {
    let mut cluster = Cluster::new(1, config);
    cluster.leader();
    cluster.pass_ms(1_000);
    let front = Arc::new(Front::new(cluster.handle(0), Settings::default(), Arc::default()));
    (cluster, front)
}

#[test]
fn only_the_table_files_that_streams_retain_count_against_them() {
    let config = ServerConfig { quota_backend_bytes: QUOTA_BYTES, ..ServerConfig::default() };
    let (mut cluster, front) = in_tables(&config);
    let open = |cluster: &mut Cluster| {
        let mut backup = cluster.wait(snapshot(&front, SnapshotRequest {})).unwrap();
        cluster.wait(backup.next()).unwrap().unwrap();
        backup
    };
    overwrite(&mut cluster, 1);
    let mut backup = open(&mut cluster);
    // Files that no stream retains, such as dead versions that the engine has not dropped yet.
    cluster.handle(0).0.state.sizes.total.store(9 * QUOTA_BYTES, Relaxed);
    cluster.pass_ms(1_000);
    assert_eq!(file_bytes(&cluster), 9 * QUOTA_BYTES);
    while let Some(piece) = cluster.wait(backup.next()) {
        piece.unwrap();
    }

    let mut stalled = Vec::new();
    for _ in 0..14 {
        stalled.push(open(&mut cluster));
        overwrite(&mut cluster, 1);
        // The call itself would wait for the streams.
        let handle = cluster.handle(0);
        let _ = pin!(handle.defragment()).poll(&mut Context::from_waker(Waker::noop()));
        cluster.pass_ms(100);
    }
    assert!(matches!(next(&mut stalled[0]), Poll::Ready(Some(Err(ServerError::ViewTakenBack)))));
}
