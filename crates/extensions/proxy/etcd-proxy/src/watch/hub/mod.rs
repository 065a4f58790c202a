//! The state of all streams, watchers, feeds and sessions. It has no tasks and no clock.

pub(super) mod placement;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    task::{Poll, Waker},
};

use quorate_etcd_client::cause;
use quorate_etcd_proto::{
    NO_WATCH_ID,
    etcdserverpb::{
        ResponseHeader, WatchCreateRequest, WatchResponse, watch_request::RequestUnion,
    },
};
use quorate_rpc::{
    Status,
    admission::{Charge, MemoryAccount},
    metrics::MetricsPage,
};

use self::placement::CallerSessions;
use super::{
    queue::{Batch, Outgoing, Queue, Unseen},
    session::{FeedId, Route, Session},
    topic::Topic,
};
use crate::upstream::Caller;

/// The paused watchers of one stream that may wait for their first events again. More would fetch
/// responses for which the queue has no room.
pub(super) const RESUMING_MAX: usize = 16;
/// The times that feeds are asked for one progress request, while events overtake their answers.
const PROGRESS_ROUNDS: u8 = 8;
/// The charge for a watcher and its feed, without their keys.
const WATCHER_BYTES: usize = 8 << 10;

pub(super) type StreamId = u64;
pub(super) type SessionId = u64;

struct Feed {
    topic: Arc<Topic>,
    /// The first revision that it has not delivered; at most that of each of its watchers. 0 until
    /// a feed without a start revision is open.
    next: i64,
    /// The cluster's revision when the feed was last opened. Beyond it, the feed reads no history.
    opened_at: Option<i64>,
    /// Empty while it waits for those of a catch-up session.
    watchers: BTreeSet<(StreamId, i64)>,
    session: SessionId,
    /// Whether that is not a catch-up session.
    is_live: bool,
}

impl Feed {
    /// Whether it can serve watchers from `next` on, without keeping them waiting.
    fn serves(&self, next: i64) -> bool {
        self.next == next || self.opened_at.is_some_and(|at| at < self.next && self.next < next)
    }
}

struct Watcher {
    topic: Arc<Topic>,
    start_revision: i64,
    /// The first revision that it has not been sent.
    next: i64,
    /// `None` while it is paused.
    feed: Option<FeedId>,
    takes_fragments: bool,
    _charge: Charge,
}

struct Stream {
    queue: Queue,
    watchers: BTreeMap<i64, Watcher>,
    /// The first automatic id that may be free.
    next_id: i64,
    /// The watcher that awaits its creation, and `next_id` before it. Clients match these responses
    /// by their order, so no request is read meanwhile.
    creating: Option<(i64, i64)>,
    paused: VecDeque<i64>,
    resuming: BTreeSet<i64>,
    /// The watchers whose progress the client awaits, each with `Hub::asks` at its request.
    unreported: BTreeMap<i64, u64>,
    progress_rounds_left: u8,
    /// Whether a further request came meanwhile, for which the awaited answer may be too old.
    is_asked_again: bool,
    /// The highest revision of an event in any of its responses.
    highest: i64,
    failure: Option<Status>,
}

impl Stream {
    fn is_creating(&self, id: i64) -> bool {
        self.creating.is_some_and(|(creating, _)| creating == id)
    }

    fn fail(&mut self, status: Status) {
        self.failure = Some(status);
        self.queue.wake();
    }
}

#[derive(Default)]
pub(super) struct Hub {
    streams: BTreeMap<StreamId, Stream>,
    feeds: BTreeMap<FeedId, Feed>,
    topics: BTreeMap<Arc<Topic>, BTreeSet<FeedId>>,
    /// Each has at least one feed.
    sessions: BTreeMap<SessionId, Session>,
    /// Empty unless feeds share sessions.
    callers: BTreeMap<Caller, CallerSessions>,
    shares_sessions: bool,
    /// The sessions that need a task.
    new_sessions: Vec<(SessionId, Caller)>,
    /// The number of progress requests that all sessions have sent.
    asks: u64,
    /// The last id of a stream or a feed. A session has the id of its first feed.
    last_id: u64,
    /// The newest header from the cluster, for responses of the proxy's own.
    header: ResponseHeader,
    fragment_bytes: usize,
    shared_events: u64,
    pauses: u64,
}

