//! The news that a connection's calls have for its task.
//!
//! A call has no task: the connection polls it when its own waker was woken. The first wake-up
//! after a turn wakes the connection's task, and the others only join the list.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::AcqRel},
    },
    task::{Wake, Waker},
};

use parking_lot::Mutex;

/// The news of one connection. Any thread may add to them.
#[derive(Debug, Default)]
pub(super) struct Wakeups(Mutex<News>);

#[derive(Debug, Default)]
struct News {
    /// The slots whose calls are to be polled, each at most once.
    woken: Vec<usize>,
    /// Streams, with a number of bytes that their handlers have read.
    consumed: Vec<(u32, usize)>,
    /// Set while the connection's task waits for news.
    task: Option<Waker>,
}

impl Wakeups {
    /// Gives the window for `bytes` of a request's body back to its client.
    pub(super) fn consume(&self, stream: u32, bytes: usize) {
        self.post(|news| news.consumed.push((stream, bytes)));
    }

    /// The connection's task runs, and needs no wake-up until it [waits](Self::wait) again.
    pub(super) fn begin_turn(&self) {
        self.0.lock().task = None;
    }

    /// Moves the woken slots to the end of `ready`.
    pub(super) fn take_woken(&self, ready: &mut VecDeque<usize>) {
        ready.extend(self.0.lock().woken.drain(..));
    }

    /// Exchanges what was [consumed](Self::consume) for the empty list `consumed`.
    pub(super) fn take_consumed(&self, consumed: &mut Vec<(u32, usize)>) {
        std::mem::swap(&mut self.0.lock().consumed, consumed);
    }

    /// Wakes `task` once there are news, which may be at once.
    pub(super) fn wait(&self, task: &Waker) {
        let mut news = self.0.lock();
        if news.woken.is_empty() && news.consumed.is_empty() {
            news.task = Some(task.clone());
        } else {
            drop(news);
            task.wake_by_ref();
        }
    }

    fn post(&self, add: impl FnOnce(&mut News)) {
        let mut news = self.0.lock();
        add(&mut news);
        let task = news.task.take();
        drop(news);
        if let Some(task) = task {
            task.wake();
        }
    }
}

/// The waker of the calls that use one slot, one after another. A wake-up for a call that has
/// ended polls the next one needlessly, which a future must allow.
#[derive(Debug)]
pub(super) struct SlotWaker {
    slot: usize,
    is_woken: AtomicBool,
    wakeups: Arc<Wakeups>,
}

impl SlotWaker {
    pub(super) fn new(slot: usize, wakeups: &Arc<Wakeups>) -> Arc<Self> {
        Arc::new(Self { slot, is_woken: false.into(), wakeups: Arc::clone(wakeups) })
    }

    /// Lets the next wake-up through. It is called before the poll, which then sees everything that
    /// preceded the wake-ups that were held back.
    pub(super) fn rearm(&self) {
        self.is_woken.swap(false, AcqRel);
    }
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_woken.swap(true, AcqRel) {
            self.wakeups.post(|news| news.woken.push(self.slot));
        }
    }
}
