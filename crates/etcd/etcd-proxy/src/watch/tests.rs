//! Clients' streams against a small cluster in memory, in paused time.

use std::{future::poll_fn, iter};

use bytes::Bytes;
use futures_util::stream;
use prost::Message;
use quorate_etcd_proto::{
    etcdserverpb::{
        LeaseKeepAliveRequest, LeaseKeepAliveResponse, ResponseHeader, WatchCancelRequest,
        WatchCreateRequest, WatchProgressRequest,
    },
    mvccpb::{Event, KeyValue},
};
use quorate_rpc::{ClientInfo, ClientTransport, Code, grpc::PREFIX_BYTES};
use tokio::sync::watch;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::{hub::RESUMING_MAX, queue::QUEUE_BYTES_MAX, *};
use crate::upstream::{Reply, Responses};

const FRAGMENT_BYTES: usize = 1000;

#[derive(Debug, Default)]
struct State {
    revision: i64,
    events: Vec<KeyValue>,
    compacted: i64,
    /// Open watches fail when it changes.
    epoch: u32,
    is_down: bool,
    refuses: bool,
    /// The watches of the epochs below it find no leader.
    elected_epoch: u32,
}

/// Its watches are of one key, and send one revision in each response.
#[derive(Debug)]
struct Cluster(watch::Sender<State>);

struct Cursor {
    key: Bytes,
    next: i64,
    epoch: u32,
    is_created: bool,
}

impl Cursor {
    fn step(&mut self, state: &State, is_asked: bool) -> Option<Result<WatchResponse, Status>> {
        let header = Some(ResponseHeader { revision: state.revision, ..Default::default() });
        let head = WatchResponse { header, ..Default::default() };
        if state.is_down || state.epoch != self.epoch {
            return Some(Err(Status::unavailable("gone")));
        }
        if self.epoch < state.elected_epoch {
            return Some(Err(Status::unavailable(NO_LEADER)));
        }
        if !std::mem::replace(&mut self.is_created, true) {
            self.next = if self.next == 0 { state.revision + 1 } else { self.next };
            return Some(Ok(WatchResponse { created: true, canceled: state.refuses, ..head }));
        }
        if self.next < state.compacted {
            let compact_revision = state.compacted;
            return Some(Ok(WatchResponse { canceled: true, compact_revision, ..head }));
        }
        let pairs = || state.events.iter().filter(|pair| pair.key == self.key);
        let Some(at) = pairs().map(|pair| pair.mod_revision).find(|at| *at >= self.next) else {
            return is_asked.then_some(Ok(head));
        };
        let pairs = pairs().filter(|pair| pair.mod_revision == at).cloned();
        let events = pairs.map(|pair| Event { kv: Some(pair), ..Default::default() }).collect();
        self.next = at + 1;
        Some(Ok(WatchResponse { events, ..head }))
    }
}

impl Upstream for Cluster {
    fn unary(&self, path: &'static str, _: &Caller, _: Bytes) -> Reply {
        panic!("a call of {path}")
    }

    fn keep_alive(
        &self,
        _: &Caller,
        _: Requests<LeaseKeepAliveRequest>,
    ) -> Responses<LeaseKeepAliveResponse> {
        panic!("a renewal")
    }

    fn watch(
        &self,
        _: &Caller,
        create: WatchCreateRequest,
        progress: Requests<()>,
    ) -> Responses<WatchResponse> {
        let (state, epoch) = (self.0.subscribe(), self.0.borrow().epoch);
        let cursor =
            Cursor { key: create.key, next: create.start_revision, epoch, is_created: false };
        Box::pin(stream::unfold(
            (state, cursor, progress),
            |(mut state, mut cursor, mut progress)| async {
                let mut is_asked = false;
                loop {
                    let response = cursor.step(&state.borrow_and_update(), is_asked);
                    if let Some(response) = response {
                        return Some((response, (state, cursor, progress)));
                    }
                    tokio::select! {
                        biased;
                        _ = state.changed() => {}
                        asked = progress.next() => is_asked = asked.map(|()| true)?,
                    }
                }
            },
        ))
    }
}

