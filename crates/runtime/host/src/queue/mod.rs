//! The queue in front of a loop: many producers, and one consumer that takes everything at once.
//! `blocking` has the queue for background work.
//!
//! The consumer is woken only if it sleeps, so a busy consumer costs a producer a lock and a push.
//!
//! Input from outside is bounded by count and by bytes, and refused beyond that. Clients may fill
//! half of the queue, which leaves room for peers. The process's own input is small and never
//! refused.

mod blocking;

use std::{cell::Cell, time::Instant};

use parking_lot::{Condvar, Mutex};

pub(crate) use self::blocking::BlockingQueue;

/// The most items that a queue accepts from outside.
pub(crate) const ITEMS_MAX: usize = 1 << 17;
/// The most payload that a queue accepts from outside, in bytes.
pub(crate) const BYTES_MAX: u64 = 128 << 20;

thread_local! {
    static IS_QUIET: Cell<bool> = const { Cell::new(false) };
}

/// Runs `put`, whose [offers](Queue::offer) do not wake the consumer. The caller must call
/// [`Queue::wake`] later.
pub(crate) fn quietly<R>(put: impl FnOnce() -> R) -> R {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_QUIET.set(self.0);
        }
    }
    let _restore = Restore(IS_QUIET.replace(true));
    put()
}

/// A bounded queue whose consumer takes all items at once.
#[derive(Debug)]
pub(crate) struct Queue<T> {
    state: Mutex<State<T>>,
    filled: Condvar,
    limits: (usize, u64),
}

#[derive(Debug)]
struct State<T> {
    items: Vec<T>,
    /// The payload of the offered items.
    bytes: u64,
    asleep: bool,
    /// The consumer has ended.
    closed: bool,
}

/// The origin of an offered item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// A client, which gets an error if the item is refused. An empty queue accepts an item of any
    /// size.
    Client,
    /// A peer, which resends what matters.
    Peer,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self::with_limits(ITEMS_MAX, BYTES_MAX)
    }
}

impl<T> Queue<T> {
    /// An empty queue with these limits for input from outside.
    pub(crate) fn with_limits(items_max: usize, bytes_max: u64) -> Self {
        Self {
            state: Mutex::new(State { items: Vec::new(), bytes: 0, asleep: false, closed: false }),
            filled: Condvar::new(),
            limits: (items_max, bytes_max),
        }
    }

    /// Queues an item of the process itself.
    pub(crate) fn put(&self, item: T) {
        self.put_all([item]);
    }

    /// Queues an item that has a waiter.
    ///
    /// # Errors
    /// Returns the item if the queue is closed.
    pub(crate) fn put_awaited(&self, item: T) -> Result<(), T> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(item);
        }
        state.items.push(item);
        let wake = std::mem::take(&mut state.asleep);
        drop(state);
        if wake {
            self.filled.notify_one();
        }
        Ok(())
    }

    /// Queues several items, with at most one wake-up.
    pub(crate) fn put_all(&self, items: impl IntoIterator<Item = T>) {
        let mut state = self.state.lock();
        if state.closed {
            return;
        }
        state.items.extend(items);
        let wake = !state.items.is_empty() && std::mem::take(&mut state.asleep);
        drop(state);
        if wake {
            self.filled.notify_one();
        }
    }

    /// Queues an item with `bytes` of payload, within the limits of its source.
    ///
    /// # Errors
    /// Returns the item if the queue is full or closed.
    pub(crate) fn offer(&self, from: Source, item: T, bytes: u64) -> Result<(), T> {
        let (items_max, bytes_max) = match from {
            Source::Client => (self.limits.0 / 2, self.limits.1 / 2),
            Source::Peer => self.limits,
        };
        let mut state = self.state.lock();
        let fits = state.items.len() < items_max && state.bytes.saturating_add(bytes) <= bytes_max;
        if state.closed || (!fits && !state.items.is_empty()) {
            return Err(item);
        }
        state.items.push(item);
        state.bytes += bytes;
        let wake = !IS_QUIET.get() && std::mem::take(&mut state.asleep);
        drop(state);
        if wake {
            self.filled.notify_one();
        }
        Ok(())
    }

    /// Whether items are queued while the consumer sleeps.
    pub(crate) fn has_unseen_items(&self) -> bool {
        let state = self.state.lock();
        state.asleep && !state.items.is_empty()
    }

    /// Wakes the consumer if it sleeps while items are queued.
    pub(crate) fn wake(&self) {
        self.put_all([]);
    }

    /// Blocks until there is an item, the queue is closed, or `until` has passed (`None`: no
    /// deadline).
    pub(crate) fn wait(&self, until: Option<Instant>) {
        let mut state = self.state.lock();
        while state.items.is_empty() && !state.closed {
            state.asleep = true;
            match until {
                None => self.filled.wait(&mut state),
                Some(until) => {
                    if self.filled.wait_until(&mut state, until).timed_out() {
                        break;
                    }
                }
            }
        }
        state.asleep = false;
    }

    /// Moves all items into `into`, which must be empty.
    pub(crate) fn take(&self, into: &mut Vec<T>) {
        let mut state = self.state.lock();
        std::mem::swap(&mut state.items, into);
        state.bytes = 0;
    }

    /// Refuses all further items, and returns the queued ones.
    pub(crate) fn close(&self) -> Vec<T> {
        let mut state = self.state.lock();
        state.closed = true;
        self.filled.notify_one();
        std::mem::take(&mut state.items)
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.state.lock().closed
    }

    /// Whether `holds` is true of any queued item.
    pub(crate) fn any(&self, holds: impl Fn(&T) -> bool) -> bool {
        self.state.lock().items.iter().any(holds)
    }

    pub(crate) fn len(&self) -> usize {
        self.state.lock().items.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().items.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_limits_depend_on_the_source() {
        let queue = Queue::with_limits(4, 100);
        assert_eq!(queue.offer(Source::Client, 1, 900), Ok(()), "one is always taken");
        assert_eq!(queue.offer(Source::Peer, 2, 1), Err(2), "too many bytes");
        let mut taken = Vec::new();
        queue.take(&mut taken);
        assert_eq!(queue.offer(Source::Client, 3, 10), Ok(()));
        assert_eq!(queue.offer(Source::Client, 4, 41), Err(4), "too many bytes of clients");
        assert_eq!(queue.offer(Source::Client, 5, 40), Ok(()));
        assert_eq!(queue.offer(Source::Client, 6, 0), Err(6), "too many of clients");
        assert_eq!(queue.offer(Source::Peer, 7, 0), Ok(()));
        queue.put(8);
        queue.put(9);
        assert_eq!(queue.offer(Source::Peer, 10, 0), Err(10), "too many");
        taken.clear();
        queue.take(&mut taken);
        assert_eq!(taken, [3, 5, 7, 8, 9]);
    }
}
