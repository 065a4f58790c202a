//! A histogram of durations that any thread can add to, without a lock.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The upper bounds of the buckets, in microseconds. One more bucket has none.
const BOUNDS_US: [u32; 19] = [
    10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000,
    500_000, 1_000_000, 2_500_000, 5_000_000, 10_000_000,
];

#[derive(Debug, Default)]
pub(crate) struct Histogram {
    counts: [AtomicU64; BOUNDS_US.len() + 1],
    sum_ns: AtomicU64,
}

impl Histogram {
    pub(crate) fn observe(&self, nanoseconds: u64) {
        let bucket = BOUNDS_US.partition_point(|bound| u64::from(*bound) * 1_000 < nanoseconds);
        if let Some(count) = self.counts.get(bucket) {
            count.fetch_add(1, Relaxed);
        }
        self.sum_ns.fetch_add(nanoseconds, Relaxed);
    }

    /// Each bucket's upper bound in seconds, and the number of durations up to it.
    pub(crate) fn buckets(&self) -> Vec<(f64, u64)> {
        let bounds = BOUNDS_US.iter().map(|bound| f64::from(*bound) / 1e6).chain([f64::INFINITY]);
        let totals = self.counts.iter().scan(0, |total, count| {
            *total += count.load(Relaxed);
            Some(*total)
        });
        bounds.zip(totals).collect()
    }

    #[allow(clippy::cast_precision_loss, reason = "Prometheus's values are floats")]
    pub(crate) fn sum_seconds(&self) -> f64 {
        self.sum_ns.load(Relaxed) as f64 / 1e9
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative_and_include_their_bound() {
        let histogram = Histogram::default();
        for nanoseconds in [0, 10_000, 10_001, 60_000_000_000] {
            histogram.observe(nanoseconds);
        }
        let buckets = histogram.buckets();
        assert_eq!(buckets[..2], [(0.000_01, 2), (0.000_025, 3)]);
        assert_eq!(buckets[18..], [(10.0, 3), (f64::INFINITY, 4)]);
        assert_eq!(histogram.sum_seconds().to_string(), "60.000020001");
    }
}