struct World {
    cluster: Arc<Cluster>,
    watches: Arc<Watches>,
    transport: Arc<ClientTransport>,
}

impl World {
    fn new() -> Self {
        let cluster =
            Arc::new(Cluster(watch::Sender::new(State { revision: 1, ..State::default() })));
        let watches = Watches::new(cluster.clone(), Namespace::new("ns/"), FRAGMENT_BYTES);
        Self { cluster, watches, transport: Arc::default() }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        self.cluster.0.send_modify(change);
    }

    /// One revision with `count` events of `bytes` each.
    fn write(&self, key: &str, count: usize, bytes: usize) {
        self.change(|state| {
            state.revision += 1;
            let (key, value) = (format!("ns/{key}").into(), vec![7; bytes].into());
            let pair = KeyValue { key, value, mod_revision: state.revision, ..Default::default() };
            state.events.extend(iter::repeat_n(pair, count));
        });
    }

    fn put(&self, key: &str) {
        self.write(key, 1, 1);
    }

    fn client(&self, token: &'static str) -> Client {
        self.client_of(Caller { token: token.try_into().ok(), ..Caller::default() })
    }

    fn client_of(&self, caller: Caller) -> Client {
        let (requests, received) = mpsc::unbounded_channel();
        let account = &self.transport.connect(ClientInfo::default()).account;
        let received = Box::pin(UnboundedReceiverStream::new(received));
        Client { session: self.watches.open(caller, account, received), requests }
    }

    /// The value of a metric, once all tasks wait.
    async fn metric(&self, name: &str) -> usize {
        settle().await;
        let mut page = MetricsPage::default();
        self.watches.write_metrics(&mut page);
        let (page, name) = (page.into_text(), format!("quorate_proxy_{name} "));
        page.lines().find_map(|line| line.strip_prefix(&name)).unwrap().parse().unwrap()
    }
}

/// Paused time advances only when every task waits.
async fn settle() {
    time::timeout(Duration::from_millis(1), std::future::pending::<()>()).await.unwrap_err();
}

struct Client {
    session: Session,
    requests: mpsc::UnboundedSender<Result<WatchRequest, Status>>,
}

impl Client {
    fn send(&self, request: RequestUnion) {
        self.requests.send(Ok(WatchRequest { request_union: Some(request) })).unwrap();
    }

    /// `None` if nothing comes.
    async fn try_next(&mut self) -> Option<Result<WatchResponse, Status>> {
        let mut out = Segments::default();
        let next = poll_fn(|cx| self.session.poll_message(cx, &mut out));
        let next = time::timeout(Duration::from_mins(1), next).await.ok()?.unwrap();
        let framed = iter::from_fn(|| out.pop()).collect::<Vec<_>>().concat();
        Some(next.map(|()| WatchResponse::decode(&framed[PREFIX_BYTES..]).unwrap()))
    }

    async fn next(&mut self) -> WatchResponse {
        self.try_next().await.unwrap().unwrap()
    }

    async fn create(&mut self, create: WatchCreateRequest) -> WatchResponse {
        self.send(RequestUnion::CreateRequest(create));
        self.next().await
    }

    async fn watch(&mut self, key: &'static str, start_revision: i64) -> i64 {
        let created = self.create(WatchCreateRequest { start_revision, ..of(key) }).await;
        assert!(created.created && !created.canceled, "{created:?}");
        created.watch_id
    }

    /// The watch id and revision of each event, until no more come.
    async fn events(&mut self) -> Vec<(i64, i64)> {
        let mut seen = Vec::new();
        while let Some(response) = self.try_next().await {
            let WatchResponse { watch_id, events, .. } = response.unwrap();
            seen.extend(events.into_iter().map(|it| (watch_id, it.kv.unwrap().mod_revision)));
        }
        seen
    }
}

