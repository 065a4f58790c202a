//! Clients' watches, merged into as few watches of the cluster as possible.
//!
//! A *feed* is one watch of the cluster. Each new watch of a client begins with a feed of its own,
//! so a member checks its permission and gives it a current revision. A feed then hands its
//! watchers to another one with the same caller and range as soon as that loses no event.
//!
//! Feeds never wait for clients. A watcher whose stream has a full queue leaves its feed, and gets
//! a new one at its next revision when the client reads again. So the backlog of a slow client
//! stays in the cluster's history.
//!
//! A *session* is one stream to the cluster, which carries feeds of one caller. Those that read
//! history have other sessions than those that are up to date.
//!
//! `hub` decides all this, `session` makes a session's requests, `queue` holds a client's
//! responses, and this file runs the tasks.

mod hub;
mod queue;
mod session;
#[cfg(test)]
mod tests;
mod topic;

use std::{
    collections::VecDeque,
    fmt,
    future::poll_fn,
    pin::pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::StreamExt;
use parking_lot::Mutex;
use quorate_etcd_client::cause;
use quorate_etcd_common::errors::EtcdError;
use quorate_etcd_proto::etcdserverpb::{WatchRequest, WatchResponse, watch_request::RequestUnion};
use quorate_rpc::{
    Status,
    admission::MemoryAccount,
    grpc::{ReplySource, Segments},
    metrics::MetricsPage,
};
use tokio::{
    sync::mpsc,
    time::{self, Instant},
};
use tokio_stream::wrappers::ReceiverStream;

use self::{
    hub::{Hub, SessionId, StreamId},
    queue::Batch,
    session::answers_progress,
    topic::Topic,
};
use crate::{
    namespace::Namespace,
    upstream::{Caller, PAUSE_MAX, Requests, Upstream, is_resumable, pause},
};

/// The time between a session's own requests for progress. A quiet watch resumes at the revision
/// of the last answer, so it survives the compaction of anything older.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The time after which an unanswered progress request is repeated.
const PROGRESS_RETRY: Duration = Duration::from_millis(100);
/// The unanswered progress requests of a session that are remembered. Each one that the member has
/// dropped adds a round trip to the following answers.
const OPEN_ASKS_MAX: usize = 8;
/// The time without a progress request after which the unanswered ones are taken for dropped.
const OPEN_ASKS_EXPIRY: Duration = Duration::from_secs(1);
/// The failures in a row, over about 3.5 s, after which a caller that requires a leader is told
/// that there is none.
const LEADERLESS_FAILURES: u32 = 8;
/// The requests of one stream that are read before other tasks run.
const REQUESTS_AT_ONCE: usize = 64;

/// All watches of a proxy.
pub(crate) struct Watches {
    upstream: Arc<dyn Upstream>,
    namespace: Namespace,
    hub: Mutex<Hub>,
}

impl fmt::Debug for Watches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watches").finish_non_exhaustive()
    }
}

impl Watches {
    pub(crate) fn new(
        upstream: Arc<dyn Upstream>,
        namespace: Namespace,
        fragment_bytes: usize,
    ) -> Arc<Self> {
        let hub = Mutex::new(Hub::new(fragment_bytes, upstream.multiplexes_watches()));
        Arc::new(Self { upstream, namespace, hub })
    }

    /// Serves a client's stream.
    pub(crate) fn open(
        self: &Arc<Self>,
        caller: Caller,
        account: &Arc<MemoryAccount>,
        requests: Requests<Result<WatchRequest, Status>>,
    ) -> ClientStream {
        let id = self.hub.lock().open(account);
        ClientStream { watches: Arc::clone(self), id, caller, requests: Some(requests) }
    }

    pub(crate) fn write_metrics(&self, page: &mut MetricsPage) {
        self.hub.lock().write_metrics(page);
    }

    /// Changes the hub, and starts the sessions that it asks for.
    fn with_hub<T>(self: &Arc<Self>, change: impl FnOnce(&mut Hub) -> T) -> T {
        let mut hub = self.hub.lock();
        let result = change(&mut hub);
        let sessions = hub.take_new_sessions();
        drop(hub);
        for (id, caller) in sessions {
            tokio::spawn(Arc::clone(self).run_session(id, caller));
        }
        result
    }

    /// Keeps a session open until the hub drops it.
    async fn run_session(self: Arc<Self>, id: SessionId, caller: Caller) {
        // The streams in a row that had no response, and those that ended soon.
        let mut failures = 0_u32;
        let mut pauses = 0_u32;
        loop {
            let began = Instant::now();
            let Some(status) = self.run_stream(id, &caller, &mut failures).await else { return };
            let is_leaderless = caller.requires_leader && failures >= LEADERLESS_FAILURES;
            self.with_hub(|hub| stream_ended(hub, id, &status, is_leaderless));
            if began.elapsed() > PAUSE_MAX {
                pauses = 0;
            }
            time::sleep(pause(pauses)).await;
            (failures, pauses) = (failures.saturating_add(1), pauses.saturating_add(1));
        }
    }

