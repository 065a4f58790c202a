//! The hub of all watches, shared by the thread that applies and the threads that serve clients.
//!
//! `quorate-etcd-kv` decides which events each watch gets; it knows no threads. Here a lock goes
//! around its [`WatchHub`], and each open stream gets a slot in which one wake-up can wait, so that
//! none is lost while the stream is busy.
//!
//! The applying thread makes the new reader visible first, then calls [`Watches::publish`], then
//! answers the writes of that state. Nothing here waits for a client.

mod history;
pub(crate) mod listing;
pub(crate) mod shares;

use std::{
    collections::BTreeMap,
    fmt,
    sync::Arc,
    task::{Context, Waker},
};

use parking_lot::{Mutex, MutexGuard};
use quorate_etcd_kv::{
    Reader, RevisionEvents,
    watch::{StreamId, WatchHub, WatchLimits, WatchStats, WatchStream},
};
use quorate_rpc::admission::{Claimant, ClientId, Holdings, may_hold};

use self::{
    history::{CachedHistory, HistoryCache},
    listing::{ClientWatches, StreamList, StreamSummary},
    shares::Shares,
};

/// The watch hub of one server, with a wake-up for each stream.
pub struct Watches {
    hub: Mutex<WatchHub>,
    slots: Mutex<BTreeMap<StreamId, Arc<WakeSlot>>>,
    history: HistoryCache,
    shares: Shares,
    listed: StreamList,
    watchers: Mutex<Holdings>,
    watchers_max: u64,
}

/// The number of keys of one revision that are matched against the watchers per lock of the hub.
const SURVEY_KEYS_MAX: usize = 32 << 10;

/// Finds the streams that a large revision concerns. Serving threads get the hub between slices.
fn survey(hub: &mut MutexGuard<'_, WatchHub>, revision: &RevisionEvents) {
    if hub.stats().watchers == 0 {
        return;
    }
    let mut keys = revision.keys().peekable();
    while keys.peek().is_some() {
        let slice: Vec<_> =
            MutexGuard::unlocked_fair(hub, || keys.by_ref().take(SURVEY_KEYS_MAX).collect());
        hub.survey(revision.revision, &slice);
    }
}

impl Watches {
    /// A hub over a store at `revision`.
    pub fn new(revision: i64, limits: WatchLimits) -> Self {
        Self {
            shares: Shares::new(limits.held_bytes_max as u64, limits.pull_bytes_max as u64),
            watchers: Mutex::default(),
            watchers_max: limits.watchers_max as u64,
            hub: Mutex::new(WatchHub::new(revision, limits)),
            slots: Mutex::default(),
            listed: StreamList::default(),
            history: HistoryCache::new(limits.history_bytes_max),
        }
    }

    /// The same, with other byte limits on the history cache and on the unsent data of all streams.
    #[must_use]
    pub fn holding(self, history_bytes_max: usize, held_bytes_max: u64) -> Self {
        let history = HistoryCache::new(history_bytes_max);
        Self { history, shares: self.shares.bounded(held_bytes_max), ..self }
    }

    /// The approximate bytes that all streams have pulled and not yet sent.
    pub fn held_bytes(&self) -> u64 {
        self.shares.held_bytes()
    }

    /// The per-client accounting of unsent bytes.
    pub(crate) fn shares(&self) -> &Shares {
        &self.shares
    }

    /// Records that one stream of `claimant` has gone from `counted` watchers to `now`.
    pub(crate) fn count_watchers(&self, claimant: Claimant, counted: &mut usize, now: usize) {
        let before = std::mem::replace(counted, now);
        if before != now {
            let mut watchers = self.watchers.lock();
            watchers.add(claimant, now as u64);
            watchers.remove(claimant, before as u64);
        }
    }

    /// Whether the claimant's principal holds fewer watchers than are free.
    pub(crate) fn may_add_watcher(&self, claimant: Claimant) -> bool {
        let free = self.watchers_max.saturating_sub(self.stats().watchers as u64);
        may_hold(self.watchers.lock().of_principal(claimant.principal), free)
    }

    /// History as `reader` shows it, through the shared cache.
    pub(crate) fn history<'a>(&'a self, reader: &'a Reader) -> CachedHistory<'a> {
        CachedHistory { reader, cache: &self.history }
    }

