//! Limits the rate at which compaction writes, by putting its threads to sleep.

use std::{
    num::NonZero,
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use quorate_lsm::RateLimiter;

/// Writes may run this far ahead of the rate.
const BURST: Duration = Duration::from_millis(50);
/// The longest sleep for one write, so that a job soon notices a backlog or a shutdown.
const LONGEST_SLEEP: Duration = Duration::from_secs(1);

pub(super) struct SleepingLimiter {
    bytes_per_second: NonZero<u64>,
    /// The time at which the rate allows all writes so far.
    paid_at: Mutex<Instant>,
}

impl SleepingLimiter {
    pub(super) fn new(bytes_per_second: NonZero<u64>) -> Self {
        Self { bytes_per_second, paid_at: Mutex::new(Instant::now()) }
    }

    fn delay(&self, bytes: usize, now: Instant) -> Duration {
        let nanos = (bytes as u64).saturating_mul(1_000_000_000) / self.bytes_per_second;
        let mut paid_at = self.paid_at.lock();
        let debt = paid_at.saturating_duration_since(now) + Duration::from_nanos(nanos);
        let debt = debt.min(BURST + LONGEST_SLEEP);
        *paid_at = now + debt;
        debt.saturating_sub(BURST)
    }
}

impl RateLimiter for SleepingLimiter {
    fn wait(&self, bytes: usize) {
        thread::sleep(self.delay(bytes, Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_keeps_its_rate_and_saves_no_credit() {
        let limiter = SleepingLimiter::new(NonZero::new(1_000_000).unwrap());
        let begun = Instant::now() + Duration::from_hours(1);
        let ended = (0..300).fold(begun, |now, _| now + limiter.delay(10_000, now));
        assert_eq!(ended - begun + BURST, Duration::from_secs(3));
        assert_eq!(limiter.delay(1 << 30, ended), LONGEST_SLEEP);
    }
}
