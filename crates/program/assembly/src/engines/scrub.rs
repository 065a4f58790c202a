//! The task `scrub`: verifies each engine's files once an interval, at an even pace. The engine
//! records damage as if a read had met it, so the member or store reports and repairs it as usual.

use std::time::Duration;

use anyhow::Context;
use quorate_lsm::{LsmMonitor, Scrub};
use quorate_tasks::{Moment, Runtime, Task};

/// The pause between two steps. An interval that is shorter than 100 of them shortens it.
const PAUSE: Duration = Duration::from_secs(1);
const SHORTEST_PAUSE: Duration = Duration::from_millis(50);
/// The bounds of one step's reads.
const SMALLEST_STEP_BYTES: u64 = 1 << 20;
const LARGEST_STEP_BYTES: u64 = 64 << 20;

struct EngineScrub {
    engine: &'static str,
    monitor: LsmMonitor,
    position: Scrub,
    /// The time up to which the reads so far keep the pace.
    paid_until: Moment,
}

/// An `interval` of zero turns the scrub off.
pub(super) fn start(
    runtime: &Runtime,
    engines: Vec<(&'static str, LsmMonitor)>,
    interval: Duration,
) -> anyhow::Result<Option<Task>> {
    if interval.is_zero() {
        return Ok(None);
    }
    let first = u16::try_from(runtime.random() % 1000)?;
    let begin = |(engine, monitor)| {
        let position = Scrub::starting_at(first);
        EngineScrub { engine, monitor, position, paid_until: runtime.now() }
    };
    let mut scrubs: Vec<_> = engines.into_iter().map(begin).collect();
    let pause = (interval / 100).clamp(SHORTEST_PAUSE, PAUSE);
    let clock = runtime.clone();
    let step = move || scrubs.iter_mut().for_each(|scrub| scrub.step(interval, clock.now()));
    runtime.repeat("scrub", pause, step).map(Some).context("start a thread")
}

impl EngineScrub {
    fn step(&mut self, interval: Duration, now: Moment) {
        let engine = self.engine;
        let total = self.monitor.disk_bytes();
        let elapsed = now.since(self.paid_until);
        let Some(due) = due_bytes(total, elapsed, interval) else { return };
        let read = self.monitor.scrub(&mut self.position, due).unwrap_or_else(|error| {
            tracing::warn!(engine, %error, "the scrub could not read a file");
            due
        });
        // A step ends at an index block, so it may read ahead of the pace.
        let ahead = interval.as_millis() * u128::from(read.saturating_sub(due)) / u128::from(total);
        self.paid_until = now + Duration::from_millis(ahead.try_into().unwrap_or(0));
    }
}

/// The share of `total` bytes that is due after `elapsed`, once that is worth a step.
fn due_bytes(total: u64, elapsed: Duration, interval: Duration) -> Option<u64> {
    let due = u128::from(total) * elapsed.as_millis() / interval.as_millis().max(1);
    let due = u64::try_from(due).unwrap_or(u64::MAX).min(LARGEST_STEP_BYTES);
    (due >= total.clamp(1, SMALLEST_STEP_BYTES)).then_some(due)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scrub_spreads_its_reads_over_the_interval() {
        let due = |total, seconds| {
            due_bytes(total, Duration::from_secs(seconds), Duration::from_secs(1_024))
        };
        assert_eq!([due(1 << 29, 1), due(1 << 29, 4)], [None, Some(2 << 20)]);
        assert_eq!([due(0, 5_000), due(100, 1_000), due(100, 1_024)], [None, None, Some(100)]);
        assert_eq!(due(1 << 40, 1), Some(LARGEST_STEP_BYTES));
    }
}
