//! One client stream's watchers, and its requests.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Weak},
};

use bytes::Bytes;
use quorate_etcd_proto::{
    NO_WATCH_ID,
    etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion},
    inspect::WatchedRange,
};

use super::{
    StreamId, WatchHub, WatchLimits,
    batch::header,
    hub::SharedWork,
    large::Gathering,
    oversized::{Memory, Oversized},
    range_index::{KeySet, RangeIndex},
    watcher::{Position, Watcher},
};
use crate::RevisionEvents;

/// Cancel reason for a negative start revision.
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
/// Cancel reason for a range that holds no key.
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
/// Cancel reason for an id the stream already uses.
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
/// Cancel reason beyond [`WatchLimits::stream_watchers_max`]; etcd has no such limit.
const TOO_MANY_WATCHERS: &str = "etcdserver: too many watchers on the watch stream";
/// The same beyond [`WatchLimits::watchers_max`].
pub const MEMBER_IS_FULL: &str = "etcdserver: too many watchers on the member";

/// The watchers of one client stream; see the [module](super) for how it is driven.
///
/// Invariants:
/// - every watcher in step has been sent all its events below `pulled`, except those in `feed`;
/// - `behind` holds exactly the watchers that are `Position::Behind`, by their cursor;
/// - a watcher that is not `Position::Ended` is in `matching` and registered with the hub.
#[derive(Debug)]
pub struct WatchStream {
    id: StreamId,
    pub(super) limits: WatchLimits,
    pub(super) watchers: BTreeMap<i64, Watcher>,
    pub(super) matching: RangeIndex<i64>,
    next_watch_id: i64,
    /// The hub's revision at the last pull.
    pub(super) current: i64,
    /// The hub's at the last pull. It is weak, so that a stalled stream keeps no replaced one.
    pub(super) shared: Weak<SharedWork>,
    /// First revision not yet taken from the hub.
    pub(super) pulled: i64,
    /// Taken from the hub, for watchers in step.
    pub(super) feed: VecDeque<Arc<RevisionEvents>>,
    /// Taken from the ring, for watchers behind.
    pub(super) recent: Vec<Arc<RevisionEvents>>,
    /// A revision that only some of the watchers behind have had. It is large, and not read again
    /// for the others.
    pub(super) unfinished: Option<Arc<RevisionEvents>>,
    /// The events that one of the watchers behind has gathered so far from a large revision, at
    /// which its cursor stays.
    pub(super) gathering: Option<Box<Gathering>>,
    pub(super) memory: Memory,
    pub(super) oversized: Option<Box<Oversized>>,
    pub(super) behind: BTreeSet<(i64, i64)>,
    /// Watchers that were created before the revision they start at, by that revision.
    ahead: BTreeSet<(i64, i64)>,
    /// Watchers that have not ended.
    living: usize,
    /// A watcher that has read history below this revision is in step.
    pub(super) in_step_from: i64,
    pub(super) answers: VecDeque<WatchResponse>,
    pub(super) progress_requested: bool,
    /// Watchers that are due for a periodic report.
    pub(super) reports_due: BTreeSet<i64>,
    /// Key sets that are still to be unregistered from the hub.
    retired: Vec<KeySet>,
}

impl WatchStream {
    /// An empty stream, registered with a hub at revision `current`.
    pub(super) fn new(id: StreamId, limits: WatchLimits, current: i64) -> Self {
        Self {
            id,
            limits,
            watchers: BTreeMap::new(),
            matching: RangeIndex::default(),
            next_watch_id: 0,
            current,
            shared: Weak::new(),
            pulled: current + 1,
            feed: VecDeque::new(),
            recent: Vec::new(),
            unfinished: None,
            gathering: None,
            memory: Memory::Unreserved,
            oversized: None,
            behind: BTreeSet::new(),
            ahead: BTreeSet::new(),
            living: 0,
            in_step_from: current + 1,
            answers: VecDeque::new(),
            progress_requested: false,
            reports_due: BTreeSet::new(),
            retired: Vec::new(),
        }
    }

    /// The id by which the hub wakes this stream.
    pub fn id(&self) -> StreamId {
        self.id
    }

    /// Number of watchers, those ended by compaction included.
    pub fn watchers(&self) -> usize {
        self.watchers.len()
    }

