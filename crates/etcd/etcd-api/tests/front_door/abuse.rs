//! Clients that try to exhaust a member's memory. They talk through pipes, on a paused clock that
//! advances only when all tasks are idle.

use std::{sync::Arc, time::Duration};

use prost::Message;
use quorate_etcd_api::{Front, Limits, Load, Settings, metrics::Metrics, serve::converse};
use quorate_etcd_kv::{Command, watch::WatchLimits};
use quorate_etcd_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
    WatchRequest, request_op::Request, watch_request::RequestUnion,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
    task::JoinHandle,
    time::timeout,
};

use crate::{
    gateway::UPGRADE,
    raw::{
        DATA, END_HEADERS, END_STREAM, HEADERS, PING, WINDOW_UPDATE, call, frame, greeting, message,
    },
    server::Memory,
};

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const BUDGET_BYTES: usize = 256 << 10;
const MOMENT: Duration = Duration::from_millis(1);

struct Member {
    front: Arc<Front>,
    metrics: Arc<Metrics>,
    server: Memory,
}

/// A client that reads only when the test asks it to.
struct Client {
    pipe: DuplexStream,
    served: JoinHandle<()>,
}

impl Member {
    /// A member with 100 KB at the keys `a` to `d`, which answers no write.
    fn new(limits: Limits) -> Self {
        Self::watching_within(WatchLimits::default(), limits)
    }

    fn watching_within(watch_limits: WatchLimits, limits: Limits) -> Self {
        let server = Memory::new(watch_limits);
        let metrics = Arc::default();
        for key in ["a", "b", "c", "d"] {
            server.apply(&Command::Put(put(key, 100_000))).unwrap();
        }
        server.keep_proposals(true);
        let settings = Settings { limits, ..Settings::default() };
        Self {
            front: Arc::new(Front::new(server.clone(), settings, Arc::clone(&metrics))),
            metrics,
            server,
        }
    }

    fn connect(&self) -> Client {
        let (pipe, socket) = duplex(16 << 10);
        Client { pipe, served: tokio::spawn(converse(Arc::clone(&self.front), socket)) }
    }

    async fn hear(&self, said: &[u8]) -> Client {
        let mut client = self.connect();
        client.say(said).await;
        client
    }

    fn hits(&self, limit: &str) -> u64 {
        let mut count = 0;
        self.metrics.transport.limit_hits.feed([limit], |hits| count = hits.get());
        count
    }

    fn load(&self, limit: &str) -> Load {
        self.front.loads().into_iter().find(|(name, _)| *name == limit).unwrap().1
    }
}

impl Client {
    /// Writes as much as the member accepts, and waits until the member is idle. Returns whether
    /// all was written.
    async fn say(&mut self, said: &[u8]) -> bool {
        let written = timeout(MOMENT, self.pipe.write_all(said)).await;
        wait_until_idle().await;
        matches!(written, Ok(Ok(())))
    }

    /// Whether the member drops the connection, once it has tried to tell the client why.
    async fn gets_closed(self) -> bool {
        timeout(Duration::from_secs(3), self.served).await.is_ok()
    }

    async fn read_all(&mut self) -> String {
        let mut read = Vec::new();
        // Ends with the connection, or when nothing more comes.
        let _ = timeout(MOMENT, self.pipe.read_to_end(&mut read)).await;
        String::from_utf8_lossy(&read).into_owned()
    }
}

async fn wait_until_idle() {
    timeout(MOMENT, std::future::pending::<()>()).await.unwrap_err();
}

fn put(key: &'static str, bytes: usize) -> PutRequest {
    PutRequest { key: key.into(), value: vec![7; bytes].into(), ..PutRequest::default() }
}

