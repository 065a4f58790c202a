//! The three kinds of metric, each updated without a lock.

use std::{
    sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// A number that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds one.
    pub fn increment(&self) {
        self.add(1);
    }

    /// Adds `count`.
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    /// Raises the counter to a sum that is kept elsewhere.
    pub fn raise_to(&self, sum: u64) {
        self.0.fetch_max(sum, Relaxed);
    }

    /// The sum so far.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// A number that goes up and down.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    /// Sets the value.
    pub fn set(&self, value: i64) {
        self.0.store(value, Relaxed);
    }

    /// Adds `difference`, which may be negative.
    pub fn add(&self, difference: i64) {
        self.0.fetch_add(difference, Relaxed);
    }

    /// Applies the change of one of its summands from `from` to `to`.
    pub fn shift(&self, from: usize, to: usize) {
        if from != to {
            self.add((to as u64).wrapping_sub(from as u64).cast_signed());
        }
    }

    /// The current value.
    pub fn get(&self) -> i64 {
        self.0.load(Relaxed)
    }
}

/// A distribution of durations or sizes.
#[derive(Debug)]
pub struct Histogram {
    /// Upper bounds, ascending, each with the number of observations between it and the one before.
    buckets: Vec<(f64, AtomicU64)>,
    /// The number of leading buckets that `/metrics` leaves out.
    unlisted: usize,
    /// The number of consecutive entries that make one bucket, except in `fine_buckets`.
    parts: usize,
    over: AtomicU64,
    /// The bits of a floating-point number: times to live soon add up to more nanoseconds than an
    /// integer holds.
    sum: AtomicU64,
    units_per_second: f64,
}

impl Histogram {
    /// Buckets of twice the length each, the first up to `first`, in seconds.
    pub fn doubling(first: f64, count: i32) -> Self {
        Self::with_bounds((0..count).map(|at| first * 2f64.powi(at)))
    }

    /// Doubling buckets from 1 ms on, and five below them that `/metrics` leaves out. Each has
    /// eight [fine](Self::fine_buckets) ones.
    pub fn of_latency() -> Self {
        let uppers = (0..19).map(|at| 0.001 / 32.0 * 2f64.powi(at));
        let parts = |upper: f64| (9..=16).map(move |part| upper * f64::from(part) / 16.0);
        Self { unlisted: 5, parts: 8, ..Self::with_bounds(uppers.flat_map(parts)) }
    }

    /// Buckets with these upper bounds, ascending, in seconds.
    pub fn with_bounds(bounds: impl IntoIterator<Item = f64>) -> Self {
        let buckets = bounds.into_iter().map(|bound| (bound, AtomicU64::new(0))).collect();
        Self {
            buckets,
            unlisted: 0,
            parts: 1,
            over: AtomicU64::new(0),
            sum: AtomicU64::new(0),
            units_per_second: 1.0,
        }
    }

    /// The same, with bounds and sum that mean milliseconds.
    #[must_use]
    pub fn in_milliseconds(self) -> Self {
        Self { units_per_second: 1000.0, ..self }
    }

    /// Records one duration.
    pub fn observe(&self, duration: Duration) {
        self.observe_times(duration, 1);
    }

    /// Records the same duration `times` times.
    pub fn observe_times(&self, duration: Duration, times: u32) {
        self.add(duration.as_secs_f64() * self.units_per_second, times);
    }

    /// Records one size, where the bounds are sizes.
    pub fn observe_size(&self, size: u64) {
        self.add(u32::try_from(size).unwrap_or(u32::MAX).into(), 1);
    }

    fn add(&self, units: f64, times: u32) {
        let bucket = self.buckets.get(self.buckets.partition_point(|(bound, _)| *bound < units));
        bucket.map_or(&self.over, |(_, count)| count).fetch_add(times.into(), Relaxed);
        let sum = units * f64::from(times);
        let mut bits = self.sum.load(Relaxed);
        let added = |bits| (f64::from_bits(bits) + sum).to_bits();
        while let Err(now) = self.sum.compare_exchange_weak(bits, added(bits), Relaxed, Relaxed) {
            bits = now;
        }
    }

    /// Upper bounds, each with the number of durations up to it, and the number of all.
    pub(super) fn cumulative(&self) -> (Vec<(f64, u64)>, u64) {
        let mut sum = 0;
        let buckets = self.bounded().map(|(bound, count)| {
            sum += count;
            (bound, sum)
        });
        let mut buckets: Vec<_> = buckets.collect();
        buckets.drain(..self.unlisted);
        (buckets, sum + self.over.load(Relaxed))
    }

    /// Upper bounds, each with the number of durations between it and the one before. The last is
    /// infinite.
    pub fn buckets(&self) -> impl Iterator<Item = (f64, u64)> {
        self.bounded().chain([(f64::INFINITY, self.over.load(Relaxed))])
    }

    fn bounded(&self) -> impl Iterator<Item = (f64, u64)> {
        self.buckets.chunks(self.parts).map(|parts| {
            parts
                .iter()
                .fold((0.0, 0), |(_, sum), (bound, count)| (*bound, sum + count.load(Relaxed)))
        })
    }

    /// The same as [`buckets`](Self::buckets), at full resolution.
    pub fn fine_buckets(&self) -> impl Iterator<Item = (f64, u64)> {
        let bounded = self.buckets.iter().map(|(bound, count)| (*bound, count.load(Relaxed)));
        bounded.chain([(f64::INFINITY, self.over.load(Relaxed))])
    }

    /// The sum of all observations.
    pub fn sum(&self) -> f64 {
        f64::from_bits(self.sum.load(Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finer_buckets_do_not_show_in_the_metrics() {
        let fine = Histogram::of_latency();
        let coarse = Histogram::doubling(0.001, 14);
        for took in [10, 400, 1500].map(Duration::from_micros) {
            fine.observe(took);
            coarse.observe(took);
        }
        assert_eq!(fine.cumulative(), coarse.cumulative());
        assert_eq!((fine.buckets().count(), fine.fine_buckets().count()), (20, 153));
    }

    #[test]
    fn a_histogram_counts_up_to_each_bound() {
        let histogram = Histogram::doubling(0.001, 3);
        for millis in [1, 2, 3, 100] {
            histogram.observe(Duration::from_millis(millis));
        }
        assert_eq!(histogram.cumulative(), (vec![(0.001, 1), (0.002, 2), (0.004, 3)], 4));
        assert!((histogram.sum() - 0.106).abs() < 1e-9);
    }
}
