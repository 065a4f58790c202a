//! The time in this member's votes.
//!
//! The agreed time never falls, and leases run on it. If votes carried the bare wall clock, setting
//! the members' clocks back by a day would stop all leases for a day. So while the wall clock is
//! behind the agreed time, a vote continues from the agreed time on the monotonic clock. That runs
//! a little slow, so the wall clock catches up in the end, and no lease ends early.

use quorate_bft as bft;

/// The clock loses one part in so many while it is ahead of the wall clock.
const SLEW: u64 = 16;

/// The agreed time from which votes continue, and the monotonic time at which it was seen.
#[derive(Debug, Default)]
pub(super) struct VoteClock {
    agreed_ms: u64,
    mono_ms: u64,
}

impl VoteClock {
    /// The host's clocks for the engine. `agreed_ms` is the time of the last committed block.
    pub(super) fn read(&mut self, now: bft::Now, agreed_ms: u64) -> bft::Now {
        if agreed_ms > self.at(now.mono_ms) {
            *self = Self { agreed_ms, mono_ms: now.mono_ms };
        }
        bft::Now { wall_ms: now.wall_ms.max(self.at(now.mono_ms)), ..now }
    }

    fn at(&self, mono_ms: u64) -> u64 {
        let elapsed_ms = mono_ms.saturating_sub(self.mono_ms);
        self.agreed_ms.saturating_add(elapsed_ms - elapsed_ms / SLEW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agreed_time_goes_on_after_the_clocks_are_set_back_until_they_catch_up() {
        let mut clock = VoteClock::default();
        let mut agreed_ms = 1_010_000;
        // Each vote becomes the agreed time of the next block.
        let mut vote = |mono_ms: u64| {
            let now = bft::Now { mono_ms, wall_ms: 1_000_000 + mono_ms };
            agreed_ms = clock.read(now, agreed_ms).wall_ms;
            agreed_ms
        };
        let times: Vec<_> = (0..=200).map(|second| vote(second * 1_000)).collect();
        assert_eq!([times[0], times[16], times[200]], [1_010_000, 1_025_000, 1_200_000]);
    }

    #[test]
    fn own_clock_that_was_ahead_alone_leaves_no_trace() {
        let mut clock = VoteClock::default();
        clock.read(bft::Now { mono_ms: 0, wall_ms: 9_000_000 }, 1_000);
        assert_eq!(clock.read(bft::Now { mono_ms: 500, wall_ms: 1_500 }, 1_400).wall_ms, 1_500);
    }
}
