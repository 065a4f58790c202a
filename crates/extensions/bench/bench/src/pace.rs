//! Schedules a client's requests, and records their latencies.
//!
//! A client that waits for each response sends nothing during a stall, and so records one slow
//! request where users would have had thousands (Tene's "coordinated omission"). With a rate, every
//! request has its time on a schedule, and all that are due before the end are sent, however late.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use hdrhistogram::Histogram;

/// The schedule of one client.
#[derive(Debug)]
pub(crate) struct Pace {
    due: Instant,
    /// `None` if the next request is always due at once.
    interval: Option<Duration>,
    end: Instant,
}

impl Pace {
    /// The schedule of client `number` of `clients`, which together send `rate` requests a second.
    pub(crate) fn new(
        begun: Instant,
        lasts: Duration,
        rate: u32,
        number: u32,
        clients: u32,
    ) -> Self {
        let gap = Duration::from_secs(1).checked_div(rate);
        Self {
            due: begun + gap.unwrap_or_default() * number,
            interval: gap.map(|gap| gap * clients),
            end: begun + lasts,
        }
    }

    /// Waits until the next request is due, and returns the instant from which its latency counts.
    /// The lateness of the generator's own timer is excluded.
    pub(crate) async fn next(&mut self) -> Option<Instant> {
        let now = Instant::now();
        let due = self.next_due(now)?;
        if due <= now {
            return Some(due);
        }
        tokio::time::sleep_until(due.into()).await;
        Some(Instant::now().min(due + TIMER_RESOLUTION))
    }

    fn next_due(&mut self, now: Instant) -> Option<Instant> {
        let due = self.interval.map_or(now, |_| self.due);
        self.due += self.interval.unwrap_or_default();
        (due < self.end).then_some(due)
    }
}

/// Tokio rounds a deadline up to a millisecond, and so does the system call under it.
const TIMER_RESOLUTION: Duration = Duration::from_millis(2);

/// The latencies of all clients, in microseconds, to three significant digits.
#[derive(Clone, Debug)]
pub(crate) struct Latencies(Arc<Mutex<Histogram<u64>>>);

impl Latencies {
    pub(crate) fn new() -> Self {
        let histogram =
            Histogram::new_with_max(u32::MAX.into(), 3).expect("these bounds are valid");
        Self(Arc::new(Mutex::new(histogram)))
    }

    pub(crate) fn record(&self, since: Instant) {
        self.record_many(since.elapsed(), 1);
    }

    pub(crate) fn record_many(&self, latency: Duration, count: u64) {
        if count > 0 {
            let micros = latency.as_micros().try_into().unwrap_or(u64::MAX);
            self.histogram().saturating_record_n(micros, count);
        }
    }

    pub(crate) fn sum<'a>(parts: impl IntoIterator<Item = &'a Self>) -> Self {
        let sum = Self::new();
        for part in parts {
            sum.histogram().add(&*part.histogram()).expect("all histograms have the same bounds");
        }
        sum
    }

    pub(crate) fn count(&self) -> u64 {
        self.histogram().len()
    }

    pub(crate) fn quantile_ms(&self, quantile: f64) -> f64 {
        self.histogram().value_at_quantile(quantile) as f64 / 1e3
    }

    fn histogram(&self) -> MutexGuard<'_, Histogram<u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_takes_no_request_off_the_schedule() {
        let begun = Instant::now();
        let second = Duration::from_secs(1);
        let mut paced = Pace::new(begun, second, 10, 1, 4);
        let due = std::iter::from_fn(|| paced.next_due(begun + 9 * second));
        assert!(due.map(|due| (due - begun).as_millis()).eq([100, 500, 900]));
        let mut closed = Pace::new(begun, 2 * second, 0, 1, 4);
        assert_eq!(closed.next_due(begun + second), Some(begun + second));
        assert_eq!(closed.next_due(begun + 9 * second), None);
    }
}
