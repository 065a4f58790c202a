//! The coordinator's queue, and the counters that bound it.

use std::{
    cell::Cell,
    fmt,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use quorate_node::LogError;
use quorate_tikv_region::{RegionDescriptor, RegionId, StoreId};

use super::{LinkEvent, Request, StoreConfig, StoreStats};
use crate::{
    RegionStore, StoreError,
    disk::LogBatch,
    threads::{Driver, InlineTurn},
    wire::Packet,
};

/// The work that remains for the coordinator when a job has ended.
pub(crate) type Completion = Box<dyn FnOnce(&mut RegionStore) -> Result<(), StoreError> + Send>;

/// One input for the coordinator.
pub(crate) enum Input {
    Request(Request),
    Packet(StoreId, Packet),
    Link(StoreId, LinkEvent),
    Send(StoreId, Bytes),
    Learn(RegionDescriptor),
    Hurry(RegionId),
    Completed(Completion),
    /// The log's job has ended.
    Logged(Result<LogBatch, Box<LogError>>),
}

thread_local! {
    /// The address of the inbox that this thread fills without a wake-up, and whether it owes that
    /// a round.
    static QUIET: Cell<(usize, bool)> = const { Cell::new((0, false)) };
}

/// The duty to get a round for input that was queued [without a
/// wake-up](crate::StoreHandle::without_wake). Dropping it wakes the coordinator's thread, if input
/// is still queued.
#[derive(Debug)]
#[must_use = "dropping it wakes the coordinator's thread"]
pub struct StoreWaker(Option<Arc<Inbox>>);

impl StoreWaker {
    /// Runs a [brief round](RegionStore::brief_round) on this thread, unless another thread is in
    /// a round. That calls callbacks and the observer, so the caller must hold no lock.
    pub fn run_inline(self) {
        if let Some(inbox) = &self.0
            && let Some(driver) = inbox.driver.get().and_then(Weak::upgrade)
            && driver.run_inline(inbox) == InlineTurn::Taken
        {
            self.disarm();
        }
    }

    pub(crate) fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for StoreWaker {
    fn drop(&mut self) {
        if let Some(inbox) = self.0.as_ref().filter(|inbox| !inbox.is_empty()) {
            inbox.filled.notify_one();
        }
    }
}

#[derive(Default)]
struct Queue {
    inputs: Vec<Input>,
    /// The bytes of the packets and messages among `inputs`.
    packet_bytes: usize,
    /// The coordinator's thread has work that is not among `inputs`.
    is_called: bool,
    is_closed: bool,
}

/// The state shared by handles, jobs and the coordinator.
pub(crate) struct Inbox {
    pub(crate) store: StoreId,
    pub(crate) stats: Mutex<StoreStats>,
    pub(crate) damaged: Mutex<std::collections::BTreeSet<RegionId>>,
    pub(crate) feature_level: AtomicU8,
    /// The room on the store's disk. Without it, the disk is never full.
    pub(crate) disk: OnceLock<Arc<quorate_duties::DiskRoom>>,
    /// The split size that replaces the configured one; 0: none.
    pub(crate) split_bytes: AtomicU64,
    /// The bytes of snapshots that are sent per second; 0 means no limit.
    pub(crate) snapshot_rate: AtomicU64,
    pub(crate) journal: Arc<crate::WriteJournal>,
    /// Set if the store runs on threads.
    pub(crate) driver: OnceLock<Weak<Driver>>,
    queue: Mutex<Queue>,
    filled: Condvar,
    sequence: AtomicU64,
    load: Arc<Load>,
    requests_max: usize,
    request_bytes_max: usize,
    packet_bytes_max: usize,
}

/// The unanswered requests.
#[derive(Debug, Default)]
struct Load {
    requests: AtomicUsize,
    bytes: AtomicUsize,
}

/// One request's share of the limits, given back on drop.
#[derive(Debug)]
pub(super) struct Permit {
    load: Arc<Load>,
    bytes: usize,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.load.requests.fetch_sub(1, Relaxed);
        self.load.bytes.fetch_sub(self.bytes, Relaxed);
    }
}

/// The size charged for a queued packet beyond its content, so that empty ones are bounded too.
const PACKET_OVERHEAD_BYTES: usize = 128;

impl Inbox {
    pub(crate) fn feature_level(&self) -> u8 {
        self.feature_level.load(Relaxed)
    }

    /// Sequence numbers start at `seed`, so that an earlier run's entry answers no request of this
    /// one.
    pub(crate) fn new(store: StoreId, config: &StoreConfig, seed: u64) -> Self {
        Self {
            store,
            stats: Mutex::default(),
            damaged: Mutex::default(),
            feature_level: AtomicU8::new(u8::MAX),
            disk: OnceLock::new(),
            split_bytes: AtomicU64::new(0),
            snapshot_rate: AtomicU64::new(0),
            journal: Arc::new(crate::WriteJournal::new(seed)),
            driver: OnceLock::new(),
            queue: Mutex::default(),
            filled: Condvar::new(),
            sequence: AtomicU64::new(seed >> 1),
            load: Arc::default(),
            requests_max: config.requests_max,
            request_bytes_max: config.request_bytes_max,
            packet_bytes_max: config.packet_backlog_bytes_max,
        }
    }

    pub(crate) fn next_sequence(&self) -> u64 {
        self.sequence.fetch_add(1, Relaxed)
    }

    /// Room for a request of this many bytes, if there is any.
    pub(super) fn permit(&self, bytes: usize) -> Option<Permit> {
        let requests = self.load.requests.fetch_add(1, Relaxed);
        let held = self.load.bytes.fetch_add(bytes, Relaxed);
        let permit = Permit { load: Arc::clone(&self.load), bytes };
        (requests < self.requests_max && (bytes == 0 || held < self.request_bytes_max))
            .then_some(permit)
    }

    pub(crate) fn push(&self, input: Input) {
        let bytes = match &input {
            Input::Packet(_, packet) => packet.bytes + PACKET_OVERHEAD_BYTES,
            Input::Send(_, body) => body.len() + PACKET_OVERHEAD_BYTES,
            Input::Learn(_) | Input::Hurry(_) => PACKET_OVERHEAD_BYTES,
            Input::Request(_) | Input::Link(..) | Input::Completed(_) | Input::Logged(_) => 0,
        };
        // These don't wait for a serving thread that owes a round and may be busy.
        let is_pressing = matches!(input, Input::Packet(..) | Input::Logged(_));
        let mut queue = self.queue.lock();
        if queue.is_closed || (bytes > 0 && queue.packet_bytes >= self.packet_bytes_max) {
            // A request's callback runs as `input` is dropped, and may push.
            drop(queue);
            return;
        }
        queue.packet_bytes += bytes;
        queue.inputs.push(input);
        let was_empty = queue.inputs.len() == 1;
        drop(queue);
        if !was_empty && !is_pressing {
            return;
        }
        if self.is_quiet_here() {
            QUIET.set((self.address(), true));
        } else {
            self.filled.notify_one();
        }
    }

    /// Runs `put`, whose pushes wake no thread. There is no waker if another thread owes the round.
    pub(crate) fn without_wake<T>(
        self: &Arc<Self>,
        put: impl FnOnce() -> T,
    ) -> (T, Option<StoreWaker>) {
        struct Restore<'a>(&'a Inbox, (usize, bool));
        impl Drop for Restore<'_> {
            fn drop(&mut self) {
                QUIET.set(self.1);
                if std::thread::panicking() {
                    self.0.filled.notify_one();
                }
            }
        }
        let _restore = Restore(self, QUIET.replace((self.address(), false)));
        let result = put();
        (result, QUIET.get().1.then(|| StoreWaker(Some(Arc::clone(self)))))
    }

    /// Whether this thread is inside [`Self::without_wake`].
    pub(crate) fn is_quiet_here(&self) -> bool {
        QUIET.get().0 == self.address()
    }

    fn address(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    /// Ends the present or the next [`Self::wait`].
    pub(crate) fn call(&self) {
        self.queue.lock().is_called = true;
        self.filled.notify_one();
    }

    /// Moves all inputs into `inputs`, which is empty.
    pub(crate) fn take(&self, inputs: &mut Vec<Input>) {
        let mut queue = self.queue.lock();
        queue.packet_bytes = 0;
        std::mem::swap(&mut queue.inputs, inputs);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.lock().inputs.is_empty()
    }

    /// Waits for an input, a call or the close, for `timeout` at most.
    pub(crate) fn wait(&self, timeout: Duration) {
        let mut queue = self.queue.lock();
        if queue.inputs.is_empty() && !queue.is_closed && !queue.is_called {
            self.filled.wait_for(&mut queue, timeout);
        }
        queue.is_called = false;
    }

    /// Drops all inputs, present and future.
    pub(crate) fn close(&self) {
        let closed = Queue { is_closed: true, ..Queue::default() };
        let dropped = std::mem::replace(&mut *self.queue.lock(), closed);
        self.filled.notify_all();
        drop(dropped);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.queue.lock().is_closed
    }
}

impl fmt::Debug for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Input")
    }
}

impl fmt::Debug for Inbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inbox").field("store", &self.store).finish_non_exhaustive()
    }
}
