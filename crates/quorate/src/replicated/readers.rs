//! Gives waiting reads a turn at the state between two runs.
//!
//! A read never blocks on the state's lock: it takes a ticket, and tries again when it is woken.
//! A busy apply thread would have the lock again by then, so it pauses until the woken reads have
//! tried. The pause is bounded, since a woken future may never be polled.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// The pause for a read that has missed no turn. Each missed one doubles it.
const READ_TURN: Duration = Duration::from_millis(1);
/// The longest pause of the apply thread for reads.
const READ_TURN_MAX: Duration = Duration::from_millis(128);

/// The reads that wait for one group's state.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    turns: Mutex<Turns>,
    tried: Condvar,
}

#[derive(Debug, Default)]
struct Turns {
    /// The number of the next turn.
    next: u64,
    /// The tickets for the next turn, and the longest pause that one of them asks for.
    waiting: usize,
    pause: Duration,
    /// The tickets of the last turn that are still held.
    woken: usize,
}

/// A read's claim to a turn.
pub(crate) struct Ticket<'a> {
    readers: &'a Readers,
    turn: u64,
    pause: Duration,
}

impl Readers {
    /// Takes a ticket for the next turn, before a try at the lock. `last` is this read's previous
    /// ticket, to be dropped after that try.
    pub(crate) fn ticket(&self, last: Option<&Ticket<'_>>) -> Ticket<'_> {
        let mut turns = self.turns.lock();
        let pause = match last {
            Some(last) if last.turn == turns.next => last.pause,
            Some(last) => READ_TURN_MAX.min(2 * last.pause),
            None => READ_TURN,
        };
        (turns.waiting, turns.pause) = (turns.waiting + 1, turns.pause.max(pause));
        Ticket { readers: self, turn: turns.next, pause }
    }

    /// If reads are waiting, calls `wake` and pauses for them. The state must be unlocked.
    pub(super) fn give_turn(&self, wake: impl FnOnce()) {
        let mut turns = self.turns.lock();
        let Turns { next, waiting, pause, .. } = *turns;
        *turns = Turns { next: next + 1, woken: waiting, ..Turns::default() };
        drop(turns);
        if waiting > 0 {
            wake();
            self.tried.wait_while_for(&mut self.turns.lock(), |turns| turns.woken > 0, pause);
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut turns = self.readers.turns.lock();
        if self.turn == turns.next {
            turns.waiting -= 1;
        } else if self.turn + 1 == turns.next {
            turns.woken -= 1;
            if turns.woken == 0 {
                self.readers.tried.notify_one();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missed_read_turns_grow_up_to_a_bound() {
        let readers = Readers::default();
        let mut wakes = 0;
        let mut ticket = readers.ticket(None);
        for _ in 0..10 {
            readers.give_turn(|| ticket = readers.ticket(Some(&ticket)));
        }
        assert_eq!(ticket.pause, READ_TURN_MAX);
        // A read that is never polled again delays one turn only.
        (0..3).for_each(|_| readers.give_turn(|| wakes += 1));
        assert_eq!(wakes, 1);
    }
}
