//! Clients' streams against a small cluster in memory, in paused time.

mod neighbours;

use std::{collections::BTreeMap, iter};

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
use crate::{
    members::oversized::OversizeFilter,
    upstream::{Reply, Responses},
};

const NO_LEADER: &str = EtcdError::NoLeader.text();
const FRAGMENT_BYTES: usize = 1000;
/// A longer key ends the stream to the cluster.
const KEY_BYTES_MAX: usize = 100;

#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "independent faults")]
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
    drops_progress_requests: bool,
    /// While it is set, answers to progress requests stay in transit.
    delays_answers: bool,
    /// The watches of these keys get no events, and so stay behind.
    slow_keys: Vec<&'static str>,
    response_bytes_max: Option<usize>,
}

impl State {
    fn holds_back(&self, key: &[u8], next: i64) -> bool {
        next <= self.revision && self.slow_keys.iter().any(|it| it.as_bytes() == key)
    }

    /// A response as the proxy's connection passes it on.
    fn received(&self, response: WatchResponse) -> WatchResponse {
        let Some(bytes_max) = self.response_bytes_max else { return response };
        let bytes = u32::try_from(response.encoded_len()).unwrap().to_be_bytes();
        let framed = [&[0], &bytes[..], &response.encode_to_vec()].concat();
        let framed = OversizeFilter::new(bytes_max).filter(framed.into());
        WatchResponse::decode(&framed[PREFIX_BYTES..]).unwrap()
    }
}

/// Its watches are of one key, and send one revision in each response.
#[derive(Debug)]
struct Cluster(watch::Sender<State>);

/// One stream. As in etcd, a watch that is behind, is compacted or starts in the future blocks its
/// progress.
#[derive(Default)]
struct MemberStream {
    epoch: u32,
    next_id: i64,
    /// The key and next revision of each watch; `None` once it is compacted.
    cursors: BTreeMap<i64, Option<(Bytes, i64)>>,
    /// The start revisions of the watches.
    starts: BTreeMap<i64, i64>,
    in_transit: VecDeque<WatchResponse>,
}

