//! The watch state that all streams share: the ring, the index, and the streams with revisions to
//! fetch.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    Aging, WatchLimits, WatchStream,
    encoded::EncodedEvents,
    key_index::KeyIndex,
    range_index::{KeySet, RangeIndex},
    ring::Ring,
};
use crate::RevisionEvents;

/// One client stream, for as long as it is open. Never used twice by one hub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(u64);

/// A hub's statistics, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchStats {
    /// Open streams.
    pub streams: usize,
    /// Streams with something to fetch.
    pub pending_streams: usize,
    /// Watchers of all streams.
    pub watchers: usize,
    /// Revisions in the ring.
    pub ring_revisions: usize,
    /// Bytes in the ring, roughly.
    pub ring_bytes: usize,
}

/// The result of a stream's read from the ring.
#[derive(Debug)]
pub(super) enum Taken {
    /// No revision concerns the stream.
    Nothing,
    /// These revisions; `next` is the first one not covered.
    Run {
        /// Consecutive revisions.
        revisions: Vec<Arc<RevisionEvents>>,
        /// First revision not covered.
        next: i64,
    },
    /// The ring has moved past it: everything from `from` on must be read from history.
    Missed {
        /// First revision the stream may have missed.
        from: i64,
    },
}

/// The work that streams do for each other. They use it without the hub's lock.
#[derive(Debug, Default)]
pub(super) struct SharedWork {
    pub(super) keys: KeyIndex,
    pub(super) encoded: EncodedEvents,
}

impl SharedWork {
    fn new(limits: &WatchLimits) -> Arc<Self> {
        let encoded = EncodedEvents::new(limits.encoded_events_max);
        Arc::new(Self { keys: KeyIndex::default(), encoded })
    }
}

/// Fans published revisions out to streams; see the [module](super) for the contract.
///
/// Invariant: `pending` has an entry for each open stream; it is the first published revision that
/// concerns the stream and that it has not taken.
#[derive(Debug)]
pub struct WatchHub {
    limits: WatchLimits,
    revision: i64,
    /// The newest revision at the last [aging](Self::age).
    aged_revision: i64,
    ring: Ring,
    /// Replaced with the store. A stream takes it before its view, so no view of an earlier store
    /// adds to it.
    pub(super) shared: Arc<SharedWork>,
    interest: RangeIndex<StreamId>,
    pending: BTreeMap<StreamId, Option<i64>>,
    /// A revision that is about to be published, and the streams that it may concern.
    surveyed: Option<(i64, BTreeSet<StreamId>)>,
    pub(super) watchers: usize,
    next_stream: u64,
}

impl WatchHub {
    /// A hub over a store at `revision`.
    pub fn new(revision: i64, limits: WatchLimits) -> Self {
        Self {
            ring: Ring::new(limits.ring_revisions_max, limits.ring_bytes_max),
            shared: SharedWork::new(&limits),
            limits,
            revision,
            aged_revision: revision,
            interest: RangeIndex::default(),
            pending: BTreeMap::new(),
            surveyed: None,
            watchers: 0,
            next_stream: 0,
        }
    }

    /// Newest published revision: the current one for everything about watches.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Registers a new client stream.
    pub fn open(&mut self) -> WatchStream {
        let id = StreamId(self.next_stream);
        self.next_stream += 1;
        self.pending.insert(id, None);
        WatchStream::new(id, self.limits, self.revision)
    }

    /// Forgets a stream and all its watchers.
    pub fn close(&mut self, mut stream: WatchStream) {
        stream.retire_all();
        stream.unregister(self);
        self.pending.remove(&stream.id());
    }

    /// Matches some `keys` of the `revision` that is published next, so that the caller can release
    /// its lock between the slices of a large one. It must pass all of its keys then. A stream that
    /// gains a watcher meanwhile counts as concerned.
    pub fn survey(&mut self, revision: i64, keys: &[&[u8]]) {
        self.surveyed.take_if(|(of, _)| *of != revision);
        let (_, streams) = self.surveyed.get_or_insert_with(|| (revision, BTreeSet::new()));
        self.interest.visit_any(keys.iter().copied(), |stream| {
            streams.insert(stream);
        });
    }

