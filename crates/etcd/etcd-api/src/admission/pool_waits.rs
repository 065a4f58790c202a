//! What the reads that wait for the pool of all clients learn from those before them.
//!
//! Their calls hold memory of that pool too. So the length of their queue follows the size of the
//! responses, and a queue that stands still is shortened at once and not by one read in each wait.

use parking_lot::Mutex;

/// The outcomes of the latest waits.
#[derive(Debug, Default)]
pub(crate) struct PoolWaits(Mutex<Outcomes>);

#[derive(Debug, Default)]
struct Outcomes {
    wanted_bytes: usize,
    timeouts: u64,
    /// No response was completed since the last timeout.
    is_stalled: bool,
}

/// The moment at which a read has asked for memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival(u64);

impl PoolWaits {
    pub(crate) fn arrival(&self) -> Arrival {
        Arrival(self.0.lock().timeouts)
    }

    /// The memory of the last response that was completed, or that found no room.
    pub(crate) fn wanted_bytes(&self) -> usize {
        self.0.lock().wanted_bytes
    }

    /// Notes that there is no room for `bytes`. Returns whether the read may wait for it: not if it
    /// has been behind one that waited in vain, and nothing has moved since.
    pub(crate) fn may_wait(&self, arrival: Arrival, bytes: usize) -> bool {
        let mut outcomes = self.0.lock();
        outcomes.wanted_bytes = bytes;
        !outcomes.is_stalled || arrival.0 == outcomes.timeouts
    }

    pub(crate) fn note_timeout(&self) {
        let mut outcomes = self.0.lock();
        outcomes.timeouts += 1;
        outcomes.is_stalled = true;
    }

    /// Notes a complete response that has got `bytes` of the pool.
    pub(crate) fn note_served(&self, bytes: usize) {
        let mut outcomes = self.0.lock();
        outcomes.wanted_bytes = bytes;
        outcomes.is_stalled = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_behind_a_timeout_wait_again_once_one_is_served() {
        let waits = PoolWaits::default();
        let early = waits.arrival();
        waits.note_timeout();
        assert!(!waits.may_wait(early, 7) && waits.may_wait(waits.arrival(), 8));
        assert_eq!(waits.wanted_bytes(), 8);
        waits.note_served(9);
        assert_eq!(waits.wanted_bytes(), 9);
        assert!(waits.may_wait(early, 7));
    }
}
