//! The flag that lets clients in, and the requests that wait for it; `readiness` sets it.

use parking_lot::Mutex;
use quorate_etcd_api::backend::ServerError;
use quorate_host::{
    Waiter, WarningThrottle, nanoseconds,
    oneshot::{Slot, WakeBatch},
};
use quorate_raft::Mono;
use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

/// The most requests that wait for a member to serve.
const WAITING_MAX: usize = 65_536;

/// A start that takes longer than this is reported in the log.
const USUAL_START: Duration = Duration::from_secs(5);

/// Filled when the member serves, or when the request has waited long enough.
type Wakeup = Arc<Slot<()>>;

/// Whether a member serves clients, and the requests that wait for it.
#[derive(Debug)]
pub(crate) struct Readiness {
    /// Changes only under the lock of `starting`.
    serves: AtomicBool,
    /// The member is paused, and cannot catch up. Changes only under the lock of `starting`.
    is_closed: AtomicBool,
    /// The member has served since its start.
    has_served: AtomicBool,
    /// A linearizable read has completed since the start, or since the last pause.
    pub(crate) has_caught_up: AtomicBool,
    /// The read, or the publication of this member's attributes, is under way.
    pub(crate) is_busy: AtomicBool,
    /// When the member started, or ended its last pause.
    pub(crate) started_at: Mutex<Mono>,
    request_wait_ns: u64,
    starting: Mutex<Starting>,
}

#[derive(Debug, Default)]
struct Starting {
    /// Requests with their deadlines, earliest first.
    requests: VecDeque<(Mono, Wakeup)>,
    /// The requests that have come since `requests` was last searched for abandoned ones.
    arrivals: usize,
    /// Called when the member serves.
    listeners: Vec<Waiter<()>>,
    /// Since when a leader has been known without interruption.
    leader_since: Option<Mono>,
    log_pace: WarningThrottle,
}

impl Readiness {
    /// For a member that starts `now` and keeps a request waiting for `request_wait`.
    pub(crate) fn new(now: Mono, request_wait: Duration) -> Self {
        Self {
            serves: AtomicBool::new(false),
            has_caught_up: AtomicBool::new(false),
            is_busy: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            has_served: AtomicBool::new(false),
            started_at: Mutex::new(now),
            request_wait_ns: nanoseconds(request_wait),
            starting: Mutex::default(),
        }
    }

    /// Whether clients are served.
    pub(crate) fn serves(&self) -> bool {
        self.serves.load(SeqCst)
    }

    /// Whether a linearizable read has completed since the start.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.has_caught_up.load(SeqCst)
    }

    /// Calls `listener` when the member serves; at once if it does.
    pub(crate) fn announce(&self, listener: Waiter<()>) {
        let mut starting = self.starting.lock();
        if !self.serves() {
            return starting.listeners.push(listener);
        }
        drop(starting);
        listener.give(Ok(()), &mut WakeBatch::default());
    }

    /// Queues a request that arrives `now`. `None`: it need not or should not wait.
    pub(crate) fn enqueue(&self, now: Mono) -> Result<Option<Wakeup>, ServerError> {
        let mut starting = self.starting.lock();
        let led_ns = starting.leader_since.map_or(0, |since| now.since(since));
        if self.serves() || self.is_closed() || led_ns >= self.request_wait_ns {
            return Ok(None);
        }
        starting.arrivals += 1;
        if starting.requests.len() >= WAITING_MAX && starting.arrivals >= WAITING_MAX / 4 {
            // A request that its client has given up no longer counts towards that client's share.
            starting.requests.retain(|(_, slot)| Arc::strong_count(slot) > 1);
            starting.arrivals = 0;
        }
        if starting.requests.len() >= WAITING_MAX {
            return Err(ServerError::TooManyRequests);
        }
        let slot = Slot::here();
        starting.requests.push_back((now.after(self.request_wait_ns), Arc::clone(&slot)));
        Ok(Some(slot))
    }

    /// Wakes the requests whose deadline has passed. Returns whether a log line is due.
    pub(crate) fn pass_time(&self, now: Mono, has_leader: bool) -> bool {
        let mut starting = self.starting.lock();
        starting.leader_since = has_leader.then(|| starting.leader_since.unwrap_or(now));
        let overdue = starting.requests.iter().take_while(|(due, _)| *due <= now).count();
        let mut batch = WakeBatch::default();
        let overdue: Vec<_> = starting.requests.drain(..overdue).collect();
        let is_slow = now.since(*self.started_at.lock()) >= nanoseconds(USUAL_START);
        let is_line_due = is_slow && starting.log_pace.is_due(now);
        drop(starting);
        for (_, slot) in overdue {
            slot.fill((), &mut batch);
        }
        is_line_due
    }

    /// Ends serving, and lets no request wait, until [`Self::reopen`].
    pub(crate) fn close(&self) {
        let mut starting = self.starting.lock();
        self.is_closed.store(true, SeqCst);
        self.has_served.fetch_or(self.serves.swap(false, SeqCst), SeqCst);
        let requests = std::mem::take(&mut starting.requests);
        drop(starting);
        let mut batch = WakeBatch::default();
        for (_, slot) in requests {
            slot.fill((), &mut batch);
        }
    }

    /// Whether it was [closed](Self::close).
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(SeqCst)
    }

    /// Whether it was ever closed on a state that is no older than the member's start.
    pub(crate) fn has_served(&self) -> bool {
        self.has_served.load(SeqCst)
    }

    /// Has the member catch up again, as after a start.
    pub(crate) fn reopen(&self, now: Mono) {
        let mut starting = self.starting.lock();
        starting.leader_since = None;
        *self.started_at.lock() = now;
        self.has_caught_up.store(false, SeqCst);
        self.is_busy.store(false, SeqCst);
        self.is_closed.store(false, SeqCst);
    }

    pub(crate) fn serve(&self) {
        let Starting { requests, listeners, .. } = {
            let mut starting = self.starting.lock();
            if self.is_closed() {
                return;
            }
            self.serves.store(true, SeqCst);
            std::mem::take(&mut *starting)
        };
        let mut batch = WakeBatch::default();
        for (_, slot) in requests {
            slot.fill((), &mut batch);
        }
        for listener in listeners {
            listener.give(Ok(()), &mut batch);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn only_so_many_wait_for_the_start() {
        let readiness = Readiness::new(Mono(0), Duration::from_secs(5));
        assert!((0..2 * WAITING_MAX).all(|_| readiness.enqueue(Mono(0)).is_ok()), "given up");
        let queued: Vec<_> =
            (0..=WAITING_MAX).filter_map(|_| readiness.enqueue(Mono(0)).ok()).collect();
        assert_eq!(queued.len(), WAITING_MAX);
        readiness.pass_time(Mono(5 * SECOND), false);
        assert!(readiness.enqueue(Mono(5 * SECOND)).unwrap().is_some(), "overdue ones make room");
        readiness.serve();
        assert!(readiness.enqueue(Mono(5 * SECOND)).unwrap().is_none());
    }

    #[test]
    fn requests_do_not_wait_for_a_long_transfer() {
        let readiness = Readiness::new(Mono(0), Duration::from_secs(5));
        let waits = |second, has_leader| {
            readiness.pass_time(Mono(second * SECOND), has_leader);
            readiness.enqueue(Mono(second * SECOND)).unwrap().is_some()
        };
        assert!(waits(60, false) && waits(61, true) && waits(65, true));
        assert!(!waits(66, true));
        assert!(waits(67, false));
    }
}
