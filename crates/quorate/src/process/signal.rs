//! Wakes the tasks that wait for something to change, on any executor.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    task::{Context, Poll, Waker},
    thread::Thread,
};

use parking_lot::Mutex;

use crate::FatalError;

/// A recurring event that tasks can wait for.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    fired: AtomicU64,
    /// The waiting tasks, each under a number of its own.
    waiting: Mutex<BTreeMap<u64, Waker>>,
    waits_begun: AtomicU64,
}

impl Signal {
    pub(crate) fn fire(&self) {
        self.fired.fetch_add(1, SeqCst);
        let waiting = std::mem::take(&mut *self.waiting.lock());
        waiting.into_values().for_each(Waker::wake);
    }

    /// Waits for the first firing after this call. Call it before looking at what may change.
    pub(crate) fn next(&self) -> Next<'_> {
        let seen = self.fired.load(SeqCst);
        let number = self.waits_begun.fetch_add(1, SeqCst);
        Next { signal: self, seen, number }
    }
}

/// A future that waits for a [`Signal`]. Dropping it unregisters its waker.
pub(crate) struct Next<'a> {
    signal: &'a Signal,
    seen: u64,
    number: u64,
}

impl Future for Next<'_> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut waiting = self.signal.waiting.lock();
        if self.signal.fired.load(SeqCst) != self.seen {
            return Poll::Ready(());
        }
        let before = waiting.insert(self.number, cx.waker().clone());
        // Unlock first: a waker may be the last reference to a task, and with it to the member.
        drop(waiting);
        drop(before);
        Poll::Pending
    }
}

impl Drop for Next<'_> {
    fn drop(&mut self) {
        let waker = self.signal.waiting.lock().remove(&self.number);
        // Dropped after the lock is released, as above.
        drop(waker);
    }
}

/// Notifies waiting tasks and the tick thread of a new leader, membership or snapshot.
#[derive(Debug, Default)]
pub(crate) struct News {
    /// Also fires at each tick, so that waits time out.
    pub(crate) signal: Signal,
    pub(crate) ticker: OnceLock<Thread>,
    /// Whether a further group has changed since the last report was made.
    pub(super) is_unreported: AtomicBool,
}

impl News {
    /// Leaves it to the next tick to wake the tasks, once for the news of any number of groups.
    pub(crate) fn note(&self) {
        self.is_unreported.store(true, SeqCst);
        self.wake_ticker();
    }

    pub(crate) fn wake_ticker(&self) {
        self.ticker.get().into_iter().for_each(Thread::unpark);
    }

    pub(crate) fn announce(&self) {
        self.wake_ticker();
        self.signal.fire();
    }
}

/// Whether a member has ended, and why, if it did so by itself.
#[derive(Debug, Default)]
pub(crate) struct Ended {
    is_over: AtomicBool,
    pub(crate) error: OnceLock<FatalError>,
    signal: Signal,
}

impl Ended {
    pub(super) fn happen(&self) {
        self.is_over.store(true, SeqCst);
        self.signal.fire();
    }

    pub(crate) fn is_over(&self) -> bool {
        self.is_over.load(SeqCst)
    }

    pub(crate) async fn wait(&self) {
        let next = self.signal.next();
        if !self.is_over() {
            next.await;
        }
    }
}
