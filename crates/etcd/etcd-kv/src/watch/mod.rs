//! Watches: every change of the watched keys, once, in order, whole revisions at a time.
//!
//! ## Structure
//! Two objects share the work, so that a slow client delays no other:
//! - [`WatchHub`], one per server, behind the caller's lock. After each applied run the writer
//!   calls [`WatchHub::publish`]: the revisions go into one bounded ring, an index finds the
//!   streams with a matching watcher, and the call returns the streams to wake. Nothing is copied
//!   per watcher.
//! - [`WatchStream`], one per client stream, owned by the task that serves it.
//!   [`WatchStream::pull`], under the lock and short, takes what the ring has for it;
//!   [`WatchStream::poll`], without the lock, turns that into responses and reads storage where
//!   needed. A stream that is not pulled costs a few bytes in the hub: the first revision it has
//!   not seen.
//!
//! ## In step and behind
//! A watcher is *in step* if its stream has been handed everything it asked for up to the stream's
//! cursor; all watchers in step share that cursor. One that starts in the past is *behind*, with a
//! cursor of its own, and reads history in batches of at most [`CATCH_UP_REVISIONS_MAX`] revisions
//! until it meets the stream. A stream so slow that the ring has moved past its cursor puts all its
//! watchers behind. While behind, a watcher whose cursor falls below the compacted revision is
//! canceled with that revision.
//!
//! Watchers that are behind share one scan of history, which keeps only the keys. Each stream then
//! reads the revisions that concern it. An event is built and encoded by the first stream that
//! sends it, and the others share that.
//!
//! A revision with more than [`WatchLimits::revision_changes_max`] changes bypasses the ring. The
//! watchers that it concerns fall behind and gather their events from history, a slice in each
//! poll.
//!
//! A watcher's events of one revision are held whole. Beyond [`WatchLimits::unreserved_bytes_max`]
//! the stream first [asks for memory](WatchStream::wants_memory), and beyond
//! [`WatchLimits::revision_bytes_max`] the watcher is canceled.
//!
//! ## What a client may rely on
//! `created` comes before events. Events of one watcher are ordered by revision, none is missing,
//! none comes twice, and all events of a revision come in one response (or in marked fragments if
//! it asked for them). `header.revision` is at least the last event's. A progress answer with
//! revision R comes only after every event up to R that the watcher, or for id -1 every watcher of
//! the stream, is to get.
//!
//! ## What the caller must do
//! 1. Make the reader of the new state visible, then publish, then release the replies of that
//!    state. So a watch created after an acknowledged write never sees that write again, and a
//!    woken stream finds a reader new enough.
//! 2. Keep one wake-up per stream pending, as a semaphore does, so that a wake-up during a poll is
//!    not lost.
//! 3. After [`WatchStream::pull`] and [`WatchStream::poll`], send, and repeat while
//!    [`WatchStream::has_more`].
//! 4. Stop reading requests while [`WatchStream::is_congested`].
//! 5. If [`WatchStream::wants_memory`], reserve that, and call [`WatchStream::grant_memory`].
//! 6. Give the stream back with [`WatchHub::close`].
//!
//! A poll reads at most one span of history, whatever it finds there, so it is short;
//! [`WatchStream::reads_history`] says beforehand whether it does. A server with too many slow
//! streams makes them [`shed`](WatchStream::shed) the revisions that they pulled.
//!
//! Responses carry only `revision` in the header, and 0 where etcd sends 0.
//!
//! Left out: permission checks (the API layer refuses with [`WatchStream::refuse`]), the interval
//! between periodic progress reports (the caller's timer; see [`WatchStream::interval_elapsed`]),
//! cluster and member ids.
//!
//! Sources: etcd `server/storage/mvcc/{watchable_store,watcher,watcher_group}.go`,
//! `server/etcdserver/api/v3rpc/watch.go`; its issues 15220, 17529, 18089, 20221.

mod aging;
mod batch;
mod catch_up;
mod delivery;
mod encoded;
mod hub;
mod interval_tree;
mod key_index;
mod large;
mod message;
mod oversized;
mod range_index;
mod ring;
mod stream;
#[cfg(test)]
mod tests;
mod watcher;

use std::{ops::ControlFlow, sync::Arc};

use quorate_etcd_proto::mvccpb::KeyValue;

pub use self::stream::MEMBER_IS_FULL;
pub use self::{
    aging::Aging,
    encoded::is_shared_encoded,
    hub::{StreamId, WatchHub, WatchStats},
    message::{EventPart, WatchMessage},
    oversized::Oversized,
    stream::WatchStream,
};
pub use crate::mvcc::history::ChangeId;
use crate::{
    Budget, ChangeSearch, KeyRange, LargeRevision, Predecessor, ReadError, Reader, RevisionEvents,
    TakeEvent,
    mvcc::{change_search, history},
};