    /// Publishes newly applied revisions, in order, and wakes the streams they concern.
    ///
    /// The reader of the new state must be visible already, and the replies of that state not yet
    /// released.
    pub fn publish(&self, revisions: &[Arc<RevisionEvents>]) {
        for run in revisions.split_inclusive(|revision| revision.changes() > SURVEY_KEYS_MAX) {
            let mut hub = self.hub.lock();
            let mut woken = match run.split_last() {
                Some((large, before)) if large.changes() > SURVEY_KEYS_MAX => {
                    let woken = hub.publish(before);
                    survey(&mut hub, large);
                    woken
                }
                Some(_) | None => Vec::new(),
            };
            let more = hub.publish(run);
            drop(hub);
            woken = if woken.is_empty() { more } else { [woken, more].concat() };
            self.wake(&woken);
        }
    }

    /// Notifies every stream that the store was replaced by a snapshot at `revision`. Its reader
    /// must be visible already.
    pub fn restored(&self, revision: i64) {
        self.history.clear();
        let woken = self.hub.lock().restored(revision);
        self.wake(&woken);
    }

    /// Ends every open stream with [`ServerError::CatchingUp`](crate::backend::ServerError) and
    /// this reason, so that its client resumes at another member.
    pub fn end_streams(&self, reason: &'static str) {
        for slot in self.slots.lock().values() {
            slot.end.get_or_init(|| reason);
            slot.wake();
        }
    }

    /// Drops what was cached before the last call, and the index of keys below the revision
    /// `index_from`. Returns the memory that the caches still hold, roughly.
    pub fn age(&self, index_from: i64) -> usize {
        let aging = self.hub.lock().age();
        aging.finish(index_from) + self.history.age()
    }

    /// The hub's statistics.
    pub fn stats(&self) -> WatchStats {
        self.hub.lock().stats()
    }

    /// Opens a stream.
    pub(crate) fn open(&self) -> (WatchStream, Arc<WakeSlot>) {
        let stream = self.hub.lock().open();
        let slot = Arc::new(WakeSlot::default());
        self.slots.lock().insert(stream.id(), Arc::clone(&slot));
        (stream, slot)
    }

    /// Forgets a stream and its watchers.
    pub(crate) fn close(&self, stream: WatchStream) {
        self.slots.lock().remove(&stream.id());
        self.hub.lock().close(stream);
    }

    /// Lists a stream among those of its client, until [`unlist`](Self::unlist).
    pub(crate) fn list(&self, client: ClientId, stream: StreamId) -> Arc<StreamSummary> {
        self.listed.insert(client, stream)
    }

    /// Takes a stream off that list.
    pub(crate) fn unlist(&self, client: ClientId, stream: StreamId) {
        self.listed.remove(client, stream);
    }

    /// The watches of one client. It takes time in proportion to that client's streams.
    pub(crate) fn of_client(&self, client: ClientId) -> ClientWatches {
        self.listed.of_client(client, &self.hub)
    }

    /// Runs a short action with the hub locked.
    pub(crate) fn with_hub<T>(&self, act: impl FnOnce(&mut WatchHub) -> T) -> T {
        act(&mut self.hub.lock())
    }

    fn wake(&self, streams: &[StreamId]) {
        if streams.is_empty() {
            return;
        }
        let slots = self.slots.lock();
        streams.iter().filter_map(|stream| slots.get(stream)).for_each(|slot| slot.wake());
    }
}

impl fmt::Debug for Watches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watches").field("stats", &self.stats()).finish_non_exhaustive()
    }
}

/// Holds one pending wake-up for a stream, like a binary semaphore.
#[derive(Debug, Default)]
pub(crate) struct WakeSlot {
    state: Mutex<WakeState>,
    /// Why the stream must end, once it must.
    pub(crate) end: std::sync::OnceLock<&'static str>,
}

#[derive(Debug, Default)]
struct WakeState {
    pending: bool,
    waker: Option<Waker>,
}

impl WakeSlot {
    /// Stores a wake-up.
    fn wake(&self) {
        let mut state = self.state.lock();
        state.pending = true;
        if let Some(waker) = state.waker.take() {
            drop(state);
            waker.wake();
        }
    }

    /// Takes the pending wake-up, or registers the waker for the next.
    pub(crate) fn take(&self, cx: &Context<'_>) -> bool {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.pending) {
            return true;
        }
        let known = state.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker()));
        if !known {
            state.waker = Some(cx.waker().clone());
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wake_up_waits_for_its_stream_and_is_taken_once() {
        let slot = WakeSlot::default();
        let cx = Context::from_waker(Waker::noop());
        assert!(!slot.take(&cx));
        slot.wake();
        slot.wake();
        assert!(slot.take(&cx));
        assert!(!slot.take(&cx));
    }
}