impl MemberStream {
    fn step(
        &mut self,
        state: &State,
        request: Option<RequestUnion>,
    ) -> Option<Result<WatchResponse, Status>> {
        let header = Some(ResponseHeader { revision: state.revision, ..Default::default() });
        let head = |watch_id| WatchResponse { header, watch_id, ..Default::default() };
        if state.is_down || state.epoch != self.epoch {
            return Some(Err(Status::unavailable("gone")));
        }
        if self.epoch < state.elected_epoch {
            return Some(Err(Status::unavailable(NO_LEADER)));
        }
        Some(Ok(match request {
            Some(RequestUnion::CreateRequest(create)) if create.key.len() > KEY_BYTES_MAX => {
                let text = "grpc: received message larger than max";
                return Some(Err(Status::resource_exhausted(text)));
            }
            Some(RequestUnion::CreateRequest(_)) if state.refuses => {
                WatchResponse { created: true, canceled: true, ..head(-1) }
            }
            Some(RequestUnion::CreateRequest(create)) => {
                let id = self.next_id;
                let start = create.start_revision;
                let next = if start == 0 { state.revision + 1 } else { start };
                self.next_id += 1;
                self.cursors.insert(id, Some((create.key, next)));
                self.starts.insert(id, start);
                WatchResponse { created: true, ..head(id) }
            }
            Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })) => {
                self.cursors.remove(&watch_id).unwrap();
                self.starts.remove(&watch_id);
                WatchResponse { canceled: true, ..head(watch_id) }
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                let is_on_time = |(key, next): &(Bytes, i64)| !state.holds_back(key, *next);
                let is_synced = self.cursors.values().all(|it| it.as_ref().is_some_and(is_on_time))
                    && self.starts.values().all(|start| *start <= state.revision);
                if is_synced && !state.drops_progress_requests {
                    self.in_transit.push_back(head(-1));
                }
                return self.step(state, None);
            }
            None if !state.delays_answers && !self.in_transit.is_empty() => {
                self.in_transit.pop_front()?
            }
            None => self.cursors.iter_mut().find_map(|(id, cursor)| {
                let (key, next) = cursor.as_mut().filter(|it| !state.holds_back(&it.0, it.1))?;
                if *next < state.compacted {
                    *cursor = None;
                    let compact_revision = state.compacted;
                    return Some(WatchResponse { canceled: true, compact_revision, ..head(*id) });
                }
                let pairs = || state.events.iter().filter(|pair| pair.key == *key);
                let at = pairs().map(|pair| pair.mod_revision).find(|at| *at >= *next);
                *next = at.unwrap_or(state.revision).max(*next - 1) + 1;
                let at = at?;
                let pairs = pairs().filter(|pair| pair.mod_revision == at).cloned();
                let events = pairs.map(|pair| Event { kv: Some(pair), ..Default::default() });
                Some(state.received(WatchResponse { events: events.collect(), ..head(*id) }))
            })?,
        }))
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

    fn watch(&self, _: &Caller, requests: Requests<WatchRequest>) -> Responses<WatchResponse> {
        let member = MemberStream { epoch: self.0.borrow().epoch, ..MemberStream::default() };
        Box::pin(stream::unfold(
            (self.0.subscribe(), member, requests),
            |(mut state, mut member, mut requests)| async {
                let mut request = None;
                loop {
                    let response = member.step(&state.borrow_and_update(), request.take());
                    if let Some(response) = response {
                        return Some((response, (state, member, requests)));
                    }
                    tokio::select! {
                        biased;
                        _ = state.changed() => {}
                        next = requests.next() => request = next?.request_union,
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
            let key = format!("ns/{key}").into();
            let value = vec![7; bytes].into();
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
        Client { stream: self.watches.open(caller, account, received), requests }
    }

    /// The value of a metric, once all tasks wait.
    async fn metric(&self, name: &str) -> usize {
        wait_until_idle().await;
        let mut page = MetricsPage::default();
        self.watches.write_metrics(&mut page);
        let page = page.into_text();
        let name = format!("quorate_proxy_{name} ");
        page.lines().find_map(|line| line.strip_prefix(&name)).unwrap().parse().unwrap()
    }
}

/// Paused time advances only when every task waits.
async fn wait_until_idle() {
    time::timeout(Duration::from_millis(1), std::future::pending::<()>()).await.unwrap_err();
}

struct Client {
    stream: ClientStream,
    requests: mpsc::UnboundedSender<Result<WatchRequest, Status>>,
}

impl Client {
    fn send(&self, request: RequestUnion) {
        self.requests.send(Ok(WatchRequest { request_union: Some(request) })).unwrap();
    }

    /// `None` if nothing comes.
    async fn try_next(&mut self) -> Option<Result<WatchResponse, Status>> {
        let mut out = Segments::default();
        let next = poll_fn(|cx| self.stream.poll_message(cx, &mut out));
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

    /// The revision in the answer to a progress request.
    async fn progress(&mut self) -> i64 {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        let progress = self.next().await;
        assert_eq!(progress.watch_id, -1);
        progress.header.unwrap().revision
    }

    /// Sends a progress request, which gets no answer within `time`.
    async fn ask_in_vain(&mut self, time: Duration) {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        assert!(time::timeout(time, self.try_next()).await.is_err());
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
    wait_until_idle().await;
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

#[tokio::test(start_paused = true)]
async fn watches_of_a_caller_share_one_stream() {
    let world = World::new();
    let mut clients = ["alice", "alice", "bob"].map(|token| world.client(token));
    for key in 0..120 {
        clients[key % 3].create(WatchCreateRequest { key: key.to_string().into(), ..of("") }).await;
    }
    assert_eq!(world.metric("upstream_watches").await, 120);
    assert_eq!(world.cluster.0.receiver_count(), 2);
    world.change(|state| state.epoch += 1);
    world.put("118");
    assert_eq!(clients[1].events().await, [(39, 2)]);
    assert_eq!([clients[0].events().await, clients[2].events().await], [[], []]);
    assert_eq!(world.metric("upstream_watch_streams").await, 2);
}

#[tokio::test(start_paused = true)]
async fn quiet_watch_survives_compaction_and_restart() {
    let world = World::new();
    let [mut quiet, mut future] = [""; 2].map(|token| world.client(token));
    quiet.create(WatchCreateRequest { progress_notify: true, ..of("a") }).await;
    future.watch("b", 8).await;
    (0..5).for_each(|_| world.put("unwatched"));
    assert!(quiet.try_next().await.is_none());
    world.change(|state| (state.epoch, state.compacted) = (1, 6));
    (0..2).for_each(|_| world.put("b"));
    world.put("a");
    assert_eq!(quiet.events().await, [(0, 9)]);
    assert_eq!(future.events().await, [(0, 8)]);
}

#[tokio::test(start_paused = true)]
async fn future_and_compacted_watches_do_not_block_the_progress_of_others() {
    let world = World::new();
    let [mut asker, mut other] = [""; 2].map(|token| world.client(token));
    (0..3).for_each(|_| world.put("unwatched"));
    world.change(|state| state.compacted = 3);
    asker.watch("a", 0).await;
    other.watch("b", 6).await;
    other.watch("c", 1).await;
    assert_eq!(other.next().await.compact_revision, 3);
    let began = Instant::now();
    assert_eq!(asker.progress().await, 4);
    assert!(began.elapsed() < PAUSE_MAX);
    (0..2).for_each(|_| world.put("b"));
    assert_eq!(other.events().await, [(0, 6)]);
}

#[tokio::test(start_paused = true)]
async fn dropped_progress_request_is_repeated() {
    let world = World::new();
    let mut client = world.client("");
    client.watch("a", 0).await;
    world.change(|state| state.drops_progress_requests = true);
    client.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    assert!(client.try_next().await.is_none());
    world.change(|state| state.drops_progress_requests = false);
    let answer = time::timeout(2 * PROGRESS_RETRY, client.next()).await.unwrap();
    assert_eq!(answer.watch_id, -1);
}

#[tokio::test(start_paused = true)]
async fn second_progress_request_gets_an_answer_with_the_write_before_it() {
    let world = World::new();
    let mut client = world.client("");
    client.watch("a", 0).await;
    world.change(|state| state.delays_answers = true);
    client.ask_in_vain(PROGRESS_RETRY / 4).await;
    world.put("unwatched");
    client.ask_in_vain(PROGRESS_RETRY / 4).await;
    world.change(|state| state.delays_answers = false);
    for revision in [1, 2] {
        assert_eq!(client.next().await.header.unwrap().revision, revision);
    }
    assert!(client.try_next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn late_progress_answers_do_not_count_for_a_later_request() {
    let world = World::new();
    let [mut early, mut writer] = [""; 2].map(|token| world.client(token));
    early.watch("a", 0).await;
    writer.watch("a", 0).await;
    world.change(|state| state.delays_answers = true);
    early.ask_in_vain(PROGRESS_RETRY * 5 / 2).await;
    world.put("unwatched");
    writer.ask_in_vain(PROGRESS_RETRY).await;
    world.change(|state| state.delays_answers = false);
    assert_eq!(early.next().await.header.unwrap().revision, 1);
    assert_eq!(writer.next().await.header.unwrap().revision, 2);
}

#[tokio::test(start_paused = true)]
async fn oversized_create_request_fails_only_its_client() {
    let world = World::new();
    let [mut large, mut other] = [""; 2].map(|token| world.client(token));
    other.watch("a", 0).await;
    let key = vec![1; KEY_BYTES_MAX].into();
    large.send(RequestUnion::CreateRequest(WatchCreateRequest { key, ..of("") }));
    assert_eq!(large.try_next().await.unwrap().unwrap_err().code(), Code::ResourceExhausted);
    world.put("a");
    assert_eq!(other.events().await, [(0, 2)]);
}
