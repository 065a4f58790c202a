//! The queue in front of a loop: many producers, and one consumer that takes everything at once.
//! `blocking` has the queue for background work.
//!
//! The consumer is woken only if it sleeps, so a busy consumer costs a producer a lock and a push.
//!
//! While the consumer is away on the disk, a fallback consumer is woken in its place. During a
//! write the queue can also hold back the items that only the next write needs.
//!
//! Input from outside is bounded by count and by bytes, and refused beyond that. Clients may fill
//! half of the queue, which leaves room for peers. The process's own input is small and never
//! refused.

mod blocking;

use std::{cell::Cell, fmt, sync::OnceLock, time::Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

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
pub(crate) fn without_wake<R>(put: impl FnOnce() -> R) -> R {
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
    filled_for_fallback: Condvar,
    limits: (usize, u64),
    listener: OnceLock<Listener>,
}

/// Stands in for a consumer that has no thread of its own to sleep on.
struct Listener(Box<dyn Fn() + Send + Sync>);

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Listener")
    }
}

#[derive(Debug)]
struct State<T> {
    items: Vec<T>,
    /// The offered items that `holds` selects. None of that kind is in `items` meanwhile, so they
    /// keep their order.
    held: Vec<T>,
    holds: Option<fn(&T) -> bool>,
    /// The payload of the items offered since the queue was last empty.
    bytes: u64,
    consumer: Consumer,
    is_fallback_asleep: bool,
    /// The consumer's next wait returns at once.
    is_called: bool,
    /// So does the fallback consumer's.
    is_fallback_called: bool,
    /// The consumer has ended.
    closed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Consumer {
    /// It looks at the queue before it sleeps or leaves.
    Awake,
    Asleep,
    /// It is blocked on other work, and the fallback consumer stands in.
    Away,
}

impl<T> State<T> {
    fn len(&self) -> usize {
        self.items.len() + self.held.len()
    }

    fn release(&mut self) {
        self.holds = None;
        self.items.append(&mut self.held);
    }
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
        let state = State {
            items: Vec::new(),
            held: Vec::new(),
            holds: None,
            bytes: 0,
            consumer: Consumer::Awake,
            is_fallback_asleep: false,
            is_called: false,
            is_fallback_called: false,
            closed: false,
        };
        Self {
            state: Mutex::new(state),
            filled: Condvar::new(),
            filled_for_fallback: Condvar::new(),
            limits: (items_max, bytes_max),
            listener: OnceLock::new(),
        }
    }

    /// Has `listener` called whenever an item is [put](Queue::put) into the empty queue. The first
    /// listener stays.
    pub(crate) fn listen(&self, listener: Box<dyn Fn() + Send + Sync>) {
        self.listener.get_or_init(|| Listener(listener));
    }

    /// Queues an item of the process itself.
    pub(crate) fn put(&self, item: T) {
        let _ = self.put_awaited(item);
    }

    /// As [`Queue::put`], but the caller must call [`Queue::wake`] later.
    pub(crate) fn put_without_wake(&self, item: T) {
        let mut state = self.state.lock();
        if !state.closed {
            state.items.push(item);
        }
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
        let was_empty = state.items.is_empty();
        state.items.push(item);
        self.notify(state);
        if was_empty && let Some(Listener(listener)) = self.listener.get() {
            listener();
        }
        Ok(())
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
        let fits = state.len() < items_max && state.bytes.saturating_add(bytes) <= bytes_max;
        if state.closed || (!fits && state.len() > 0) {
            return Err(item);
        }
        state.bytes += bytes;
        if state.holds.is_some_and(|holds| holds(&item)) {
            state.held.push(item);
            return Ok(());
        }
        state.items.push(item);
        if !IS_QUIET.get() {
            self.notify(state);
        }
        Ok(())
    }

    /// Whether items are queued while the consumer sleeps or is away.
    pub(crate) fn has_unseen_items(&self) -> bool {
        let state = self.state.lock();
        state.consumer != Consumer::Awake && !state.items.is_empty()
    }

    /// Wakes the consumer, or its fallback, if items are queued.
    pub(crate) fn wake(&self) {
        self.notify(self.state.lock());
    }

    fn notify(&self, mut state: MutexGuard<'_, State<T>>) {
        if state.items.is_empty() {
            return;
        }
        let sleeper = match state.consumer {
            Consumer::Asleep => {
                state.consumer = Consumer::Awake;
                &self.filled
            }
            Consumer::Away if state.is_fallback_asleep => {
                state.is_fallback_asleep = false;
                &self.filled_for_fallback
            }
            Consumer::Away | Consumer::Awake => return,
        };
        drop(state);
        sleeper.notify_one();
    }

    /// Ends the consumer's current or next wait, even without an item.
    pub(crate) fn call(&self) {
        let mut state = self.state.lock();
        state.is_called = true;
        if state.consumer == Consumer::Asleep {
            state.consumer = Consumer::Awake;
            drop(state);
            self.filled.notify_one();
        }
    }

