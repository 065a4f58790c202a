//! One watch stream to the cluster, which carries feeds of one caller. It has no tasks and no clock.
//!
//! A member answers a progress request for the whole stream, and drops it while any watch is behind
//! or starts in the future. So a request is repeated until it is answered, and a watch that starts
//! in the future is replaced by one that starts now.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    task::Waker,
};

use quorate_etcd_proto::{
    NO_WATCH_ID,
    etcdserverpb::{
        WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchResponse,
        watch_request::RequestUnion,
    },
};

/// The create requests of one session that await their response.
pub(super) const CREATING_MAX: usize = 256;

pub(super) type FeedId = u64;

pub(super) fn answers_progress(head: &WatchResponse) -> bool {
    head.watch_id == NO_WATCH_ID && !head.created && !head.canceled
}

/// The feeds that a response concerns.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Route {
    Feed(FeedId),
    /// These feeds have delivered all events up to the header's revision.
    Progress(Vec<FeedId>),
    Nowhere,
}

/// A create request that was sent.
#[derive(Clone, Copy)]
struct Create {
    feed: FeedId,
    start_revision: i64,
    /// The number of progress requests before it.
    asks_before: u64,
    key_bytes: usize,
}

/// A watch that the member has created.
#[derive(Clone, Copy)]
struct Watch {
    id: i64,
    created_at: i64,
    create: Create,
}

#[derive(Default)]
pub(super) struct Session {
    feeds: BTreeSet<FeedId>,
    /// The feeds for which a create request is to be sent.
    unsent: BTreeSet<FeedId>,
    /// Members answer them in order.
    creating: VecDeque<Create>,
    watches: BTreeMap<FeedId, Watch>,
    by_watch_id: BTreeMap<i64, FeedId>,
    /// The ids of watches for which a cancel request is to be sent.
    obsolete: Vec<i64>,
    /// The feeds whose watches were created before their start revision.
    ahead: BTreeSet<FeedId>,
    /// The highest revision in a response.
    revision: i64,
    /// The feeds whose progress is awaited.
    asked: BTreeSet<FeedId>,
    /// Whether one of those has a watch.
    is_ask_due: bool,
    is_asking: bool,
    /// Whether the member has dropped a progress request, and answered none since.
    is_stalled: bool,
    /// The number of progress requests that were sent.
    asks: u64,
    /// At least this many of them can get no further answer.
    asks_settled: u64,
    waker: Option<Waker>,
}

