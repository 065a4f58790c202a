//! The store's time, which a step of its wall clock does not move. [`SteadyClock`] has the rules.
//!
//! [`SteadyClock`]: quorate_tikv_placement::SteadyClock

use quorate_tikv_placement::ClockReading;

use super::{Core, PdAgent, State};

impl PdAgent {
    /// For a write that both checks a TTL and sets one: the Unix time of a read, and the seconds by
    /// which a new TTL starts later than that.
    pub fn ttl_swap_time(&self) -> (u64, u64) {
        let now = self.core.wall_clocks();
        let steady = self.core.steady.read();
        let read_ms = steady.earliest_ms(now);
        (read_ms, steady.latest_ms(now).saturating_sub(read_ms).div_ceil(1_000))
    }

    /// The Unix time from which a new TTL counts.
    pub fn ttl_start_ms(&self) -> u64 {
        self.core.steady.read().latest_ms(self.core.wall_clocks())
    }

    /// The Unix time by which a read hides expired keys.
    pub fn ttl_read_ms(&self) -> u64 {
        self.core.steady.read().earliest_ms(self.core.wall_clocks())
    }

    /// The Unix time up to which expired keys may be deleted.
    pub fn ttl_purge_ms(&self) -> u64 {
        self.core.steady.read().proven_ms(self.core.wall_clocks())
    }
}

impl Core {
    pub(super) fn wall_clocks(&self) -> ClockReading {
        ClockReading { elapsed: self.now(), unix_ms: self.clock.unix_millis() }
    }

    /// The monotonic clock, and the steady time in place of the wall clock.
    pub(super) fn clocks(&self) -> ClockReading {
        let now = self.wall_clocks();
        ClockReading { unix_ms: self.steady.read().steady_ms(now), ..now }
    }

    pub(crate) fn unix_seconds(&self) -> u64 {
        self.clocks().unix_ms / 1_000
    }

    /// The Unix time by which a service's claim on the safe point ends.
    pub(crate) fn proven_seconds(&self) -> u64 {
        self.steady.read().proven_ms(self.wall_clocks()) / 1_000
    }

    pub(super) fn review_clock(&self, state: &State) {
        self.steady.write().review(self.wall_clocks(), 1 + state.peers.others.len());
    }
}