/// The requests of clients.
impl Hub {
    pub(super) fn new(fragment_bytes: usize, shares_sessions: bool) -> Self {
        Self { shares_sessions, fragment_bytes, ..Self::default() }
    }

    pub(super) fn open(&mut self, account: &Arc<MemoryAccount>) -> StreamId {
        self.last_id += 1;
        let stream = Stream {
            queue: Queue::new(account),
            watchers: BTreeMap::new(),
            next_id: 0,
            creating: None,
            paused: VecDeque::new(),
            resuming: BTreeSet::new(),
            unreported: BTreeMap::new(),
            progress_rounds_left: 0,
            is_asked_again: false,
            highest: 0,
            failure: None,
        };
        self.streams.insert(self.last_id, stream);
        self.last_id
    }

    pub(super) fn close(&mut self, stream: StreamId) {
        for (id, watcher) in self.streams.remove(&stream).into_iter().flat_map(|it| it.watchers) {
            self.detach(watcher.feed, (stream, id));
        }
    }

    pub(super) fn takes_requests(&self, stream: StreamId) -> bool {
        self.streams.get(&stream).is_some_and(|it| it.creating.is_none() && !it.queue.is_full())
    }

    pub(super) fn create(
        &mut self,
        stream_id: StreamId,
        topic: Topic,
        create: &WatchCreateRequest,
    ) {
        let Some(stream) = self.streams.get_mut(&stream_id) else { return };
        let mut id = create.watch_id;
        let next_id = stream.next_id;
        if id == 0 {
            id = (next_id..i64::MAX).find(|id| !stream.watchers.contains_key(id)).unwrap_or(0);
            stream.next_id = id + 1;
        } else if stream.watchers.contains_key(&id) {
            let refusal = WatchResponse {
                created: true,
                canceled: true,
                cancel_reason: "mvcc: duplicate watch ID provided on the WatchStream".to_owned(),
                ..response(self.header, NO_WATCH_ID)
            };
            return stream.queue.push(refusal, None);
        }
        let bytes = WATCHER_BYTES + topic.key_bytes();
        let topic = Arc::new(topic);
        let next = create.start_revision;
        let watcher = Watcher {
            topic: Arc::clone(&topic),
            start_revision: next,
            next,
            feed: None,
            takes_fragments: create.fragment,
            _charge: stream.queue.account().charge(bytes),
        };
        stream.watchers.insert(id, watcher);
        stream.creating = Some((id, next_id));
        let feed = self.add_feed(topic, next);
        self.attach(feed, (stream_id, id));
    }

    /// As in etcd, an unknown id gets no response.
    pub(super) fn cancel(&mut self, stream: StreamId, id: i64) {
        self.remove((stream, id), WatchResponse { canceled: true, ..response(self.header, id) });
    }