    /// Runs one stream of a session, until it fails. `None` if the session is no longer needed.
    async fn run_stream(
        self: &Arc<Self>,
        id: SessionId,
        caller: &Caller,
        failures: &mut u32,
    ) -> Option<Status> {
        self.hub.lock().session(id)?.restart();
        let (sender, requests) = mpsc::channel(REQUESTS_AT_ONCE);
        let mut responses = self.upstream.watch(caller, Box::pin(ReceiverStream::new(requests)));
        let is_shared = self.upstream.multiplexes_watches();
        let mut interval = pin!(time::sleep(PROGRESS_INTERVAL));
        let mut retry = pin!(time::sleep(PROGRESS_RETRY));
        let mut awaits_retry = false;
        let mut asked_at = Instant::now();
        // An answer does not name its request, and may be late. So it counts for the oldest one.
        let mut unanswered = VecDeque::new();
        let mut answered = 0;
        loop {
            let next_request = async {
                let room = sender.reserve().await;
                (room, poll_fn(|cx| self.hub.lock().poll_request(id, cx.waker())).await)
            };
            tokio::select! {
                response = responses.next() => match response {
                    Some(Ok(response)) => {
                        *failures = 0;
                        if answers_progress(&response) {
                            answered = unanswered.pop_front().unwrap_or(answered);
                        }
                        self.deliver(id, answered, response);
                    }
                    Some(Err(status)) => return Some(status),
                    None => return Some(Status::unavailable("the member ended the watch")),
                },
                (room, request) = next_request => {
                    let (request, asks) = request?;
                    if matches!(request, RequestUnion::ProgressRequest(_)) {
                        if asked_at.elapsed() > OPEN_ASKS_EXPIRY {
                            unanswered.clear();
                        }
                        if unanswered.len() < OPEN_ASKS_MAX {
                            unanswered.push_back(asks);
                        }
                        (awaits_retry, asked_at) = (is_shared, Instant::now());
                        retry.as_mut().reset(asked_at + PROGRESS_RETRY);
                    }
                    // If the requests are closed, the responses end too.
                    if let Ok(room) = room {
                        room.send(WatchRequest { request_union: Some(request) });
                    }
                }
                () = &mut retry, if awaits_retry => {
                    awaits_retry = false;
                    self.hub.lock().session(id)?.ask_again();
                }
                () = &mut interval, if is_shared => {
                    interval.as_mut().reset(Instant::now() + PROGRESS_INTERVAL);
                    self.hub.lock().session(id)?.ask_all();
                }
            }
        }
    }

    fn deliver(self: &Arc<Self>, id: SessionId, ask: u64, mut response: WatchResponse) {
        let mut events = std::mem::take(&mut response.events);
        for pair in events.iter_mut().flat_map(|it| it.kv.iter_mut().chain(&mut it.prev_kv)) {
            pair.key = pair.key.slice_ref(self.namespace.strip(&pair.key).unwrap_or_default());
        }
        let batch = (!events.is_empty()).then(|| Arc::new(Batch::new(events)));
        self.with_hub(|hub| hub.receive(id, ask, &response, batch.as_ref()));
    }
}

/// Fails the feeds that cannot continue on a session's next stream.
fn stream_ended(hub: &mut Hub, id: SessionId, status: &Status, is_leaderless: bool) {
    if is_leaderless {
        hub.fail_session(id, &EtcdError::NoLeader.into(), false);
    } else if cause::is_message_too_large(status)
        && let Some(feed) = hub.session(id).and_then(|it| it.largest_creating())
    {
        // One client's oversized request must not end the watches of others.
        hub.fail(feed, status);
    } else if !is_resumable(status) {
        // The next member has no leader while the one that failed is being replaced.
        hub.fail_session(id, status, cause::is_etcd_error(status, EtcdError::NoLeader));
    }
}

/// One client's stream.
pub(crate) struct ClientStream {
    watches: Arc<Watches>,
    id: StreamId,
    caller: Caller,
    /// `None` after the client's last request; its watches continue.
    requests: Option<Requests<Result<WatchRequest, Status>>>,
}

impl ClientStream {
    fn read_requests(&mut self, cx: &mut Context<'_>) -> Result<(), Status> {
        for _ in 0..REQUESTS_AT_ONCE {
            let takes_requests = self.watches.hub.lock().takes_requests(self.id);
            let Some(requests) = self.requests.as_mut().filter(|_| takes_requests) else {
                return Ok(());
            };
            match requests.poll_next_unpin(cx) {
                Poll::Pending => return Ok(()),
                Poll::Ready(None) => self.requests = None,
                Poll::Ready(Some(request)) => self.take(request?),
            }
        }
        cx.waker().wake_by_ref();
        Ok(())
    }

    fn take(&self, request: WatchRequest) {
        self.watches.with_hub(|hub| match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                let topic = Topic::new(self.caller.clone(), &self.watches.namespace, &create);
                hub.create(self.id, topic, &create);
            }
            Some(RequestUnion::CancelRequest(cancel)) => hub.cancel(self.id, cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => hub.request_progress(self.id),
            None => {}
        });
    }
}

impl ReplySource for ClientStream {
    fn poll_message(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Segments,
    ) -> Poll<Option<Result<(), Status>>> {
        self.read_requests(cx)?;
        let next = self.watches.with_hub(|hub| hub.poll(self.id, cx.waker()));
        next.map(|next| Some(next.map(|message| message.write(out))))
    }
}

impl Drop for ClientStream {
    fn drop(&mut self) {
        self.watches.hub.lock().close(self.id);
    }
}
