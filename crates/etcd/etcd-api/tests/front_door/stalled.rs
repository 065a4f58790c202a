//! Clients that stop reading or cancel their request must not delay other clients.

use std::{
    future::Future,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc,
        mpsc::{Receiver, channel},
    },
    task::{Context, Poll, Waker},
};

use prost::Message;
use quorate_etcd_api::{
    Front, Limits, Load, Settings,
    backend::{Backend, ServerError},
    handle::{kv, watch::WatchSession},
};
use quorate_etcd_kv::{Command, watch::WatchLimits};
use quorate_etcd_proto::etcdserverpb::{
    PutRequest, RangeRequest, WatchCancelRequest, WatchCreateRequest, WatchRequest,
    watch_request::RequestUnion,
};
use quorate_etcd_proto::grpc::kv_client::KvClient;
use tokio_stream::{Stream, StreamExt};

use crate::{
    raw::{Connection, DATA, END_HEADERS, END_STREAM, End, HEADERS, call, frame, message},
    server::{Home, Memory},
};

/// A watch needs three turns to read so many revisions.
const KEYS: u32 = 3000;

/// A hundred steps a slice, and one at a time.
fn settings() -> Settings {
    let limits = Limits {
        slice_steps: 100,
        slices_at_once: 1,
        range_kept_bytes_max: 1000,
        partial_bytes_max: 3000,
        ..Limits::default()
    };
    Settings { limits, ..Settings::default() }
}

fn fill(server: &Memory) {
    for number in 0..KEYS {
        let key = format!("k{number:04}").into();
        server.apply(&Command::Put(PutRequest { key, ..PutRequest::default() })).unwrap();
    }
}

/// A request that takes many slices.
fn count() -> RangeRequest {
    RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        count_only: true,
        ..RangeRequest::default()
    }
}

fn watch_from_the_start() -> WatchRequest {
    let create =
        WatchCreateRequest { key: "k0000".into(), start_revision: 1, ..Default::default() };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// Sends a call with one message, which is the last if `flags` say so.
fn ask(connection: &mut Connection, path: &str, flags: u8, request: &[u8]) {
    let head = frame(HEADERS, END_HEADERS, 1, &call(path, "x", &[]));
    connection.send(&[head, frame(DATA, flags, 1, &message(0, request))].concat());
}

/// Asserts that another client's count finishes while a client has a zero window for its response.
fn assert_others_go_on(address: SocketAddr, path: &str, flags: u8, request: &[u8]) {
    let mut stalled = Connection::with_room(address, 0);
    ask(&mut stalled, path, flags, request);
    stalled.head();
    let mut other = Connection::open(address);
    ask(&mut other, "/etcdserverpb.KV/Range", END_STREAM, &count().encode_to_vec());
    assert!(matches!(other.end_of(1), End::Bytes(1..)), "{path}");
    drop(stalled);
}

#[test]
fn a_streamed_range_whose_client_takes_nothing_keeps_no_turn() {
    let home = Home::with(settings(), WatchLimits::default());
    fill(&home.server);
    let three =
        RangeRequest { key: "k0000".into(), range_end: "k0003".into(), ..RangeRequest::default() };
    let stream = "/etcdserverpb.KV/RangeStream";
    assert_others_go_on(home.address, stream, END_STREAM, &three.encode_to_vec());
}

#[test]
fn a_watch_whose_client_takes_nothing_keeps_no_turn() {
    let home = Home::with(settings(), WatchLimits::default());
    fill(&home.server);
    let watch = watch_from_the_start().encode_to_vec();
    assert_others_go_on(home.address, "/etcdserverpb.Watch/Watch", 0, &watch);
}

/// Requests as the test sends them.
struct Requests(Receiver<WatchRequest>);

impl Stream for Requests {
    type Item = Result<WatchRequest, ServerError>;

    fn poll_next(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.try_recv().map_or(Poll::Pending, |request| Poll::Ready(Some(Ok(request))))
    }
}

fn slices(front: &Front) -> Load {
    front.loads().into_iter().find(|(name, _)| *name == "slices").unwrap().1
}

/// Polled by hand, so that the watch is canceled while it waits.
#[test]
fn a_watch_that_is_canceled_waits_for_no_turn() {
    let server = Memory::new(WatchLimits::default());
    fill(&server);
    let front = Arc::new(Front::new(server, settings(), Arc::default()));
    let cx = &mut Context::from_waker(Waker::noop());
    let mut one = Box::pin(kv::range(&front, count()));
    assert!(one.as_mut().poll(cx).is_pending());
    let (requests, received) = channel();
    let mut session = WatchSession::new(&front, Requests(received));
    requests.send(watch_from_the_start()).unwrap();
    assert!(Pin::new(&mut session).poll_next(cx).is_pending());
    assert_eq!(slices(&front), Load { used: 1, waiting: 1 });
    let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 });
    requests.send(WatchRequest { request_union: Some(cancel) }).unwrap();
    for expected in [(true, false), (false, true)] {
        let Poll::Ready(Some(response)) = Pin::new(&mut session).poll_next(cx) else {
            panic!("no answer")
        };
        let response = response.unwrap();
        assert_eq!((response.created, response.canceled), expected);
    }
    assert_eq!(slices(&front), Load { used: 1, waiting: 0 });
    drop(one);
    assert_eq!(slices(&front), Load::default());
}

