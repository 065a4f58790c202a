//! Long work: fair scheduling, queueing, and cancellation when its client leaves. Handlers are
//! called directly and polled by hand, so that nothing here depends on time.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use quorate_etcd_api::{
    Front, Limits, Load, Settings,
    backend::{Backend, ServerError},
    handle::{kv, maintenance, range_stream, snapshot},
};
use quorate_etcd_kv::{Command, watch::WatchLimits};
use quorate_etcd_proto::etcdserverpb::{
    DeleteRangeRequest, HashKvRequest, HashRequest, PutRequest, RangeRequest, RequestOp,
    SnapshotRequest, TxnRequest, request_op::Request,
};
use tokio_stream::Stream;

use crate::server::Memory;

const KEYS: u8 = 100;

pub(crate) type Asked<T> = Pin<Box<dyn Future<Output = Result<T, ServerError>>>>;

fn front(limits: Limits) -> Arc<Front> {
    with_server(limits).0
}

fn with_server(limits: Limits) -> (Arc<Front>, Memory) {
    let server = Memory::new(WatchLimits::default());
    for number in 0..KEYS {
        let key = format!("k{number:03}").into();
        server.apply(&Command::Put(PutRequest { key, ..PutRequest::default() })).unwrap();
    }
    let settings = Settings { limits, ..Settings::default() };
    (Arc::new(Front::new(server.clone(), settings, Arc::default())), server)
}

/// Ten keys a slice.
fn limits() -> Limits {
    Limits { slice_steps: 10, slices_at_once: 1, ..Limits::default() }
}

fn count() -> RangeRequest {
    RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        count_only: true,
        ..RangeRequest::default()
    }
}

pub(crate) fn ask<T, F>(front: &Arc<Front>, call: impl FnOnce(Arc<Front>) -> F) -> Asked<T>
where
    F: Future<Output = Result<T, ServerError>> + 'static,
{
    Box::pin(call(Arc::clone(front)))
}

pub(crate) fn poll<T>(asked: &mut Asked<T>) -> Option<Result<T, ServerError>> {
    match asked.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(answer) => Some(answer),
        Poll::Pending => None,
    }
}

pub(crate) fn done<T>(mut asked: Asked<T>) -> Result<T, ServerError> {
    loop {
        if let Some(answer) = poll(&mut asked) {
            break answer;
        }
    }
}

pub(crate) fn load(front: &Front, limit: &str) -> Load {
    front.loads().into_iter().find(|(name, _)| *name == limit).unwrap().1
}

pub(crate) fn assert_idle(front: &Front) {
    for (limit, load) in front.loads() {
        assert_eq!(load, Load::default(), "{limit}");
    }
}

#[test]
fn a_long_count_gives_way_between_slices_and_a_short_read_never_waits() {
    let front = front(limits());
    let mut long = ask(&front, async |front| kv::range(&front, count()).await);
    let mut turns = 0;
    let answer = loop {
        if let Some(answer) = poll(&mut long) {
            break answer.unwrap();
        }
        turns += 1;
        let one = RangeRequest { key: "k001".into(), ..RangeRequest::default() };
        let mut short = ask(&front, async |front| kv::range(&front, one).await);
        assert_eq!(poll(&mut short).unwrap().unwrap().count, 1);
    };
    assert_eq!(answer.count, i64::from(KEYS));
    assert!(turns >= KEYS / 10 - 2, "{turns}");
    assert_idle(&front);
}

#[test]
fn a_transaction_of_counts_gives_way_too() {
    let front = front(limits());
    let ops = (0..3).map(|_| RequestOp { request: Some(Request::RequestRange(count())) });
    let request = TxnRequest { success: ops.collect(), ..TxnRequest::default() };
    let mut long = ask(&front, async |front| kv::txn(&front, request).await);
    let mut turns = 0;
    while poll(&mut long).is_none() {
        turns += 1;
    }
    assert!(turns >= 3 * (KEYS / 10 - 1), "{turns}");
}

/// One client asks twenty times before another asks once.
#[test]
fn slices_go_round_the_clients_and_not_round_the_requests() {
    let front = front(limits());
    let greedy = Arc::new(front.for_client());
    let modest = Arc::new(front.for_client());
    let mut many: Vec<_> =
        (0..20).map(|_| ask(&greedy, async |front| kv::range(&front, count()).await)).collect();
    for one in &mut many {
        assert!(poll(one).is_none());
    }
    let mut one = ask(&modest, async |front| kv::range(&front, count()).await);
    while poll(&mut one).is_none() {
        many.retain_mut(|one| poll(one).is_none());
    }
    assert!(many.len() >= 18, "{} of the greedy client's were done before", 20 - many.len());
}