    /// Publishes newly applied revisions, in order, and returns the streams to wake, each once.
    ///
    /// A stream that already had something to fetch is not returned again. Revisions at or below
    /// the published one are ignored, so a run may be published again.
    pub fn publish(&mut self, revisions: &[Arc<RevisionEvents>]) -> Vec<StreamId> {
        let mut woken = Vec::new();
        for revision in revisions.iter().filter(|entry| entry.revision > self.revision) {
            if revision.changes() > self.limits.revision_changes_max {
                self.ring.clear();
            } else {
                self.ring.push(revision);
            }
            let all = revision.unlisted.lacks_keys().then(|| self.pending.keys().copied());
            let all = all.map(|streams| (revision.revision, streams.collect()));
            let concern = |stream| {
                if let Some(first @ None) = self.pending.get_mut(&stream) {
                    *first = Some(revision.revision);
                    woken.push(stream);
                }
            };
            match all.or(self.surveyed.take()) {
                Some((of, streams)) if of == revision.revision => {
                    streams.into_iter().for_each(concern);
                }
                _ if self.watchers > 0 => self.interest.visit_any(revision.keys(), concern),
                _ => {}
            }
        }
        if let Some(last) = revisions.last() {
            self.revision = self.revision.max(last.revision);
        }
        woken.sort_unstable();
        woken
    }

    /// Records that the store was replaced by a snapshot at `revision`: everything since the last
    /// publication is read from history. Returns the streams to wake: all.
    pub fn restored(&mut self, revision: i64) -> Vec<StreamId> {
        let from = self.revision + 1;
        self.ring.clear();
        self.shared = SharedWork::new(&self.limits);
        if revision >= from {
            self.revision = revision;
            self.pending.values_mut().for_each(|first| *first = Some(first.unwrap_or(from)));
        }
        self.pending.keys().copied().collect()
    }

    /// Begins to drop the revisions that were published before the last call, except those that a
    /// stream has yet to fetch: history may be compacted before a slow stream reads it.
    pub fn age(&mut self) -> Aging {
        let recent_from = std::mem::replace(&mut self.aged_revision, self.revision) + 1;
        let kept_from = self.pending.values().flatten().copied().fold(recent_from, i64::min);
        let dropped = self.ring.take_before(kept_from);
        let shared = Arc::clone(&self.shared);
        Aging { dropped, kept_from, ring_bytes: self.ring.bytes(), shared }
    }

    /// The first revision that concerns `stream` and that it has not fetched.
    pub fn oldest_pending(&self, stream: StreamId) -> Option<i64> {
        self.pending.get(&stream).copied().flatten()
    }

    /// The hub's current statistics.
    pub fn stats(&self) -> WatchStats {
        WatchStats {
            streams: self.pending.len(),
            pending_streams: self.pending.values().filter(|first| first.is_some()).count(),
            watchers: self.watchers,
            ring_revisions: self.ring.len(),
            ring_bytes: self.ring.bytes(),
        }
    }

    /// From the next publication on, changes of `keys` concern `stream`.
    pub(super) fn register(&mut self, keys: &KeySet, stream: StreamId) {
        self.interest.insert(keys, stream);
        self.watchers += 1;
        if let Some((_, streams)) = &mut self.surveyed {
            streams.insert(stream);
        }
    }

    /// Undoes one [`register`](Self::register).
    pub(super) fn unregister(&mut self, keys: &KeySet, stream: StreamId) {
        self.interest.remove(keys, stream);
        self.watchers = self.watchers.saturating_sub(1);
    }

    /// Returns the revisions that a stream has not seen, within the limits, and advances its
    /// position.
    pub(super) fn take(&mut self, stream: StreamId) -> Taken {
        let Some(pending) = self.pending.get_mut(&stream) else { return Taken::Nothing };
        let Some(from) = pending.take() else { return Taken::Nothing };
        let Some(revisions) =
            self.ring.run(from, super::CATCH_UP_REVISIONS_MAX, self.limits.pull_bytes_max)
        else {
            return Taken::Missed { from };
        };
        let next = revisions.last().map_or(from, |last| last.revision + 1);
        *pending = (next <= self.revision).then_some(next);
        Taken::Run { revisions, next }
    }

    /// Revisions from `from` on out of the ring, within the limits, if it reaches back that far.
    pub(super) fn recent(&self, from: i64) -> Option<Vec<Arc<RevisionEvents>>> {
        self.ring.run(from, super::CATCH_UP_REVISIONS_MAX, self.limits.pull_bytes_max)
    }
}
