//! The size limits of `quorate ctl`'s requests and responses.

use quorate_etcd_proto::{
    etcdserverpb::{
        PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader, TxnResponse,
        WatchResponse,
    },
    mvccpb::{Event, KeyValue},
};

use crate::{
    fake_etcd::{FakeEtcd, Script},
    process::{Program, ctl},
};

/// A response with a kilobyte at the key `k`, and more keys to follow.
fn page() -> Script {
    let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
    let pair = KeyValue { key: "k".into(), value: vec![b'v'; 1_000].into(), ..KeyValue::default() };
    Script::done(&[RangeResponse { header, kvs: vec![pair], more: true, count: 2 }])
}

#[test]
fn ctl_takes_no_answer_beyond_its_limit() {
    let server = FakeEtcd::start([page(), page()]);
    ctl(&server.endpoint, &["--max-recv-bytes=1100", "get", "k"]).unwrap();
    let problem = ctl(&server.endpoint, &["--max-recv-bytes=900", "get", "k"]).unwrap_err();
    assert!(problem.contains("900"), "{problem}");
}

#[test]
fn watch_ends_at_an_event_beyond_its_limit() {
    let pair = KeyValue { key: "k".into(), value: vec![b'v'; 1_000].into(), ..KeyValue::default() };
    let events = vec![Event { kv: Some(pair), ..Event::default() }];
    let server = FakeEtcd::start([Script::done(&[
        WatchResponse { created: true, ..WatchResponse::default() },
        WatchResponse { events, ..WatchResponse::default() },
    ])]);
    let problem = ctl(&server.endpoint, &["--max-recv-bytes=900", "watch", "k"]).unwrap_err();
    assert!(problem.contains("900 bytes; raise --max-recv-bytes"), "{problem}");
}

#[test]
fn ctl_sends_no_request_beyond_its_limit() {
    let server = FakeEtcd::start([Script::done(&[PutResponse::default()])]);
    let put =
        |bytes| ctl(&server.endpoint, &["--max-request-bytes=900", "put", "k", &"v".repeat(bytes)]);
    let problem = put(1_000).unwrap_err();
    assert!(problem.contains("900"), "{problem}");
    put(800).unwrap();
    assert_eq!(server.called::<PutRequest>().1.value.len(), 800);
}

#[test]
fn a_mirror_reads_its_keys_in_pages_of_one_revision() {
    let source = FakeEtcd::start([page()]);
    let copy = FakeEtcd::start([Script::done(&[TxnResponse::default()])]);
    let _mirror =
        Program::start(&["ctl", "--endpoints", &source.endpoint, "make-mirror", &copy.endpoint]);
    let [first, next] = [(); 2].map(|()| source.called::<RangeRequest>().1);
    assert_eq!(first.limit, 1_000);
    assert_eq!(next, RangeRequest { key: "k\0".into(), revision: 7, ..first });
}