fn of(key: &'static str) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), ..Default::default() }
}

#[tokio::test(start_paused = true)]
async fn equal_watches_merge_only_for_equal_callers() {
    let world = World::new();
    let mut clients = ["alice", "alice", "bob"].map(|token| world.client(token));
    for client in &mut clients {
        client.watch("a", 0).await;
    }
    assert_eq!(world.metric("upstream_watches").await, 2);
    world.put("a");
    for client in &mut clients {
        assert_eq!(client.next().await.events[0].kv.as_ref().unwrap().key, "a");
    }
    drop(clients);
    assert_eq!(world.metric("upstream_watches").await, 0);
    assert_eq!(world.cluster.0.receiver_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn watches_from_the_past_and_the_future_merge_without_gap_or_repeat() {
    let world = World::new();
    let [mut now, mut past, mut future] = [""; 3].map(|token| world.client(token));
    now.watch("a", 0).await;
    (0..3).for_each(|_| world.put("a"));
    past.watch("a", 3).await;
    future.watch("a", 6).await;
    assert_eq!(world.metric("upstream_watches").await, 1);
    (0..2).for_each(|_| world.put("a"));
    assert_eq!(now.events().await, [2, 3, 4, 5, 6].map(|at| (0, at)));
    assert_eq!(past.events().await, [3, 4, 5, 6].map(|at| (0, at)));
    assert_eq!(future.events().await, [(0, 6)]);
}

#[tokio::test(start_paused = true)]
async fn cluster_checks_each_new_watch_although_an_equal_one_is_open() {
    let world = World::new();
    let mut client = world.client("alice");
    client.watch("a", 0).await;
    world.change(|state| state.refuses = true);
    let refusal = client.create(of("a")).await;
    assert_eq!((refusal.created, refusal.canceled, refusal.watch_id), (true, true, -1));
    world.change(|state| state.refuses = false);
    assert_eq!(client.watch("a", 0).await, 1);
}

#[tokio::test(start_paused = true)]
async fn watch_ids_are_unique_and_canceled_watches_are_silent() {
    let world = World::new();
    let mut client = world.client("");
    let first = || WatchCreateRequest { watch_id: 1, ..of("a") };
    assert_eq!(client.create(first()).await.watch_id, 1);
    assert!(client.create(first()).await.cancel_reason.contains("duplicate watch ID"));
    assert_eq!([client.watch("a", 0).await, client.watch("a", 0).await], [0, 2]);
    client.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 1 }));
    let canceled = client.next().await;
    assert_eq!((canceled.canceled, canceled.watch_id), (true, 1));
    world.put("a");
    assert_eq!(client.events().await, [(0, 2), (2, 2)]);
}

#[tokio::test(start_paused = true)]
async fn slow_watcher_is_paused_and_misses_nothing() {
    let world = World::new();
    let [mut slow, mut quick] = [""; 2].map(|token| world.client(token));
    slow.watch("a", 0).await;
    quick.watch("a", 0).await;
    for revision in 2..42 {
        world.write("a", 1, QUEUE_BYTES_MAX / 4);
        assert_eq!(quick.events().await, [(0, revision)]);
    }
    assert_eq!(world.metric("watcher_pauses_total").await, 1);
    let held = world.transport.memory_load().used;
    assert!(held < 2 * QUEUE_BYTES_MAX as u64, "{held}");
    assert_eq!(slow.events().await, (2..42).map(|at| (0, at)).collect::<Vec<_>>());
    assert_eq!(world.metric("upstream_watches").await, 1);
}