    /// As in etcd, a stream with a watcher that is behind gets no response.
    pub(super) fn request_progress(&mut self, stream_id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&stream_id) {
            stream.progress_rounds_left = PROGRESS_ROUNDS;
            stream.is_asked_again = !stream.unreported.is_empty();
            self.ask_progress(stream_id, i64::MAX);
        }
    }

    /// The next response of a stream.
    pub(super) fn poll(&mut self, id: StreamId, waker: &Waker) -> Poll<Result<Outgoing, Status>> {
        while let Some(stream) = self.streams.get_mut(&id) {
            if let Some(status) = stream.failure.take() {
                return Poll::Ready(Err(status));
            }
            if stream.queue.is_half_empty()
                && stream.resuming.len() < RESUMING_MAX
                && let Some(watcher) = stream.paused.pop_front()
            {
                stream.resuming.insert(watcher);
                self.resume((id, watcher));
            } else if let Some(message) = stream.queue.pop() {
                return Poll::Ready(Ok(message));
            } else {
                stream.queue.waker = Some(waker.clone());
                break;
            }
        }
        Poll::Pending
    }

    pub(super) fn write_metrics(&self, page: &mut MetricsPage) {
        let watchers: usize = self.streams.values().map(|it| it.watchers.len()).sum();
        let merged: usize = self.feeds.values().map(|it| it.watchers.len().saturating_sub(1)).sum();
        page.gauge("quorate_proxy_watchers", "Watches of clients.", watchers);
        page.gauge("quorate_proxy_upstream_watches", "Watches at the cluster.", self.feeds.len());
        let help = "Streams to the cluster that carry those watches.";
        page.gauge("quorate_proxy_upstream_watch_streams", help, self.sessions.len());
        let help = "Times that a watcher was paused because its client read too slowly.";
        page.counter("quorate_proxy_watcher_pauses_total", help, self.pauses);
        let help = "Watchers that share the watch of another one.";
        page.gauge("etcd_grpc_proxy_watchers_coalescing_total", help, merged);
        let help = "Events that were sent to a further watcher without being fetched again.";
        page.counter("etcd_grpc_proxy_events_coalescing_total", help, self.shared_events);
    }
}

/// The requests and responses of sessions.
impl Hub {
    pub(super) fn take_new_sessions(&mut self) -> Vec<(SessionId, Caller)> {
        std::mem::take(&mut self.new_sessions)
    }

    /// `None` if the session is no longer needed.
    pub(super) fn session(&mut self, id: SessionId) -> Option<&mut Session> {
        self.sessions.get_mut(&id)
    }

    /// The next request of a session, and the number of progress requests so far. `None` if the
    /// session is no longer needed.
    pub(super) fn poll_request(
        &mut self,
        id: SessionId,
        waker: &Waker,
    ) -> Poll<Option<(RequestUnion, u64)>> {
        let Some(session) = self.sessions.get_mut(&id) else { return Poll::Ready(None) };
        let create_of = |feed: FeedId| {
            let feed = self.feeds.get(&feed)?;
            let mut create = feed.topic.request(feed.next);
            // A member sends these notices even while other watches of the stream are behind.
            create.progress_notify |= self.shares_sessions;
            Some(create)
        };
        let Some(request) = session.next_request(waker, create_of) else { return Poll::Pending };
        self.asks += u64::from(matches!(request, RequestUnion::ProgressRequest(_)));
        Poll::Ready(Some((request, self.asks)))
    }