    /// Blocks until there is an item or a [call](Queue::call), the queue is closed, or `until` has
    /// passed (`None`: no deadline).
    pub(crate) fn wait(&self, until: Option<Instant>) {
        crate::allocator::trim_if_asked();
        let mut state = self.state.lock();
        while state.items.is_empty() && !state.is_called && !state.closed {
            state.consumer = Consumer::Asleep;
            if sleep(&self.filled, &mut state, until) {
                break;
            }
        }
        (state.consumer, state.is_called) = (Consumer::Awake, false);
    }

    /// Ends the fallback consumer's current or next wait.
    pub(crate) fn call_fallback(&self) {
        self.state.lock().is_fallback_called = true;
        self.filled_for_fallback.notify_one();
    }

    /// Blocks until there is an item while the consumer is away or a [call](Queue::call_fallback),
    /// the queue is closed, or `until` has passed (`None`: no deadline).
    pub(crate) fn wait_as_fallback(&self, until: Option<Instant>) {
        crate::allocator::trim_if_asked();
        let mut state = self.state.lock();
        while (state.consumer != Consumer::Away || state.items.is_empty())
            && !state.is_fallback_called
            && !state.closed
        {
            state.is_fallback_asleep = true;
            if sleep(&self.filled_for_fallback, &mut state, until) {
                break;
            }
        }
        (state.is_fallback_asleep, state.is_fallback_called) = (false, false);
    }

    /// The consumer leaves the queue to the fallback consumer until [`Queue::resume`]. It must call
    /// [`Queue::wake`] for the items that are queued already.
    pub(crate) fn leave(&self) {
        self.state.lock().consumer = Consumer::Away;
    }

    pub(crate) fn is_consumer_away(&self) -> bool {
        self.state.lock().consumer == Consumer::Away
    }

    #[cfg(test)]
    pub(crate) fn is_consumer_asleep(&self) -> bool {
        self.state.lock().consumer == Consumer::Asleep
    }

    #[cfg(test)]
    pub(crate) fn is_fallback_asleep(&self) -> bool {
        self.state.lock().is_fallback_asleep
    }

    /// Holds back the queued and future items that `holds` selects. They wake no thread and are not
    /// taken, until [`Queue::release`] or [`Queue::resume`].
    pub(crate) fn hold(&self, holds: fn(&T) -> bool) {
        let state = &mut *self.state.lock();
        state.held.extend(state.items.extract_if(.., |item| holds(item)));
        state.holds = Some(holds);
    }

    /// Ends a [hold](Queue::hold).
    pub(crate) fn release(&self) {
        let mut state = self.state.lock();
        state.release();
        self.notify(state);
    }

    /// Ends a hold and the consumer's absence, and queues `item`, in one step: so one round takes
    /// all. Unless the caller is the consumer, it must call [`Queue::wake`] later.
    pub(crate) fn resume(&self, item: T) {
        let mut state = self.state.lock();
        if state.consumer == Consumer::Away {
            state.consumer = Consumer::Awake;
        }
        if !state.closed {
            state.items.push(item);
            state.release();
        }
    }

    /// Moves all items that are not held into `into`, which must be empty.
    pub(crate) fn take(&self, into: &mut Vec<T>) {
        let mut state = self.state.lock();
        std::mem::swap(&mut state.items, into);
        if state.held.is_empty() {
            state.bytes = 0;
        }
    }

    /// Refuses all further items, and returns the queued ones.
    pub(crate) fn close(&self) -> Vec<T> {
        let mut state = self.state.lock();
        state.closed = true;
        state.release();
        self.filled.notify_one();
        self.filled_for_fallback.notify_one();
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
        self.state.lock().len()
    }

    /// Whether there is nothing to take.
    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().items.is_empty()
    }
}

/// Waits for a notice. Returns whether `until` has passed instead.
fn sleep<T>(notice: &Condvar, state: &mut MutexGuard<'_, T>, until: Option<Instant>) -> bool {
    let Some(until) = until else {
        notice.wait(state);
        return false;
    };
    notice.wait_until(state, until).timed_out()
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

    #[test]
    fn held_items_keep_their_order_and_count_towards_the_limits() {
        let queue = Queue::with_limits(100, 100);
        let take = || {
            let mut taken = Vec::new();
            queue.take(&mut taken);
            taken
        };
        let offer = |item| queue.offer(Source::Peer, item, 25);
        assert_eq!([2, 1].map(offer), [Ok(()); 2]);
        queue.hold(|item| item % 2 == 0);
        assert_eq!([4, 3].map(offer), [Ok(()); 2]);
        assert_eq!((take(), queue.len()), (vec![1, 3], 2));
        assert_eq!(offer(6), Err(6));
        queue.resume(9);
        assert_eq!(take(), [9, 2, 4]);
        assert_eq!((offer(6), take()), (Ok(()), vec![6]));
    }
}