#[tokio::test]
async fn a_range_that_is_read_twice_is_the_same_answer_and_keeps_no_turn() {
    let home = Home::with(settings(), WatchLimits::default());
    fill(&home.server);
    let all = RangeRequest { count_only: false, ..count() };
    assert_others_go_on(home.address, "/etcdserverpb.KV/Range", END_STREAM, &all.encode_to_vec());
    let mut client = KvClient::new(home.channel().await);
    for (limit, sort_order) in [(0, 0), (2000, 0), (13, 1), (0, 2)] {
        let request = RangeRequest { limit, sort_order, ..all.clone() };
        // Both passes must read one state, the one that the header names. This put comes between
        // them, unless a check of the caller has read the state first.
        let later = PutRequest {
            key: "k1500".into(),
            value: format!("{limit}").into(),
            ..PutRequest::default()
        };
        home.server.apply_after_next_read(Command::Put(later));
        let found = client.range(request.clone()).await.unwrap().into_inner();
        let revision = found.header.as_ref().unwrap().revision;
        let expected = home.server.reader().range(&RangeRequest { revision, ..request }).unwrap();
        assert_eq!((found.more, found.count), (expected.more, expected.count));
        assert!(found.kvs == expected.kvs, "limit {limit}, order {sort_order}");
    }
}

#[test]
fn requests_that_never_end_take_bounded_room() {
    let home = Home::with(settings(), WatchLimits::default());
    let put = PutRequest { key: "k".into(), value: vec![0; 3000].into(), ..PutRequest::default() };
    let whole = message(0, &put.encode_to_vec());
    let mut connection = Connection::open(home.address);
    for stream in [1, 3] {
        let head = frame(HEADERS, END_HEADERS, stream, &call("/etcdserverpb.KV/Put", "x", &[]));
        connection.send(&[head, frame(DATA, 0, stream, &whole[..2000])].concat());
    }
    // Nothing else is answered before it has come whole.
    connection.head();
    let mut other = Connection::open(home.address);
    ask(&mut other, "/etcdserverpb.KV/Put", END_STREAM, &put.encode_to_vec());
    assert!(matches!(other.end_of(1), End::Bytes(1..)));
}

#[tokio::test]
async fn the_watchers_of_all_streams_have_a_number() {
    let server = Memory::new(WatchLimits { watchers_max: 1, ..WatchLimits::default() });
    let front = Arc::new(Front::new(server, settings(), Arc::default()));
    let open = || {
        WatchSession::new(&front, tokio_stream::once(Ok::<_, ServerError>(watch_from_the_start())))
    };
    let mut first = open();
    assert!(!first.next().await.unwrap().unwrap().canceled);
    assert!(open().next().await.unwrap().unwrap().canceled);
    drop(first);
    assert!(!open().next().await.unwrap().unwrap().canceled);
}