#[test]
fn of_long_reads_some_are_open_and_the_others_wait_without_a_state() {
    let limits = Limits { long_reads_max: 2, long_reads_waiting_max: 4, ..limits() };
    let front = front(limits);
    let clients: Vec<_> = (0..7).map(|_| Arc::new(front.for_client())).collect();
    let mut asked: Vec<_> = clients
        .iter()
        .map(|client| ask(client, async |front| kv::range(&front, count()).await))
        .collect();
    let refused = asked.iter_mut().filter_map(poll).collect::<Vec<_>>();
    assert!(matches!(refused[..], [Err(ServerError::TooManyRequests)]));
    assert_eq!(load(&front, "long_reads"), Load { used: 2, waiting: 4 });
    asked.pop();
    while !asked.is_empty() {
        asked.retain_mut(|one| match poll(one) {
            Some(answer) => {
                assert_eq!(answer.unwrap().count, i64::from(KEYS));
                false
            }
            None => true,
        });
    }
    assert_idle(&front);
}

#[test]
fn hashes_wait_in_line_and_end_with_their_clients() {
    let limits = Limits { hashes_max: 1, hashes_waiting_max: 4, ..limits() };
    let front = front(limits);
    let mut whole = ask(&front, async |front| maintenance::hash(&front, HashRequest {}).await);
    let request = HashKvRequest { revision: 0 };
    let mut kv = ask(&front, async move |front| maintenance::hash_kv(&front, request).await);
    assert!(poll(&mut whole).is_none() && poll(&mut kv).is_none());
    assert_eq!(load(&front, "hashes"), Load { used: 1, waiting: 1 });
    let mut more: Vec<_> = (0..3)
        .map(|_| ask(&front, async move |front| maintenance::hash_kv(&front, request).await))
        .collect();
    let refused = more.iter_mut().filter_map(poll).collect::<Vec<_>>();
    assert!(matches!(refused[..], [Err(ServerError::TooManyRequests), _]), "half is one client's");
    drop(whole);
    let answer = loop {
        if let Some(answer) = poll(&mut kv) {
            break answer.unwrap();
        }
    };
    assert_eq!(answer.hash_revision, 1 + i64::from(KEYS));
    drop((kv, more));
    assert_idle(&front);
}

#[test]
fn snapshots_and_streamed_ranges_are_read_as_their_clients_take_them() {
    let limits =
        Limits { snapshots_max: 1, range_streams_max: 1, range_streams_waiting_max: 2, ..limits() };
    let front = front(limits);
    let mut first = ask(&front, async |front| snapshot::snapshot(&front, SnapshotRequest {}).await);
    let mut pieces = poll(&mut first).unwrap().unwrap();
    let mut second =
        ask(&front, async |front| snapshot::snapshot(&front, SnapshotRequest {}).await);
    assert!(poll(&mut second).is_none());
    assert_eq!(load(&front, "snapshots"), Load { used: 1, waiting: 1 });
    let cx = &mut Context::from_waker(Waker::noop());
    assert!(Pin::new(&mut pieces).poll_next(cx).is_pending(), "a slice, then others");
    drop(pieces);
    assert!(poll(&mut second).unwrap().is_ok());

    let range = || RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let mut first =
        ask(&front, async move |front| range_stream::range_stream(&front, range()).await);
    let chunks = poll(&mut first).unwrap().unwrap();
    let mut second =
        ask(&front, async move |front| range_stream::range_stream(&front, range()).await);
    assert!(poll(&mut second).is_none());
    drop(chunks);
    assert!(poll(&mut second).unwrap().is_ok());
    assert_idle(&front);
}

fn put() -> PutRequest {
    PutRequest { key: "p".into(), ..PutRequest::default() }
}

/// Puts that a client cancels still count as in flight, and another client keeps its share.
#[test]
fn a_proposal_counts_until_it_is_answered_and_each_client_has_its_share() {
    let limits = Limits {
        proposal_bytes_max: 100 << 10,
        proposal_bytes_of_client_max: 20 << 10,
        proposal_bytes_waiting_max: 80 << 10,
        ..limits()
    };
    let (front, server) = with_server(limits);
    server.keep_proposals(true);
    let greedy = Arc::new(front.for_client());
    let modest = Arc::new(front.for_client());
    let call = |client| ask(client, async |front| kv::put(&front, put()).await);
    for _ in 0..4 {
        assert!(poll(&mut call(&greedy)).is_none(), "and taken back");
    }
    let mut more: Vec<_> = (0..20).map(|_| call(&greedy)).collect();
    let refused = more.iter_mut().filter_map(poll).count();
    let held = load(&front, "proposals");
    assert_eq!((held.used >> 12, held.waiting >> 12, refused), (4, 9, 11));
    let mut other: Vec<_> = (0..4).map(|_| call(&modest)).collect();
    for one in &mut other {
        assert!(poll(one).is_none());
    }
    assert_eq!(load(&front, "proposals").used >> 12, 8);
    drop((more, other));
    assert_eq!(load(&front, "proposals").used >> 12, 8);
    server.keep_proposals(false);
    assert!(poll(&mut call(&greedy)).unwrap().is_ok());
    assert_idle(&front);
}

