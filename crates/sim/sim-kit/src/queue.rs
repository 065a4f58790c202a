//! The queue of future events.

use std::{cmp::Ordering, collections::BinaryHeap};

/// Events of type `E`, ordered by a time `T` and then by a number.
///
/// [`push`](Self::push) numbers the events itself, so ties leave in the order of their arrival. A
/// simulator with its own counter uses only [`push_numbered`](Self::push_numbered).
#[derive(Debug)]
pub struct EventQueue<T, E> {
    heap: BinaryHeap<Entry<T, E>>,
    pushed: u64,
}

#[derive(Debug)]
struct Entry<T, E> {
    at: T,
    number: u64,
    event: E,
}

impl<T: Ord + Copy, E> EventQueue<T, E> {
    /// Schedules `event` after all others of the same time.
    pub fn push(&mut self, at: T, event: E) {
        self.push_numbered(at, self.pushed + 1, event);
    }

    /// Schedules `event`. Among events of the same time, the lowest `number` leaves first. No two
    /// queued events may have the same number.
    pub fn push_numbered(&mut self, at: T, number: u64, event: E) {
        self.pushed += 1;
        self.heap.push(Entry { at, number, event });
    }

    /// The number of events that have ever been scheduled.
    pub fn pushed(&self) -> u64 {
        self.pushed
    }

    /// The time of the next event.
    pub fn next_at(&self) -> Option<T> {
        self.heap.peek().map(|entry| entry.at)
    }

    /// Removes the next event, and returns it with its time.
    pub fn pop(&mut self) -> Option<(T, E)> {
        self.heap.pop().map(|entry| (entry.at, entry.event))
    }

    /// Removes the next event, and returns it with its time and number.
    pub fn pop_numbered(&mut self) -> Option<(T, u64, E)> {
        self.heap.pop().map(|entry| (entry.at, entry.number, entry.event))
    }

    /// Removes the next event if its time is `now` or earlier.
    pub fn pop_due(&mut self, now: T) -> Option<E> {
        self.next_at().filter(|at| *at <= now)?;
        self.heap.pop().map(|entry| entry.event)
    }

    /// Moves every event that is later than `latest` to that time. Events keep their numbers.
    pub fn bring_forward(&mut self, latest: T) {
        let entries = std::mem::take(&mut self.heap).into_iter();
        self.heap = entries.map(|entry| Entry { at: entry.at.min(latest), ..entry }).collect();
    }

    /// Removes the events for which `keep` is false.
    pub fn retain(&mut self, mut keep: impl FnMut(&E) -> bool) {
        self.heap.retain(|entry| keep(&entry.event));
    }

    /// Removes all events.
    pub fn clear(&mut self) {
        self.heap.clear();
    }
}

impl<T: Ord, E> Default for EventQueue<T, E> {
    fn default() -> Self {
        Self { heap: BinaryHeap::new(), pushed: 0 }
    }
}

/// Reversed, because the heap yields its greatest entry first.
impl<T: Ord, E> Ord for Entry<T, E> {
    fn cmp(&self, other: &Self) -> Ordering {
        (&other.at, other.number).cmp(&(&self.at, self.number))
    }
}

impl<T: Ord, E> PartialOrd for Entry<T, E> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T: Ord, E> PartialEq for Entry<T, E> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<T: Ord, E> Eq for Entry<T, E> {}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue() -> EventQueue<u64, char> {
        let mut queue = EventQueue::default();
        for (at, event) in [(9, 'z'), (5, 'c'), (5, 'a'), (1, 'x'), (5, 'b')] {
            queue.push(at, event);
        }
        queue
    }

    fn drain(mut queue: EventQueue<u64, char>) -> String {
        std::iter::from_fn(|| queue.pop()).map(|(_, event)| event).collect()
    }

    #[test]
    fn ties_leave_in_the_order_of_arrival() {
        assert_eq!(drain(queue()), "xcabz");
        let mut queue = queue();
        queue.retain(|event| *event != 'a');
        assert_eq!(drain(queue), "xcbz");
    }

    #[test]
    fn moved_events_keep_their_numbers() {
        let mut queue = queue();
        let (_, number, event) = queue.pop_numbered().unwrap();
        queue.push_numbered(5, number, event);
        queue.bring_forward(5);
        assert_eq!(drain(queue), "zcaxb");
    }

    #[test]
    fn only_due_events_are_popped() {
        let mut queue = queue();
        assert_eq!([0, 1, 4].map(|now| queue.pop_due(now)), [None, Some('x'), None]);
        assert_eq!(queue.next_at(), Some(5));
    }
}