    /// Takes a response of the cluster, whose events are in `batch`. If it answers a progress
    /// request, the number of that is at least `ask`.
    pub(super) fn receive(
        &mut self,
        id: SessionId,
        ask: u64,
        head: &WatchResponse,
        batch: Option<&Arc<Batch>>,
    ) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let header = head.header.unwrap_or_default();
        if header.revision >= self.header.revision {
            self.header = header;
        }
        match session.receive(head) {
            Route::Feed(feed) => self.deliver(feed, head, batch, None),
            Route::Progress(feeds) => {
                for feed in feeds {
                    self.deliver(feed, head, None, Some(ask));
                }
            }
            Route::Nowhere => {}
        }
    }

    /// Fails all feeds of a session, or only those that were never open.
    pub(super) fn fail_session(&mut self, id: SessionId, status: &Status, spares_opened: bool) {
        for feed in self.sessions.get(&id).map_or_default(|it| it.feeds().clone()) {
            if !spares_opened || self.feeds.get(&feed).is_some_and(|it| it.opened_at.is_none()) {
                self.fail(feed, status);
            }
        }
    }

    /// Ends the streams of a feed's watchers.
    pub(super) fn fail(&mut self, feed: FeedId, status: &Status) {
        for (stream, _) in self.remove_feed(feed).into_iter().flat_map(|feed| feed.watchers) {
            if let Some(stream) = self.streams.get_mut(&stream) {
                stream.fail(status.clone());
            }
        }
    }

    /// `ask` is the progress request that the response answers, if any.
    fn deliver(
        &mut self,
        id: FeedId,
        head: &WatchResponse,
        batch: Option<&Arc<Batch>>,
        ask: Option<u64>,
    ) {
        let Some(feed) = self.feeds.get_mut(&id) else { return };
        let header = head.header.unwrap_or_default();
        let watchers: Vec<_> = feed.watchers.iter().copied().collect();
        let after = header.revision.saturating_add(1);
        if head.canceled {
            let next = feed.next;
            self.remove_feed(id);
            return watchers.into_iter().for_each(|watcher| self.canceled(watcher, head, next));
        } else if head.created {
            feed.opened_at = Some(header.revision);
            feed.next = if feed.next == 0 { after } else { feed.next };
            let next = feed.next;
            for watcher in watchers {
                self.created(watcher, header, next);
            }
        } else if let Some(batch) = batch {
            feed.next = feed.next.max(batch.last_revision().saturating_add(1));
            self.shared_events += (watchers.len().saturating_sub(1) * batch.len()) as u64;
            for watcher in watchers {
                self.send_events(watcher, header, batch);
            }
        } else {
            feed.next = feed.next.max(after);
            for watcher in watchers {
                self.progressed(watcher, header, ask);
            }
        }
        self.merge(id);
        if batch.is_none() {
            self.prepare_move(id, head.created);
        }
    }

    fn created(&mut self, (stream, id): (StreamId, i64), header: ResponseHeader, next: i64) {
        let Some(stream) = self.streams.get_mut(&stream) else { return };
        if stream.is_creating(id)
            && let Some(watcher) = stream.watchers.get_mut(&id)
        {
            (stream.creating, watcher.next) = (None, next);
            stream.queue.push(WatchResponse { created: true, ..response(header, id) }, None);
        }
    }

    /// A watcher's feed has ended before the revision `next`.
    fn canceled(&mut self, (stream_id, id): (StreamId, i64), head: &WatchResponse, next: i64) {
        let Some(stream) = self.streams.get_mut(&stream_id) else { return };
        let Some(watcher) = stream.watchers.get(&id) else { return };
        if let Some((_, next_id)) = stream.creating.take_if(|(creating, _)| *creating == id) {
            stream.next_id = next_id;
            let refusal = WatchResponse { watch_id: NO_WATCH_ID, created: true, ..head.clone() };
            self.remove((stream_id, id), refusal);
        } else if head.created {
            // The token may only have expired. The client renews it when it opens a new stream.
            let reason = &head.cancel_reason;
            stream.fail(Status::unavailable(format!("the proxy cannot resume a watch: {reason}")));
        } else if head.compact_revision > 0 && watcher.next >= head.compact_revision
            || cause::is_oversized_watch(&head.cancel_reason) && watcher.next > next
        {
            // It may not need the events that the feed could not get.
            self.resume((stream_id, id));
        } else {
            self.remove((stream_id, id), WatchResponse { watch_id: id, ..head.clone() });
        }
    }

    fn send_events(&mut self, key: (StreamId, i64), header: ResponseHeader, batch: &Arc<Batch>) {
        let (Some(stream), id) = (self.streams.get_mut(&key.0), key.1) else { return };
        let Some(watcher) = stream.watchers.get_mut(&id) else { return };
        let first = batch.position(watcher.next);
        if first == batch.len() {
            return;
        }
        stream.resuming.remove(&id);
        if stream.queue.is_full() {
            stream.paused.push_back(id);
            stream.unreported.clear();
            self.pauses += 1;
            let feed = watcher.feed.take();
            return self.detach(feed, key);
        }
        watcher.next = batch.last_revision().saturating_add(1);
        stream.highest = stream.highest.max(batch.last_revision());
        let fragment_bytes = if watcher.takes_fragments { self.fragment_bytes } else { usize::MAX };
        let unseen = Unseen { batch: Arc::clone(batch), first, fragment_bytes };
        stream.queue.push(response(header, id), Some(unseen));
    }

    /// A watcher has all events up to the header's revision.
    fn progressed(
        &mut self,
        (stream_id, id): (StreamId, i64),
        header: ResponseHeader,
        ask: Option<u64>,
    ) {
        let Some(stream) = self.streams.get_mut(&stream_id) else { return };
        let after = header.revision.saturating_add(1);
        let Some(watcher) = stream.watchers.get_mut(&id) else { return };
        // A watcher that came from another session can be ahead of its feed.
        watcher.next = watcher.next.max(after);
        let is_notified = watcher.topic.progress_notify && watcher.next == after;
        match (ask, stream.unreported.get(&id)) {
            // This answer may lack a write that the client has made before its request.
            (Some(ask), Some(asks_before)) if *asks_before >= ask => {
                let feed = watcher.feed;
                self.ask_feed(feed);
            }
            (Some(_), Some(_)) if watcher.start_revision <= after => {
                stream.unreported.remove(&id);
                self.report_progress(stream_id);
            }
            (None, _) if is_notified && !stream.queue.is_full() => {
                stream.queue.push(response(header, id), None);
            }
            _ => {}
        }
    }

    /// Answers a progress request if no watcher's report is missing. Clients resume all watches
    /// after the revision in it, so that must not be below an event that they have.
    fn report_progress(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id).filter(|it| it.unreported.is_empty()) else {
            return;
        };
        let watchers = stream.watchers.iter().filter(|(id, _)| !stream.is_creating(**id));
        let Some(next) = watchers.map(|(_, watcher)| watcher.next).min() else { return };
        let highest = stream.highest;
        if next > highest {
            let header = ResponseHeader { revision: next - 1, ..self.header };
            stream.queue.push(response(header, NO_WATCH_ID), None);
            if stream.is_asked_again {
                self.request_progress(id);
            }
        } else if stream.progress_rounds_left > 0 {
            stream.progress_rounds_left -= 1;
            self.ask_progress(id, highest);
        }
    }

    /// Asks the feeds of those watchers of a stream that may lack `revision`.
    fn ask_progress(&mut self, id: StreamId, revision: i64) {
        let Some(stream) = self.streams.get_mut(&id).filter(|it| it.paused.is_empty()) else {
            return;
        };
        let mut feeds = Vec::new();
        for (id, watcher) in stream.watchers.iter().filter(|(_, it)| it.next <= revision) {
            stream.unreported.entry(*id).or_insert(self.asks);
            feeds.push(watcher.feed);
        }
        for feed in feeds {
            self.ask_feed(feed);
        }
    }

    fn ask_feed(&mut self, id: Option<FeedId>) {
        if let Some(id) = id
            && let Some(feed) = self.feeds.get(&id)
            && let Some(session) = self.sessions.get_mut(&feed.session)
        {
            session.ask_progress(id);
        }
    }

    /// Removes a watcher, and queues its last response.
    fn remove(&mut self, key: (StreamId, i64), last: WatchResponse) {
        let (Some(stream), id) = (self.streams.get_mut(&key.0), key.1) else { return };
        let Some(watcher) = stream.watchers.remove(&id) else { return };
        if watcher.feed.is_none() {
            stream.paused.retain(|paused| *paused != id);
        }
        stream.resuming.remove(&id);
        stream.queue.push(last, None);
        if stream.unreported.remove(&id).is_some() {
            self.report_progress(key.0);
        }
        self.detach(watcher.feed, key);
    }
}

fn response(header: ResponseHeader, watch_id: i64) -> WatchResponse {
    WatchResponse { header: Some(header), watch_id, ..WatchResponse::default() }
}