fn watch(key: &[u8], start_revision: i64) -> Vec<u8> {
    let create = WatchCreateRequest {
        key: key.to_vec().into(),
        range_end: "z".into(),
        start_revision,
        ..Default::default()
    };
    framed(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
}

fn framed(request: &impl Message) -> Vec<u8> {
    message(0, &request.encode_to_vec())
}

/// A connection with a window of `room` for each response, and `count` calls. Only watches and
/// calls without a body stay open.
fn calls(room: u32, count: u32, path: &str, body: &[u8]) -> Vec<u8> {
    // It has seen the member's settings, and may use its windows.
    let mut said = [greeting(room), frame(4, 1, 0, &[])].concat();
    for stream in (1..2 * count).step_by(2) {
        said.extend(frame(HEADERS, END_HEADERS, stream, &call(path, "x", &[])));
        said.extend(body.chunks(16_000).flat_map(|piece| frame(DATA, 0, stream, piece)));
        if path != WATCH && !body.is_empty() {
            said.extend(frame(DATA, END_STREAM, stream, &[]));
        }
    }
    said
}

#[tokio::test(start_paused = true)]
async fn whatever_a_connection_holds_counts_against_one_budget() {
    let get = framed(&RangeRequest { key: "a".into(), ..RangeRequest::default() });
    let post = "POST /v3/watch HTTP/1.1\r\ncontent-length: 999999\r\n\r\n";
    let websocket =
        [UPGRADE.as_bytes(), b"\r\n\x81\xff\0\0\0\0\0\x10\0\0\0\0\0\0", &vec![b' '; 300_000]];
    for (what, said) in [
        ("open calls", calls(0, 40, PUT, &[])),
        ("requests that wait", calls(0, 2, PUT, &framed(&put("k", 150_000)))),
        ("answers without a window", calls(0, 4, RANGE, &get)),
        ("answers in the library", calls(1 << 20, 4, RANGE, &get)),
        ("unread requests", calls(0, 1, WATCH, &[watch(b"k", 0), vec![0; 600_000]].concat())),
        ("watchers", calls(1 << 20, 1, WATCH, &watch(b"k", 0).repeat(600))),
        ("their keys", calls(1 << 20, 1, WATCH, &watch(&[b'k'; 10_000], 0).repeat(30))),
        ("events", calls(1 << 20, 1, WATCH, &watch(b"a", 1))),
        ("half a document", format!("{post}{{{}", " ".repeat(300_000)).into_bytes()),
        ("half a websocket message", websocket.concat()),
    ] {
        let member = Member::new(Limits { client_bytes_max: BUDGET_BYTES, ..Limits::default() });
        let modest = member.hear(&calls(1 << 20, 1, WATCH, &watch(b"k", 0))).await;
        let greedy = member.hear(&said).await;
        assert!(greedy.gets_closed().await && !modest.served.is_finished(), "{what}");
        assert_eq!(member.hits("client_bytes"), 1, "{what}");
        drop(modest);
        wait_until_idle().await;
        assert_eq!(member.load("client_bytes"), Load::default(), "{what}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_that_many_wait_for_is_charged_once() {
    let member = Member::new(Limits { client_bytes_max: 1 << 20, ..Limits::default() });
    let mut clients = Vec::new();
    for _ in 0..30 {
        clients.push(member.hear(&calls(1000, 1, WATCH, &watch(b"d", 1))).await);
    }
    assert!(member.load("client_bytes").used >= 100_000);
    assert_eq!(member.hits("client_bytes"), 0);
}

#[tokio::test(start_paused = true)]
async fn what_is_not_read_is_bounded_by_the_window() {
    let member = Member::new(Limits::default());
    let said = |bytes| calls(0, 1, WATCH, &[watch(b"k", 0), vec![0; bytes]].concat());
    let _within = member.hear(&said(1_000_000)).await;
    let _beyond = member.hear(&said(2 << 20)).await;
    assert_eq!(member.load("watch_streams").used, 1);
}

#[tokio::test(start_paused = true)]
async fn a_stream_makes_no_more_than_its_buffer_takes() {
    let member = Member::new(Limits::default());
    let _deaf = member.hear(&calls(1 << 30, 1, WATCH, &watch(b"a", 1).repeat(20))).await;
    assert!(member.metrics.watch_events.get() <= 5);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reads_no_refusals_is_not_read_until_it_does() {
    let member = Member::new(Limits::default());
    let said = calls(0, 9_000, "/no/such", &[]);
    let mut deaf = member.connect();
    assert!(!deaf.say(&said).await);
    let heard = member.metrics.transport.received_bytes.get();
    deaf.read_all().await;
    assert!(member.metrics.transport.received_bytes.get() > heard);
    // An idle connection gives up the slots of its calls after a second.
    timeout(Duration::from_secs(2), std::future::pending::<()>()).await.unwrap_err();
    assert_eq!(member.load("client_bytes"), Load::default());
}

#[tokio::test(start_paused = true)]
async fn pings_may_come_often_but_not_in_heaps() {
    let member = Member::new(Limits::default());
    let ping = frame(PING, 0, 0, &[0; 8]);
    let mut client = member.hear(&greeting(0)).await;
    for _ in 0..200 {
        assert!(client.say(&ping.repeat(2)).await);
    }
    client.say(&ping.repeat(100)).await;
    assert!(client.gets_closed().await);
    assert_eq!(member.hits("frames"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_thousand_slow_clients_are_given_up() {
    let member = Member::new(Limits::default());
    let headers = calls(0, 1, PUT, &[]);
    let beginnings: [&[u8]; 4] = [
        b"PRI",
        b"GET /version HTTP/1.1\r\n",
        &headers[..headers.len() - 1],
        b"GET /version HTTP/1.1\r\n\r\n",
    ];
    let mut clients = Vec::new();
    for said in beginnings.repeat(250) {
        clients.push(member.hear(said).await);
    }
    for client in &mut clients {
        (&mut client.served).await.unwrap();
    }
    assert_eq!((member.hits("header_timeout"), member.hits("idle_timeout")), (750, 250));
}

#[tokio::test(start_paused = true)]
async fn calls_of_a_connection_and_of_the_gateway_have_a_number() {
    let member = Member::new(Limits {
        concurrent_streams_max: 2,
        gateway_calls_waiting_max: 1,
        ..Limits::default()
    });
    let mut clients = vec![member.hear(&calls(0, 5, WATCH, &[])).await];
    assert_eq!(member.load("watch_streams").used, 2);
    for _ in 0..4 {
        clients.push(member.hear(b"POST /v3/watch HTTP/1.1\r\ncontent-length: 2\r\n\r\n{}").await);
    }
    assert_eq!(member.load("gateway_calls"), Load { used: 2, waiting: 1 });
    assert!(clients[4].read_all().await.contains("too many requests"));
}

#[tokio::test(start_paused = true)]
async fn the_head_of_a_request_is_bounded() {
    let member = Member::new(Limits::default());
    for headers in ["a: b\r\n".repeat(1_001), format!("a: {}\r\n", "b".repeat(600_000))] {
        let mut client =
            member.hear(format!("GET /version HTTP/1.1\r\n{headers}\r\n").as_bytes()).await;
        assert!(client.read_all().await.starts_with("HTTP/1.1 431"));
    }
}

#[tokio::test(start_paused = true)]
async fn transaction_that_would_decode_beyond_the_budget_is_refused() {
    let member = Member::new(Limits { client_bytes_max: BUDGET_BYTES, ..Limits::default() });
    let txn = message(0, &[0x12, 0].repeat(10_000));
    let _client = member.hear(&calls(0, 1, "/etcdserverpb.KV/Txn", &txn)).await;
    assert_eq!(["txn_size", "client_bytes"].map(|it| member.hits(it)), [1, 0]);
}

#[tokio::test(start_paused = true)]
async fn transactions_are_measured_before_they_are_decoded() {
    let member = Member::new(Limits { txn_depth_max: 3, ..Limits::default() });
    let nested = |depth| {
        (1..depth).fold(Vec::new(), |mut inner, _| {
            for field in [4, 2] {
                let content = std::mem::take(&mut inner);
                prost::encoding::bytes::encode(field, &content, &mut inner);
            }
            inner
        })
    };
    let wide = |operations| [0x12, 0].repeat(operations);
    for (txn, count, refused) in [
        (nested(3), 1, 0),
        (nested(4), 1_000, 1_000),
        (nested(10_000), 1, 1),
        (wide(65_536), 1, 0),
        (wide(65_537), 1, 1),
    ] {
        let before = member.hits("txn_size");
        member.hear(&calls(0, count, "/etcdserverpb.KV/Txn", &message(0, &txn))).await;
        assert_eq!(member.hits("txn_size") - before, refused, "{} bytes", txn.len());
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_is_closed_after_too_many_malformed_calls() {
    let member = Member::new(Limits { resets_max: 3, ..Limits::default() });
    let mut client = member.hear(&greeting(0)).await;
    let malformed = call(PUT, "x", &[("connection", "close")]);
    for stream in [1, 3, 5, 7] {
        assert!(!client.served.is_finished());
        client.say(&frame(HEADERS, END_HEADERS, stream, &malformed)).await;
    }
    assert!(client.gets_closed().await);
    assert_eq!(member.hits("frames"), 1);
}

#[tokio::test(start_paused = true)]
async fn previous_values_count_while_they_wait_behind_another_response() {
    let member = Member::new(Limits::default());
    let watches = ["a", "b", "c", "d"].map(|key| {
        let create = WatchCreateRequest { key: key.into(), prev_kv: true, ..Default::default() };
        framed(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
    });
    let mut client = member.hear(&calls(1_000, 1, WATCH, &watches.concat())).await;
    let all = DeleteRangeRequest { key: "a".into(), range_end: "z".into(), prev_kv: false };
    member.server.apply(&Command::DeleteRange(all)).unwrap();
    wait_until_idle().await;
    assert_eq!(member.load("client_bytes").used / 100_000, 4);
    client.say(&frame(WINDOW_UPDATE, 0, 1, &[1, 0, 0, 0])).await;
    client.read_all().await;
    assert_eq!(member.load("client_bytes").used / 100_000, 0);
}

#[tokio::test(start_paused = true)]
async fn a_read_that_is_made_whole_has_a_size() {
    let limits = Limits {
        read_bytes_max: 350_000,
        range_kept_bytes_max: 1,
        slice_steps: 10,
        ..Limits::default()
    };
    let all = || RangeRequest { key: "a".into(), range_end: "z".into(), ..RangeRequest::default() };
    let success = vec![RequestOp { request: Some(Request::RequestRange(all())) }; 128];
    for (path, request, refused) in [
        (RANGE, framed(&RangeRequest { min_mod_revision: 1, ..all() }), 0),
        (RANGE, framed(&RangeRequest { sort_order: 2, ..all() }), 0),
        (RANGE, framed(&RangeRequest { sort_target: 4, ..all() }), 1),
        ("/etcdserverpb.KV/Txn", framed(&TxnRequest { success, ..TxnRequest::default() }), 1),
    ] {
        let member = Member::new(limits.clone());
        let answer = member.hear(&calls(1 << 20, 1, path, &request)).await.read_all().await;
        assert_eq!((member.hits("read_bytes"), answer.len() > 400_000), (refused, refused == 0));
    }
}

#[tokio::test(start_paused = true)]
async fn streamed_range_with_a_sort_target_is_refused_beyond_its_memory() {
    let usual = Limits { slice_steps: 10, ..Limits::default() };
    // All values are read for an answer without any.
    let keys = RangeRequest {
        key: "a".into(),
        range_end: "z".into(),
        sort_target: 4,
        keys_only: true,
        ..RangeRequest::default()
    };
    for (limit, limits) in [
        ("read_bytes", Limits { read_bytes_max: 150_000, ..usual.clone() }),
        ("memory", Limits { pool_bytes: 400_000, ..usual }),
    ] {
        let member = Member::new(limits);
        let path = "/etcdserverpb.KV/RangeStream";
        let _client = member.hear(&calls(1 << 20, 1, path, &framed(&keys))).await;
        assert_eq!([limit, "client_bytes"].map(|it| member.hits(it)), [1, 0], "{limit}");
    }
}

/// A transaction that reads the member's 400 KB `times` times.
fn reads(times: usize) -> Vec<u8> {
    let all = RangeRequest { key: "a".into(), range_end: "z".into(), ..RangeRequest::default() };
    let success = vec![RequestOp { request: Some(Request::RequestRange(all)) }; times];
    let txn = framed(&TxnRequest { success, ..TxnRequest::default() });
    calls(1 << 22, 1, "/etcdserverpb.KV/Txn", &txn)
}

#[tokio::test(start_paused = true)]
async fn buffered_read_waits_for_memory_or_is_refused_if_it_can_never_fit() {
    let member = Member::new(Limits {
        pool_bytes: 4 << 20,
        range_kept_bytes_max: 1,
        answer_bytes_max: 2 << 20,
        slice_steps: 10,
        ..Limits::default()
    });
    assert!(member.hear(&reads(5)).await.read_all().await.len() < 1_000);
    assert_eq!(member.hits("memory"), 1);
    let mut slow = member.hear(&reads(3)).await;
    let mut waiting = member.hear(&reads(3)).await;
    assert!(waiting.read_all().await.len() < 1_000);
    assert!(slow.read_all().await.len() > 1_200_000);
    timeout(Duration::from_secs(1), std::future::pending::<()>()).await.unwrap_err();
    assert!(waiting.read_all().await.len() > 1_200_000);
    assert_eq!(["memory", "client_bytes"].map(|it| member.hits(it)), [1, 0]);
}

#[tokio::test(start_paused = true)]
async fn write_whose_response_gets_no_memory_is_not_proposed() {
    let member =
        Member::new(Limits { pool_bytes: 1 << 20, answer_bytes_max: 1 << 20, ..<_>::default() });
    let all = DeleteRangeRequest { key: "a".into(), range_end: "z".into(), prev_kv: true };
    let path = "/etcdserverpb.KV/DeleteRange";
    let _client = member.hear(&calls(1 << 20, 1, path, &framed(&all))).await;
    assert_eq!((member.hits("memory"), member.load("proposals").used), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn watchers_beyond_their_memory_are_refused_and_the_connection_stays() {
    for watches in [watch(b"k", 0).repeat(600), watch(&[b'k'; 10_000], 0).repeat(14)] {
        let member = Member::new(Limits {
            client_bytes_max: BUDGET_BYTES,
            watcher_bytes_max: BUDGET_BYTES as u64 / 2,
            ..Limits::default()
        });
        let mut client = member.hear(&calls(1 << 20, 1, WATCH, &watches)).await;
        assert!(client.read_all().await.contains("memory limit"));
        assert_eq!(member.hits("client_bytes"), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn watch_of_a_deletion_gets_its_memory_or_is_canceled() {
    for (pool_bytes, is_canceled) in [(1 << 20, false), (600_000, true)] {
        let limits = Limits { pool_bytes, ..Limits::default() };
        let member = Member::watching_within(limits.watches(), limits);
        let [key, range_end] = ["a", "z"].map(bytes::Bytes::from);
        let create = WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
        let watch = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut client = member.hear(&calls(1 << 20, 1, WATCH, &framed(&watch))).await;
        let all = DeleteRangeRequest { key: "a".into(), range_end: "z".into(), prev_kv: false };
        member.server.apply(&Command::DeleteRange(all)).unwrap();
        let heard = client.read_all().await;
        assert_eq!(heard.contains("memory limit"), is_canceled);
        assert_eq!(heard.len() < 400_000, is_canceled);
        assert_eq!(member.hits("watch_revision_bytes"), u64::from(is_canceled));
        assert_eq!(member.hits("client_bytes"), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn calls_wait_or_are_refused_before_the_pool_closes_their_connections() {
    let get = framed(&RangeRequest { key: "a".into(), ..RangeRequest::default() });
    // The clients read no response, and the member answers no write.
    for (path, request, is_refused) in
        [(RANGE, get, false), (PUT, framed(&put("k", 300_000)), true)]
    {
        let limits = Limits { pool_bytes: 4 << 20, answer_bytes_max: 1 << 18, ..<_>::default() };
        let member = Member::new(limits);
        let mut clients = Vec::new();
        for _ in 0..20 {
            // A new value shares no memory with earlier responses.
            member.server.apply(&Command::Put(put("a", 400_000))).unwrap();
            clients.push(member.hear(&calls(1 << 20, 1, path, &request)).await);
        }
        assert_eq!(member.hits("client_bytes"), 0, "{path}");
        assert_eq!(member.hits("connection_bytes") > 0, is_refused, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn large_heads_of_http1_count_against_the_budget() {
    let member = Member::new(Limits { client_bytes_max: BUDGET_BYTES, ..Limits::default() });
    let head = format!("GET /version HTTP/1.1\r\nx: {}", "a".repeat(200_000));
    let _client = member.hear(head.as_bytes()).await;
    assert_eq!(member.hits("client_bytes"), 1);
}

#[tokio::test(start_paused = true)]
async fn reads_beyond_those_that_may_wait_for_the_pool_are_refused_at_once() {
    let (member, get) = member_with_value(300_000);
    let mut clients = Vec::new();
    while member.hits("memory") == 0 {
        assert!(clients.len() < 60, "every read waits");
        clients.push(member.hear(&calls(1 << 10, 1, RANGE, &get)).await);
    }
    assert!(clients.len() > 16, "{} reads may wait", clients.len());
    assert_eq!(member.hits("client_bytes"), 0);
}

/// A member with a pool of 2 MiB, and the request for a value of `bytes` that it has.
fn member_with_value(bytes: usize) -> (Member, Vec<u8>) {
    let limits = Limits { pool_bytes: 2 << 20, answer_bytes_max: 1 << 18, ..<_>::default() };
    let member = Member::new(limits);
    member.server.apply(&Command::Put(put("a", bytes))).unwrap();
    (member, framed(&RangeRequest { key: "a".into(), ..RangeRequest::default() }))
}

#[tokio::test(start_paused = true)]
async fn gets_that_fit_one_at_a_time_are_all_served() {
    // Their calls leave room for the value once, and not twice.
    let (member, get) = member_with_value(600_000);
    let mut client = member.hear(&calls(1 << 20, 80, RANGE, &get)).await;
    let mut all = vec![0; 80 * 600_000];
    timeout(Duration::from_secs(4), client.pipe.read_exact(&mut all)).await.unwrap().unwrap();
    assert_eq!(["memory", "client_bytes"].map(|it| member.hits(it)), [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn reads_behind_one_that_waits_in_vain_are_refused_with_it() {
    let (member, get) = member_with_value(600_000);
    let _watches = member.hear(&calls(1 << 20, 120, WATCH, &[])).await;
    let _client = member.hear(&calls(1 << 20, 4, RANGE, &get)).await;
    timeout(Duration::from_secs(4), std::future::pending::<()>()).await.unwrap_err();
    assert_eq!(member.hits("memory"), 0);
    timeout(Duration::from_secs(2), std::future::pending::<()>()).await.unwrap_err();
    assert_eq!(["memory", "client_bytes"].map(|it| member.hits(it)), [4, 0]);
}