#[tokio::test(start_paused = true)]
async fn paused_watchers_resume_a_few_at_a_time() {
    let world = World::new();
    let mut client = world.client("");
    let keys: Vec<_> = (0..3 * RESUMING_MAX).map(|key| key.to_string()).collect();
    for key in &keys {
        client.create(WatchCreateRequest { key: key.clone().into(), ..of("") }).await;
    }
    world.write("0", 1, QUEUE_BYTES_MAX);
    settle().await;
    for key in &keys {
        world.put(key);
    }
    assert_eq!(world.metric("upstream_watches").await, 0);
    world.change(|state| state.is_down = true);
    assert_eq!(client.events().await, [(0, 2)]);
    assert_eq!(world.metric("upstream_watches").await, RESUMING_MAX);
    world.change(|state| state.is_down = false);
    assert_eq!(client.events().await.len(), keys.len());
}

#[tokio::test(start_paused = true)]
async fn watch_resumes_after_a_failure_unless_its_revision_is_compacted() {
    let world = World::new();
    let mut client = world.client("");
    client.watch("a", 0).await;
    world.change(|state| state.epoch += 1);
    world.put("a");
    assert_eq!(client.events().await, [(0, 2)]);
    (0..3).for_each(|_| world.put("a"));
    world.change(|state| (state.epoch, state.compacted) = (2, 5));
    let canceled = client.next().await;
    assert_eq!((canceled.canceled, canceled.compact_revision, canceled.watch_id), (true, 5, 0));
}

#[tokio::test(start_paused = true)]
async fn refused_resumption_ends_the_stream_so_that_the_client_logs_in_again() {
    let world = World::new();
    let mut client = world.client("expired");
    client.watch("a", 0).await;
    world.change(|state| (state.epoch, state.refuses) = (1, true));
    assert_eq!(client.try_next().await.unwrap().unwrap_err().code(), Code::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn watch_that_requires_a_leader_outlasts_an_election() {
    let world = World::new();
    let mut client = world.client_of(Caller { requires_leader: true, ..Caller::default() });
    client.watch("a", 0).await;
    world.change(|state| (state.epoch, state.elected_epoch) = (1, 2));
    assert!(time::timeout(PAUSE_MAX, client.try_next()).await.is_err());
    world.change(|state| state.epoch = 2);
    world.put("a");
    assert_eq!(client.events().await, [(0, 2)]);
    world.change(|state| state.elected_epoch = 3);
    assert_eq!(client.try_next().await.unwrap().unwrap_err().message(), NO_LEADER);
}

#[tokio::test(start_paused = true)]
async fn caller_that_requires_a_leader_hears_of_a_lost_cluster() {
    let world = World::new();
    let mut client = world.client_of(Caller { requires_leader: true, ..Caller::default() });
    client.watch("a", 0).await;
    world.change(|state| state.is_down = true);
    assert_eq!(client.try_next().await.unwrap().unwrap_err().message(), NO_LEADER);
}

#[tokio::test(start_paused = true)]
async fn progress_follows_all_events_and_goes_only_to_the_client_that_asked() {
    let world = World::new();
    let [mut asker, mut other] = [""; 2].map(|token| world.client(token));
    asker.watch("a", 0).await;
    asker.watch("b", 0).await;
    other.watch("b", 0).await;
    world.put("a");
    world.put("unwatched");
    asker.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    assert_eq!(asker.next().await.events.len(), 1);
    let progress = asker.next().await;
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, 3));
    assert!(asker.try_next().await.is_none() && other.try_next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn large_revision_is_fragmented_only_on_request() {
    let world = World::new();
    let [mut whole, mut pieces] = [""; 2].map(|token| world.client(token));
    whole.watch("a", 0).await;
    pieces.create(WatchCreateRequest { fragment: true, ..of("a") }).await;
    world.write("a", 5, FRAGMENT_BYTES * 2 / 5);
    assert_eq!(whole.next().await.events.len(), 5);
    for expected in [(2, true), (2, true), (1, false)] {
        let response = pieces.next().await;
        assert_eq!((response.events.len(), response.fragment), expected);
    }
}
