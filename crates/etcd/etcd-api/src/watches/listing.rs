//! The watches of each client, for `quorate.Clients`.
//!
//! A stream whose client does not read is not polled, so it cannot be asked. Each publishes a
//! [`StreamSummary`] instead, and the hub knows which revisions it has not fetched since.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Included},
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use quorate_etcd_kv::watch::{StreamId, WatchHub, WatchStream};
use quorate_etcd_proto::inspect::WatchedRange;
use quorate_rpc::{activity::NAME_BYTES_MAX, admission::ClientId};

/// The number of ranges that are shown of a stream, and of a client.
const WATCHED_RANGES_MAX: usize = 4;
/// The number of streams that are examined per lock of the hub.
const SLICE_STREAMS_MAX: usize = 256;

/// The state of one stream, as of its last poll.
#[derive(Debug, Default)]
pub(crate) struct StreamSummary {
    watchers: AtomicUsize,
    /// The oldest revision that it has fetched and not sent, or reads from history; 0: none.
    oldest_unsent: AtomicI64,
    ranges: Mutex<Vec<WatchedRange>>,
}

impl StreamSummary {
    /// Publishes the stream's watchers.
    pub(crate) fn note_watchers(&self, stream: &WatchStream) {
        self.watchers.store(stream.living_watchers(), Relaxed);
        *self.ranges.lock() = stream.first_ranges(WATCHED_RANGES_MAX, NAME_BYTES_MAX);
    }

    /// Publishes the stream's position. All responses of its earlier polls must have been sent.
    pub(crate) fn note_position(&self, stream: &WatchStream) {
        self.oldest_unsent.store(stream.oldest_undelivered().unwrap_or(0), Relaxed);
        // A compaction ends watchers without a request.
        if self.watchers.load(Relaxed) != stream.living_watchers() {
            self.note_watchers(stream);
        }
    }

    fn lag(&self, stream: StreamId, hub: &WatchHub) -> u64 {
        let unsent = Some(self.oldest_unsent.load(Relaxed)).filter(|revision| *revision > 0);
        let oldest = unsent.into_iter().chain(hub.oldest_pending(stream)).min();
        oldest.map_or(0, |oldest| u64::try_from(hub.revision() - oldest + 1).unwrap_or(0))
    }
}

/// The watches of one client.
#[derive(Debug, Default)]
pub(crate) struct ClientWatches {
    pub(crate) count: u64,
    /// That of the stream that lags most, in revisions.
    pub(crate) lag: u64,
    /// A few streams with watchers, beginning with that one.
    streams: Vec<Arc<StreamSummary>>,
}

impl ClientWatches {
    /// A few of the watched ranges.
    pub(crate) fn ranges(&self) -> Vec<WatchedRange> {
        let all = self.streams.iter().flat_map(|stream| stream.ranges.lock().clone());
        all.take(WATCHED_RANGES_MAX).collect()
    }

    fn add(&mut self, summary: Arc<StreamSummary>, lag: u64) {
        let watchers = summary.watchers.load(Relaxed);
        if watchers == 0 {
            return;
        }
        self.count += watchers as u64;
        let place = if lag > self.lag { 0 } else { self.streams.len() };
        self.lag = self.lag.max(lag);
        self.streams.insert(place, summary);
        self.streams.truncate(WATCHED_RANGES_MAX);
    }
}

/// Without a stream, it is only a bound of a client's range.
type StreamKey = (ClientId, Option<StreamId>);

/// The summaries of all open streams.
#[derive(Debug, Default)]
pub(super) struct StreamList(Mutex<BTreeMap<StreamKey, Arc<StreamSummary>>>);

impl StreamList {
    pub(super) fn insert(&self, client: ClientId, stream: StreamId) -> Arc<StreamSummary> {
        Arc::clone(self.0.lock().entry((client, Some(stream))).or_default())
    }

    pub(super) fn remove(&self, client: ClientId, stream: StreamId) {
        self.0.lock().remove(&(client, Some(stream)));
    }

    pub(super) fn of_client(&self, client: ClientId, hub: &Mutex<WatchHub>) -> ClientWatches {
        let mut watches = ClientWatches::default();
        // `None` sorts before all streams.
        let mut after = None;
        loop {
            let slice: Vec<_> = {
                let streams = self.0.lock();
                let rest = streams.range((Excluded((client, after)), Included((client + 1, None))));
                let rest = rest.filter_map(|((_, id), it)| Some(((*id)?, Arc::clone(it))));
                rest.take(SLICE_STREAMS_MAX).collect()
            };
            let Some((last, _)) = slice.last() else { return watches };
            after = Some(*last);
            let hub = hub.lock();
            for (stream, summary) in slice {
                let lag = summary.lag(stream, &hub);
                watches.add(summary, lag);
            }
        }
    }
}