/// Most revisions read from history in one step, and most put into one response.
pub const CATCH_UP_REVISIONS_MAX: usize = 1000;

/// etcd's default request limit of 1.5 MiB and its allowance of 512 KiB for overhead.
const FRAGMENT_BYTES: usize = 2 << 20;

/// Bounds of one hub and its streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchLimits {
    /// Most revisions kept in the ring.
    pub ring_revisions_max: usize,
    /// Most bytes of events kept in the ring, roughly.
    pub ring_bytes_max: usize,
    /// Most bytes a stream takes from the ring or from history at once; a single larger revision is
    /// taken whole.
    pub pull_bytes_max: usize,
    /// Most bytes of the shared index of the keys that past revisions changed.
    pub key_index_bytes_max: usize,
    /// Most events whose encoding is kept for other streams; each has about 2 KiB at most.
    pub encoded_events_max: usize,
    /// Most bytes of the caller's cache of what streams have read from history.
    pub history_bytes_max: usize,
    /// Size at which a response of several revisions is closed. A single revision is never divided
    /// by this limit.
    pub response_bytes_max: usize,
    /// Size from which a response is divided for watchers that accept fragments.
    pub fragment_bytes: usize,
    /// Most events that one poll produces from one revision; the last watcher may exceed it. The
    /// other watchers get the revision in later polls.
    pub revision_events_max: usize,
    /// The same for the bytes of previous values that a poll reads.
    pub previous_bytes_max: usize,
    /// Most bytes of one watcher's events of one revision, unless it has only one. A watcher with
    /// more is canceled.
    pub revision_bytes_max: usize,
    /// Most such bytes that are built before the caller has reserved memory.
    pub unreserved_bytes_max: usize,
    /// Most unsent bytes of all streams. Beyond it, the caller lets those that hold most take only
    /// one revision at a time.
    pub held_bytes_max: usize,
    /// Most changes of a revision that is handled in one step; at least 1. A larger one is read in
    /// slices.
    pub revision_changes_max: usize,
    /// The [`Budget`] of such a slice.
    pub slice_steps: usize,
    /// Most watchers of all streams.
    pub watchers_max: usize,
    /// Most watchers of one stream.
    pub stream_watchers_max: usize,
    /// Most unsent answers to requests, before the caller must stop reading requests.
    pub stream_answers_max: usize,
}

impl WatchLimits {
    /// The most memory of the caches that streams share.
    pub fn cache_bytes(&self) -> usize {
        let encoded_bytes = self.encoded_events_max * encoded::ENCODED_BYTES_MAX;
        self.ring_bytes_max + self.key_index_bytes_max + self.history_bytes_max + encoded_bytes
    }

    /// These limits, with the caches smaller by one factor so that they fit into `bytes_max`.
    #[must_use]
    pub fn within(self, bytes_max: usize) -> Self {
        let divisor = self.cache_bytes().div_ceil(bytes_max.max(1)).max(1);
        Self {
            ring_bytes_max: self.ring_bytes_max / divisor,
            key_index_bytes_max: self.key_index_bytes_max / divisor,
            encoded_events_max: self.encoded_events_max / divisor,
            history_bytes_max: self.history_bytes_max / divisor,
            ..self
        }
    }
}

impl Default for WatchLimits {
    fn default() -> Self {
        Self {
            ring_revisions_max: 8 * 1024,
            ring_bytes_max: 4 << 20,
            pull_bytes_max: 1 << 20,
            key_index_bytes_max: 16 << 20,
            encoded_events_max: 2 * 1024,
            history_bytes_max: 8 << 20,
            response_bytes_max: 1 << 20,
            fragment_bytes: FRAGMENT_BYTES,
            revision_events_max: 1 << 16,
            previous_bytes_max: 16 << 20,
            revision_bytes_max: usize::MAX,
            unreserved_bytes_max: usize::MAX,
            held_bytes_max: 64 << 20,
            revision_changes_max: 8 * 1024,
            slice_steps: 4_000,
            watchers_max: 2 << 20,
            stream_watchers_max: 1 << 20,
            stream_answers_max: 1024,
        }
    }
}

/// A callback that receives a change's id, its key, and the size of its stored pair.
pub type VisitKey<'a> = dyn FnMut(ChangeId, &[u8], usize) -> ControlFlow<()> + 'a;

/// The history that a stream reads; [`Reader`] is the production implementation.
pub trait History {
    /// Newest revision this view holds.
    fn revision(&self) -> i64;

    /// Revision below which history is compacted; negative if nothing is.
    fn compact_revision(&self) -> i64;