    /// The id, `key` and `range_end` of every watcher that has not ended.
    pub fn watched(&self) -> impl Iterator<Item = (i64, (Bytes, Bytes))> {
        let living = self.watchers.iter().filter(|(_, it)| it.position != Position::Ended);
        living.map(|(id, watcher)| (*id, watcher.keys.to_request()))
    }

    /// The number of watchers that have not ended.
    pub fn living_watchers(&self) -> usize {
        self.living
    }

    /// The ranges of the first `count` watchers, but for those that have ended. Longer keys than
    /// `bytes_max` are cut.
    pub fn first_ranges(&self, count: usize, bytes_max: usize) -> Vec<WatchedRange> {
        let cut = |key: &[u8]| Bytes::copy_from_slice(key.get(..bytes_max).unwrap_or(key));
        let range = |watcher: &Watcher| WatchedRange {
            key: cut(watcher.keys.start()),
            range_end: match &watcher.keys {
                KeySet::Single(_) | KeySet::Prefix(_) => Bytes::new(),
                KeySet::Range(bounds) => cut(bounds.1.as_deref().unwrap_or(&[0])),
            },
            is_prefix: matches!(watcher.keys, KeySet::Prefix(_)),
        };
        let first = self.watchers.values().take(count);
        first.filter(|watcher| watcher.position != Position::Ended).map(range).collect()
    }

    /// The oldest revision that was pulled and not delivered, or that a watcher reads from history.
    pub fn oldest_undelivered(&self) -> Option<i64> {
        let pulled = self.feed.front().map(|events| events.revision);
        pulled.into_iter().chain(self.behind.first().map(|(cursor, _)| *cursor)).min()
    }