fn counts_and_a_put(times: usize) -> TxnRequest {
    let op = |request| RequestOp { request: Some(request) };
    let counts = (0..times).map(|_| op(Request::RequestRange(count())));
    let success = counts.chain([op(Request::RequestPut(put()))]).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

#[test]
fn a_transaction_is_weighed_before_it_is_proposed() {
    let limits = Limits { txn_keys_max: 250, heavy_txn_keys: 150, ..limits() };
    let (front, server) = with_server(limits);
    let run =
        |times| ask(&front, async move |front| kv::txn(&front, counts_and_a_put(times)).await);
    assert_eq!(done(run(2)).unwrap().responses.len(), 3);
    assert!(matches!(done(run(3)), Err(ServerError::TxnTooHeavy(250))));
    server.keep_proposals(true);
    let mut heavy: Vec<_> = (0..2).map(|_| run(2)).collect();
    let mut light = run(1);
    for _ in 0..100 {
        for one in &mut heavy {
            assert!(poll(one).is_none());
        }
        assert!(poll(&mut light).is_none());
    }
    assert_eq!(load(&front, "heavy_txns"), Load { used: 1, waiting: 1 });
    assert_eq!(load(&front, "proposals").used >> 12, 2);
    server.keep_proposals(false);
    drop((heavy, light));
    assert_idle(&front);
}

/// Sixteen 3 KB requests that each return a large value many times must not take a gigabyte.
#[test]
fn what_a_write_tells_and_keeps_is_weighed_before_it_is_proposed() {
    let limits =
        Limits { answer_bytes_max: 700 << 10, write_reads_bytes_max: 550 << 10, ..limits() };
    let (front, server) = with_server(limits);
    let key = "large".into();
    let value = vec![7; 100 << 10].into();
    let large = PutRequest { key, value, ..PutRequest::default() };
    server.apply(&Command::Put(large.clone())).unwrap();
    let get = RangeRequest { key: "large".into(), ..RangeRequest::default() };
    let op = |request| RequestOp { request: Some(request) };
    let told = |times| {
        let gets = std::iter::repeat_with(|| op(Request::RequestRange(get.clone()))).take(times);
        let success = gets.chain([op(Request::RequestPut(put()))]).collect();
        let txn = TxnRequest { success, ..TxnRequest::default() };
        ask(&front, async move |front| kv::txn(&front, txn).await)
    };
    assert_eq!(done(told(5)).unwrap().responses.len(), 6);
    assert!(matches!(done(told(6)), Err(ServerError::ReadsTooMuch(_))));
    server.keep_proposals(true);
    let mut both = [told(4), told(4)];
    let mut kept = ask(&front, async move |front| {
        let put = PutRequest { value: bytes::Bytes::new(), ignore_value: true, ..large };
        kv::put(&front, put).await
    });
    for _ in 0..100 {
        assert!(both.iter_mut().all(|one| poll(one).is_none()));
        assert!(poll(&mut kept).is_none());
    }
    let answers = load(&front, "answer_bytes");
    assert_eq!((answers.used / (400 << 10), answers.waiting / (400 << 10)), (1, 1));
    assert!(load(&front, "proposals").used > 100 << 10);
    drop((both, kept));
    server.keep_proposals(false);
    assert_idle(&front);
}

/// The pairs that a write returns may have grown since it was admitted.
#[test]
fn applied_write_whose_response_has_grown_is_not_refused() {
    let (front, server) = with_server(Limits { read_bytes_max: 4 << 20, ..limits() });
    let value = |bytes| {
        let key = "large".into();
        let value = vec![7; bytes].into();
        Command::Put(PutRequest { key, value, ..PutRequest::default() })
    };
    let get = RangeRequest { key: "large".into(), ..RangeRequest::default() };
    let op = |request| RequestOp { request: Some(request) };
    let gets = std::iter::repeat_with(|| op(Request::RequestRange(get.clone()))).take(3);
    let success = gets.chain([op(Request::RequestPut(put()))]).collect();
    let txn = TxnRequest { success, ..TxnRequest::default() };
    let grown_to = |bytes| {
        server.apply(&value(10)).unwrap();
        server.apply_before_next_write(value(bytes));
        let txn = txn.clone();
        done(ask(&front, async move |front| kv::txn(&front, txn).await))
    };
    assert_eq!(prost::Message::encoded_len(&grown_to(1 << 20).unwrap()) >> 20, 3);
    let beyond_any_read = tonic::Status::from(grown_to(3 << 20).unwrap_err());
    assert_eq!(beyond_any_read.code(), tonic::Code::Unknown);
    assert!(beyond_any_read.message().contains("was applied"), "{beyond_any_read}");
    let put = server.reader().range(&RangeRequest { key: "p".into(), ..RangeRequest::default() });
    assert_eq!(put.unwrap().count, 1, "it was carried out");

    let delete = DeleteRangeRequest { key: "large".into(), prev_kv: true, range_end: "m".into() };
    server.apply(&value(10)).unwrap();
    server.apply_before_next_write(value(3 << 20));
    let told = done(ask(&front, async move |front| kv::delete_range(&front, delete).await));
    assert_eq!(told.unwrap().prev_kvs[0].value.len(), 3 << 20, "nobody else can tell it");
    assert_idle(&front);
}

/// Large responses are built only within the memory limit.
#[test]
fn large_answers_wait_for_room() {
    let limits = Limits { answer_bytes_max: 300 << 10, ..limits() };
    let (front, server) = with_server(limits);
    for number in 0..5 {
        let key = format!("large{number}").into();
        let value = vec![7; 100 << 10].into();
        server.apply(&Command::Put(PutRequest { key, value, ..PutRequest::default() })).unwrap();
    }
    let range = || RangeRequest {
        key: "large".into(),
        range_end: "largf".into(),
        ..RangeRequest::default()
    };
    let mut asked: Vec<_> =
        (0..4).map(|_| ask(&front, async move |front| kv::range(&front, range()).await)).collect();
    let mut most = 0;
    while !asked.is_empty() {
        asked.retain_mut(|one| match poll(one) {
            Some(answer) => {
                assert_eq!(answer.unwrap().kvs.len(), 5);
                false
            }
            None => true,
        });
        most = most.max(load(&front, "answer_bytes").used);
        assert!(load(&front, "large_answers").used <= 1);
    }
    assert!((300 << 10..=600 << 10).contains(&most), "{most}");
    assert_idle(&front);
}

/// Starts ten concurrent writes that are not answered. Returns how many are proposed, and checks
/// that another client's later put is.
fn proposed_of_ten(front: &Arc<Front>, server: &Memory, write: Request) -> u64 {
    let txn =
        TxnRequest { success: vec![RequestOp { request: Some(write) }], ..TxnRequest::default() };
    let call = |txn| ask(front, async |front| kv::txn(&front, txn).await);
    let mut writes: Vec<_> = vec![txn; 10].into_iter().map(call).collect();
    server.keep_proposals(true);
    for _ in 0..1_000 {
        assert!(writes.iter_mut().all(|one| poll(one).is_none()));
    }
    let proposed = load(front, "proposals").used >> 12;
    let other = Arc::new(front.for_client());
    assert!(poll(&mut ask(&other, async |front| kv::put(&front, put()).await)).is_none());
    assert_eq!(load(front, "proposals").used >> 12, proposed + 1);

    server.keep_proposals(false);
    for _ in 0..10 {
        writes.retain_mut(|one| poll(one).transpose().unwrap().is_none());
    }
    assert_eq!(writes.len() as u64, proposed, "those that waited are carried out");
    assert_idle(front);
    proposed
}

#[test]
fn deletions_over_what_is_gone_take_turns_and_none_is_refused() {
    for (write_steps_max, at_once) in [(600, 3), (150, 1)] {
        let (front, server) = with_server(Limits { write_steps_max, txn_keys_max: 1, ..limits() });
        let all = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
        server.apply(&Command::DeleteRange(all.clone())).unwrap();
        assert_eq!(proposed_of_ten(&front, &server, Request::RequestDeleteRange(all)), at_once);
    }
}

#[test]
fn only_so_many_puts_that_keep_a_value_are_on_their_way() {
    let (front, server) = with_server(Limits { kept_pairs_max: 4, ..limits() });
    let kept = PutRequest { key: "k001".into(), ignore_value: true, ..PutRequest::default() };
    assert_eq!(proposed_of_ten(&front, &server, Request::RequestPut(kept)), 4);
}