impl Session {
    pub(super) fn feeds(&self) -> &BTreeSet<FeedId> {
        &self.feeds
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    pub(super) fn add(&mut self, feed: FeedId) {
        self.feeds.insert(feed);
        self.unsent.insert(feed);
        self.wake();
    }

    pub(super) fn remove(&mut self, feed: FeedId) {
        for feeds in [&mut self.feeds, &mut self.unsent, &mut self.ahead, &mut self.asked] {
            feeds.remove(&feed);
        }
        self.cancel(feed);
        self.wake();
    }

    /// Forgets the stream that has ended. All feeds are created again on the next one.
    pub(super) fn restart(&mut self) {
        let Self { feeds, asked, .. } = std::mem::take(self);
        *self = Self { unsent: feeds.clone(), feeds, asked, ..Self::default() };
    }

    /// The feed with the largest create request that is unanswered.
    pub(super) fn largest_creating(&self) -> Option<FeedId> {
        self.creating.iter().max_by_key(|create| create.key_bytes).map(|create| create.feed)
    }

    pub(super) fn ask_progress(&mut self, feed: FeedId) {
        self.asked.insert(feed);
        self.is_ask_due |= self.watches.contains_key(&feed);
        self.wake();
    }

    /// Asks for the progress of all feeds, so that they can resume after a compaction.
    pub(super) fn ask_all(&mut self) {
        self.asked.extend(self.watches.keys());
        self.is_ask_due |= !self.watches.is_empty();
    }

    /// Takes the progress request that is still unanswered, if any, for dropped.
    pub(super) fn ask_again(&mut self) {
        if !self.is_asking {
            return;
        }
        self.is_stalled = true;
        self.finish_ask();
        let mut ahead = std::mem::take(&mut self.ahead);
        ahead.retain(|feed| {
            self.watches.get(feed).is_some_and(|it| it.create.start_revision > self.revision)
        });
        self.unsent.extend(ahead);
    }

    /// The next request for the member; if there is none, `waker` is woken when that changes.
    /// `create_of` gives the request that opens a feed at its next revision.
    pub(super) fn next_request(
        &mut self,
        waker: &Waker,
        create_of: impl Fn(FeedId) -> Option<WatchCreateRequest>,
    ) -> Option<RequestUnion> {
        if let Some(watch_id) = self.obsolete.pop() {
            return Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
        }
        if self.is_ask_due && !self.is_asking {
            (self.is_asking, self.asks) = (true, self.asks + 1);
            return Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        }
        if self.creating.len() < CREATING_MAX
            && let Some(feed) = self.unsent.pop_first()
            && let Some(mut request) = create_of(feed)
        {
            if self.watches.contains_key(&feed) {
                request.start_revision = 0;
            }
            self.creating.push_back(Create {
                feed,
                start_revision: request.start_revision,
                asks_before: self.asks,
                key_bytes: request.key.len() + request.range_end.len(),
            });
            return Some(RequestUnion::CreateRequest(request));
        }
        self.waker = Some(waker.clone());
        None
    }

    /// Takes a response of the member. Requests may be due afterwards, without a wake-up.
    pub(super) fn receive(&mut self, head: &WatchResponse) -> Route {
        let revision = head.header.unwrap_or_default().revision;
        self.revision = self.revision.max(revision);
        if head.created {
            self.created(head, revision)
        } else if answers_progress(head) {
            Route::Progress(self.progressed(revision))
        } else {
            self.by_watch_id.get(&head.watch_id).map_or(Route::Nowhere, |feed| Route::Feed(*feed))
        }
    }

    fn created(&mut self, head: &WatchResponse, created_at: i64) -> Route {
        let Some(create) = self.creating.pop_front() else { return Route::Nowhere };
        let feed = create.feed;
        let id = head.watch_id;
        let replaced_start = self.watches.get(&feed).map(|old| old.create.start_revision);
        let route = if replaced_start.is_some() { Route::Nowhere } else { Route::Feed(feed) };
        if head.canceled {
            return route;
        }
        // If the start has come meanwhile, the replacement could miss events, and is needless.
        if !self.feeds.contains(&feed) || replaced_start.is_some_and(|start| start <= created_at) {
            self.obsolete.push(id);
            return Route::Nowhere;
        }
        self.cancel(feed);
        self.watches.insert(feed, Watch { id, created_at, create });
        self.by_watch_id.insert(id, feed);
        if create.start_revision > created_at {
            self.ahead.insert(feed);
        }
        self.is_ask_due |= self.asked.contains(&feed);
        route
    }

    /// The asked feeds for which an answer holds. In etcd, `created` can overtake the answer to an
    /// earlier progress request, which says nothing about the history that the new watch reads.
    fn progressed(&mut self, revision: i64) -> Vec<FeedId> {
        let watches = || self.asked.iter().filter_map(|feed| self.watches.get(feed));
        // An answer with a revision above that of a creation was made after it.
        let older = watches().filter(|it| it.created_at < revision);
        let settled = older.map(|it| it.create.asks_before).fold(self.asks_settled, u64::max) + 1;
        let holds = |it: &&Watch| {
            it.create.asks_before < settled
                || !(1..=it.created_at).contains(&it.create.start_revision)
        };
        let feeds: Vec<_> = watches().filter(holds).map(|it| it.create.feed).collect();
        for feed in &feeds {
            self.asked.remove(feed);
        }
        (self.asks_settled, self.is_stalled) = (settled, false);
        self.finish_ask();
        feeds
    }

    fn finish_ask(&mut self) {
        self.is_asking = false;
        self.is_ask_due = self.asked.iter().any(|feed| self.watches.contains_key(feed));
    }

    /// A watch that a compaction has ended is canceled too, or the member would keep it.
    fn cancel(&mut self, feed: FeedId) {
        if let Some(watch) = self.watches.remove(&feed) {
            self.by_watch_id.remove(&watch.id);
            self.obsolete.push(watch.id);
        }
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_etcd_proto::etcdserverpb::ResponseHeader;

    use super::*;

    /// The requests that are due. Each feed starts at the revision that is its id.
    fn requests(session: &mut Session) -> Vec<String> {
        let create = |feed: FeedId| {
            Some(WatchCreateRequest { start_revision: feed.cast_signed(), ..Default::default() })
        };
        let text = |request| match request {
            RequestUnion::CreateRequest(it) => format!("create at {}", it.start_revision),
            RequestUnion::CancelRequest(it) => format!("cancel {}", it.watch_id),
            RequestUnion::ProgressRequest(_) => "progress".to_owned(),
        };
        std::iter::from_fn(|| session.next_request(Waker::noop(), create)).map(text).collect()
    }

    fn head(watch_id: i64, revision: i64) -> WatchResponse {
        let header = Some(ResponseHeader { revision, ..Default::default() });
        WatchResponse { header, watch_id, ..Default::default() }
    }

    fn created(watch_id: i64, revision: i64) -> WatchResponse {
        WatchResponse { created: true, ..head(watch_id, revision) }
    }

    /// Feed 9 is open at revision 5, and a request for its progress is unanswered.
    fn asking() -> Session {
        let mut session = Session::default();
        session.add(9);
        session.ask_progress(9);
        assert_eq!(requests(&mut session), ["create at 9"]);
        assert_eq!(session.receive(&created(0, 5)), Route::Feed(9));
        assert_eq!(requests(&mut session), ["progress"]);
        session
    }

    #[test]
    fn overtaken_progress_does_not_skip_history() {
        let mut session = asking();
        session.add(2);
        session.ask_progress(2);
        assert_eq!(requests(&mut session), ["create at 2"]);
        session.receive(&created(1, 9));
        assert_eq!(session.receive(&head(NO_WATCH_ID, 9)), Route::Progress(vec![9]));
        assert_eq!(requests(&mut session), ["progress"]);
        assert_eq!(session.receive(&head(NO_WATCH_ID, 9)), Route::Progress(vec![2]));
    }

    #[test]
    fn future_watch_is_replaced_only_before_its_start() {
        for (revision, cancel, kept) in [(8, "cancel 0", 1), (9, "cancel 1", 0)] {
            let mut session = asking();
            session.ask_again();
            assert_eq!(requests(&mut session), ["progress", "create at 0"]);
            assert_eq!(session.receive(&created(1, revision)), Route::Nowhere);
            assert_eq!(requests(&mut session), [cancel]);
            assert_eq!(session.receive(&head(kept, 9)), Route::Feed(9));
            assert_eq!(session.receive(&head(1 - kept, 9)), Route::Nowhere);
        }
    }

    #[test]
    fn unanswered_creations_are_bounded() {
        let mut session = Session::default();
        (0..=CREATING_MAX as u64).for_each(|feed| session.add(feed));
        assert_eq!(requests(&mut session).len(), CREATING_MAX);
        session.remove(0);
        assert_eq!(session.receive(&created(7, 1)), Route::Nowhere);
        assert_eq!(requests(&mut session), ["cancel 7", &format!("create at {CREATING_MAX}")]);
    }
}