    /// Visits the changes from `from_revision` on, in order, without decoding their values.
    ///
    /// # Errors
    /// The engine's, or that `from_revision` is compacted.
    fn changed_keys(&self, from_revision: i64, visit: &mut VisitKey<'_>) -> Result<(), ReadError>;

    /// The events of the first revisions in `wanted`, which ascend: one entry for each, until they
    /// have `bytes_max`, and at least one.
    ///
    /// # Errors
    /// The engine's, or that the first is compacted.
    fn revisions(
        &self,
        wanted: &[i64],
        bytes_max: usize,
    ) -> Result<Vec<Arc<RevisionEvents>>, ReadError>;

    /// As [`revisions`](Self::revisions), but each entry has only the events in `wanted`, which
    /// [`changed_keys`](Self::changed_keys) has named.
    ///
    /// # Errors
    /// The engine's, or that the first is compacted.
    fn changes(
        &self,
        wanted: &[ChangeId],
        bytes_max: usize,
    ) -> Result<Vec<Arc<RevisionEvents>>, ReadError>;

    /// The first revision at or above `from_revision`, if it has more than `changes_max` changes.
    ///
    /// # Errors
    /// The engine's.
    fn large_revision(
        &self,
        from_revision: i64,
        changes_max: usize,
    ) -> Result<Option<LargeRevision>, ReadError>;

    /// Runs one slice of a search, and passes the changes of `keys` to `take` in order. Returns
    /// whether the search is complete.
    ///
    /// # Errors
    /// The engine's, those of `take`, or that the revision is compacted.
    fn search(
        &self,
        search: &mut ChangeSearch,
        keys: KeyRange<'_>,
        budget: &mut Budget,
        take: &mut TakeEvent<'_>,
    ) -> Result<bool, ReadError>;

    /// The pair that `change` replaced; `None` if there was none or that state is compacted. With
    /// its `place`, it is read without a search.
    ///
    /// # Errors
    /// The engine's.
    fn previous(
        &self,
        change: &KeyValue,
        place: Option<Predecessor>,
    ) -> Result<Option<KeyValue>, ReadError>;

    /// Announces a wait for another stream, which may be reading the disk.
    ///
    /// # Errors
    /// The caller must not wait.
    fn before_wait(&self) -> Result<(), ReadError> {
        Ok(())
    }

    /// Announces calls of [`previous`](Self::previous) without a place, so that their searches
    /// overlap.
    fn prefetch_places(&self, _changes: &mut dyn Iterator<Item = &KeyValue>) {}

    /// Announces calls of [`previous`](Self::previous).
    fn prefetch_previous(
        &self,
        _changes: &mut dyn Iterator<Item = (&KeyValue, Option<Predecessor>)>,
    ) {
    }
}

impl History for Reader {
    fn prefetch_places(&self, changes: &mut dyn Iterator<Item = &KeyValue>) {
        crate::apply::prefetch::places_before(&self.read_view(), changes);
    }

    fn prefetch_previous(
        &self,
        changes: &mut dyn Iterator<Item = (&KeyValue, Option<Predecessor>)>,
    ) {
        crate::apply::prefetch::values_before(&self.read_view(), changes);
    }

    fn revision(&self) -> i64 {
        self.revision()
    }

    fn compact_revision(&self) -> i64 {
        self.compact_revision()
    }

    fn changed_keys(&self, from_revision: i64, visit: &mut VisitKey<'_>) -> Result<(), ReadError> {
        history::changed_keys(&self.read_view(), from_revision, visit)
    }

    fn revisions(
        &self,
        wanted: &[i64],
        bytes_max: usize,
    ) -> Result<Vec<Arc<RevisionEvents>>, ReadError> {
        history::revisions(&self.read_view(), wanted, bytes_max)
    }

    fn changes(
        &self,
        wanted: &[ChangeId],
        bytes_max: usize,
    ) -> Result<Vec<Arc<RevisionEvents>>, ReadError> {
        history::changes(&self.read_view(), wanted, bytes_max)
    }

    fn large_revision(
        &self,
        from_revision: i64,
        changes_max: usize,
    ) -> Result<Option<LargeRevision>, ReadError> {
        Ok(change_search::large_revision(&**self.view(), from_revision, changes_max)?)
    }

    fn search(
        &self,
        search: &mut ChangeSearch,
        keys: KeyRange<'_>,
        budget: &mut Budget,
        take: &mut TakeEvent<'_>,
    ) -> Result<bool, ReadError> {
        search.advance(&self.read_view(), keys, budget, take)
    }

    fn previous(
        &self,
        change: &KeyValue,
        place: Option<Predecessor>,
    ) -> Result<Option<KeyValue>, ReadError> {
        if let Some(place) = place
            && let Some(pair) = history::replaced(&self.read_view(), change, place)?
        {
            return Ok(Some(pair));
        }
        self.key_before(&change.key, change.mod_revision)
    }
}