    /// The reason why a further watcher would be refused, if a limit is reached.
    pub fn reached_limit(&self, hub: &WatchHub) -> Option<&'static str> {
        if self.watchers.len() >= self.limits.stream_watchers_max {
            return Some(TOO_MANY_WATCHERS);
        }
        (hub.watchers >= self.limits.watchers_max).then_some(MEMBER_IS_FULL)
    }

    /// The number of watchers that are catching up from history.
    pub fn watchers_behind(&self) -> usize {
        self.behind.len()
    }

    /// Whether so many answers wait to be sent that no further request may be read.
    pub fn is_congested(&self) -> bool {
        self.answers.len() >= self.limits.stream_answers_max
    }

    /// Takes one request. Its answer comes with the next [`poll`](Self::poll). A message without
    /// content is ignored.
    pub fn handle(&mut self, hub: &mut WatchHub, request: &WatchRequest) {
        match &request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(hub, create),
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(hub, cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.request_progress(hub),
            None => {}
        }
    }

    /// Adds a watcher, or queues a refusal: for a negative start, an empty range, or an id in use.
    pub fn create(&mut self, hub: &mut WatchHub, request: &WatchCreateRequest) {
        match self.admit(hub, request) {
            Ok(id) => self.answers.push_back(created(hub, id)),
            Err(reason) => self.refuse(hub, reason),
        }
    }

    /// Refuses a create request, for example that of a caller without permission. The stream stays
    /// open.
    pub fn refuse(&mut self, hub: &WatchHub, reason: &str) {
        let refusal = WatchResponse {
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..created(hub, NO_WATCH_ID)
        };
        self.answers.push_back(refusal);
    }

    /// Cancels a watcher at the client's request. An unknown id gets no answer.
    pub fn cancel(&mut self, hub: &mut WatchHub, watch_id: i64) {
        self.cancel_for(hub, watch_id, "");
    }

    /// Cancels a watcher, and tells the client why. It gets no event that is still undelivered.
    pub fn cancel_for(&mut self, hub: &mut WatchHub, watch_id: i64, reason: &str) {
        let Some(watcher) = self.watchers.remove(&watch_id) else { return };
        self.retire(watch_id, &watcher);
        self.unregister(hub);
        self.answers.push_back(WatchResponse {
            created: false,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..created(hub, watch_id)
        });
    }

    /// The last responses of a stream that the server ends: the waiting answers, and how far each
    /// watcher has come. Without that report, a client resumes at its last event, which may be
    /// compacted.
    pub fn last_responses(&mut self) -> Vec<WatchResponse> {
        let undelivered = self.feed.front().map_or(self.pulled, |events| events.revision);
        let reports = self.watchers.iter().filter_map(|(id, watcher)| {
            let next = match watcher.position {
                Position::InStep => watcher.next.max(undelivered),
                Position::Behind => watcher.next,
                Position::Ended => return None,
            };
            let report = WatchResponse {
                header: Some(header(next - 1)),
                watch_id: *id,
                ..WatchResponse::default()
            };
            (next > watcher.start_revision).then_some(report)
        });
        self.answers.drain(..).chain(reports).collect()
    }

    /// Asks for a progress answer for the whole stream. Silently refused while a watcher is behind,
    /// starts in the future, or if there is none.
    pub fn request_progress(&mut self, hub: &WatchHub) {
        self.progress_requested |= self.may_report_all(hub.revision());
    }

    /// To be called at each interval of periodic progress: every watcher that asked for reports and
    /// had no event since the last call gets one with the next [`poll`](Self::poll), if it is in
    /// step.
    pub fn interval_elapsed(&mut self) {
        for (id, watcher) in self.watchers.iter_mut().filter(|(_, watcher)| watcher.progress_notify)
        {
            if watcher.quiet {
                self.reports_due.insert(*id);
            }
            watcher.quiet = true;
        }
    }

    /// Whether there is a live watcher, and all may be sent progress up to `revision`. Clients can
    /// trigger it at any rate and the hub is locked, so it examines only a few watchers.
    pub(super) fn may_report_all(&self, revision: i64) -> bool {
        let has_begun = self.ahead.last().is_none_or(|(start, _)| *start <= revision);
        self.living > 0 && self.behind.is_empty() && has_begun
    }

    /// Registers a watcher and picks its id.
    fn admit(
        &mut self,
        hub: &mut WatchHub,
        request: &WatchCreateRequest,
    ) -> Result<i64, &'static str> {
        if request.start_revision < 0 {
            return Err(COMPACTED);
        }
        let watcher = Watcher::new(request, hub.revision()).ok_or(EMPTY_RANGE)?;
        if let Some(reason) = self.reached_limit(hub) {
            return Err(reason);
        }
        let id = self.pick_id(request.watch_id).ok_or(DUPLICATE_ID)?;
        hub.register(&watcher.keys, self.id);
        self.matching.insert(&watcher.keys, id);
        self.in_step_from = self.in_step_from.max(hub.revision() + 1);
        if watcher.position == Position::Behind {
            self.behind.insert((watcher.next, id));
        }
        if watcher.start_revision > hub.revision() {
            self.ahead.insert((watcher.start_revision, id));
        }
        self.living += 1;
        self.watchers.insert(id, watcher);
        Ok(id)
    }

    /// The requested id, or the next free one for 0. `None` if it is taken.
    fn pick_id(&mut self, requested: i64) -> Option<i64> {
        if requested != 0 {
            return (!self.watchers.contains_key(&requested)).then_some(requested);
        }
        while self.watchers.contains_key(&self.next_watch_id) {
            self.next_watch_id += 1;
        }
        self.next_watch_id += 1;
        Some(self.next_watch_id - 1)
    }

    /// Removes a watcher from everything but `watchers`. The hub drops it with the next
    /// [`unregister`](Self::unregister).
    pub(super) fn retire(&mut self, id: i64, watcher: &Watcher) {
        self.behind.remove(&(watcher.next, id));
        self.reports_due.remove(&id);
        self.gathering.take_if(|gathering| gathering.watch_id == id);
        if watcher.position != Position::Ended {
            self.living -= 1;
            self.ahead.remove(&(watcher.start_revision, id));
            self.matching.remove(&watcher.keys, id);
            self.retired.push(watcher.keys.clone());
        }
    }

    /// Retires all watchers.
    pub(super) fn retire_all(&mut self) {
        while let Some((id, watcher)) = self.watchers.pop_first() {
            self.retire(id, &watcher);
        }
    }

    /// Unregisters the retired key sets from the hub.
    pub(super) fn unregister(&mut self, hub: &mut WatchHub) {
        self.retired.drain(..).for_each(|keys| hub.unregister(&keys, self.id));
    }
}

/// The answer to a create request that was granted.
fn created(hub: &WatchHub, watch_id: i64) -> WatchResponse {
    WatchResponse {
        header: Some(header(hub.revision())),
        watch_id,
        created: true,
        ..WatchResponse::default()
    }
}
