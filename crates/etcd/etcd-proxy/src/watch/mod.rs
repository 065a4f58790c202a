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
//! `hub` decides all this, `queue` holds a stream's responses, and this file runs the tasks.

mod hub;
mod queue;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::StreamExt;
use parking_lot::Mutex;
use quorate_etcd_proto::etcdserverpb::{WatchRequest, WatchResponse, watch_request::RequestUnion};
use quorate_rpc::{
    Status,
    admission::MemoryAccount,
    grpc::{ReplySource, Segments},
    metrics::MetricsPage,
};
use tokio::{sync::mpsc, time};
use tokio_stream::wrappers::ReceiverStream;

use self::{
    hub::{Hub, NewFeed, StreamId, Topic},
    queue::Batch,
};
use crate::{
    namespace::Namespace,
    upstream::{Caller, NO_LEADER, Requests, Upstream, is_resumable},
};

/// The first pause before a feed is opened again. It doubles up to the second.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_secs(1);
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
        Arc::new(Self { upstream, namespace, hub: Mutex::new(Hub::new(fragment_bytes)) })
    }

    /// Serves a client's stream.
    pub(crate) fn open(
        self: &Arc<Self>,
        caller: Caller,
        account: &Arc<MemoryAccount>,
        requests: Requests<Result<WatchRequest, Status>>,
    ) -> Session {
        let id = self.hub.lock().open(account);
        Session { watches: Arc::clone(self), id, caller, requests: Some(requests) }
    }

    pub(crate) fn write_metrics(&self, page: &mut MetricsPage) {
        self.hub.lock().write_metrics(page);
    }

    /// Changes the hub, and starts the feeds that it asks for.
    fn with_hub<T>(self: &Arc<Self>, change: impl FnOnce(&mut Hub) -> T) -> T {
        let mut hub = self.hub.lock();
        let (result, feeds) = (change(&mut hub), hub.take_new_feeds());
        drop(hub);
        for feed in feeds {
            tokio::spawn(Arc::clone(self).run_feed(feed));
        }
        result
    }

    /// Keeps a feed open until the hub drops it.
    async fn run_feed(self: Arc<Self>, NewFeed { id, topic, mut progress }: NewFeed) {
        let (mut failures, mut has_opened) = (0, false);
        loop {
            let Some(start) = self.hub.lock().next_revision(id) else { return };
            let (ask, asked) = mpsc::channel(1);
            let asked = Box::pin(ReceiverStream::new(asked));
            let mut responses = self.upstream.watch(&topic.caller, topic.request(start), asked);
            let status = loop {
                let response = tokio::select! {
                    response = responses.next() => response,
                    request = progress.recv() => match request {
                        // If the channel is full, a request is already on its way.
                        Some(()) => { let _ = ask.try_send(()); continue }
                        None => return,
                    },
                };
                match response {
                    Some(Ok(response)) => {
                        (failures, has_opened) = (0, true);
                        self.deliver(id, response);
                    }
                    Some(Err(status)) => break status,
                    None => break Status::unavailable("the member ended the watch"),
                }
            };
            drop((ask, responses));
            // The next member has no leader while the one that failed is being replaced.
            let awaits_election = has_opened && status.message() == NO_LEADER;
            if !is_resumable(&status) && !awaits_election {
                return self.with_hub(|hub| hub.fail(id, &status));
            }
            if topic.caller.requires_leader && failures == LEADERLESS_FAILURES {
                return self.with_hub(|hub| hub.fail(id, &Status::unavailable(NO_LEADER)));
            }
            time::sleep(PAUSE_MIN.saturating_mul(2_u32.saturating_pow(failures)).min(PAUSE_MAX))
                .await;
            failures = failures.saturating_add(1);
        }
    }

    fn deliver(self: &Arc<Self>, feed: hub::FeedId, mut response: WatchResponse) {
        let mut events = std::mem::take(&mut response.events);
        for pair in events.iter_mut().flat_map(|it| it.kv.iter_mut().chain(&mut it.prev_kv)) {
            pair.key = pair.key.slice_ref(self.namespace.strip(&pair.key).unwrap_or_default());
        }
        let batch = (!events.is_empty()).then(|| Arc::new(Batch::new(events)));
        self.with_hub(|hub| hub.deliver(feed, &response, batch.as_ref()));
    }
}

/// One client's stream.
pub(crate) struct Session {
    watches: Arc<Watches>,
    id: StreamId,
    caller: Caller,
    /// `None` after the client's last request; its watches continue.
    requests: Option<Requests<Result<WatchRequest, Status>>>,
}

impl Session {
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

impl ReplySource for Session {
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

impl Drop for Session {
    fn drop(&mut self) {
        self.watches.hub.lock().close(self.id);
    }
}
