//! A synthetic model of group commit: one queue, one disk and one link, write by write.
//!
//! It stands in for a cluster so that a grid of settings can be measured for comparison. It has the
//! effects that the knobs exist for, with invented constants; it is no model of any product.

use std::collections::VecDeque;

use quorate_advice::LatencyBuckets;
use quorate_advice::tune::{KnobSetting, knobs};
use quorate_random::SplitMix64;

/// The round trip between members, in seconds.
const ROUND_TRIP: f64 = 0.000_3;
/// A limit on operations is enforced in slices of this length, as by Linux's `io.max`.
const SLICE: f64 = 0.1;
/// The upper bound of the first bucket of a member's histogram; each further one is twice as wide,
/// and has eight parts.
const FIRST_BUCKET: f64 = 0.001 / 32.0;
const BUCKETS: i32 = 19;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Disk {
    pub(crate) name: &'static str,
    pub(crate) sync_seconds: f64,
    pub(crate) bytes_per_second: f64,
    pub(crate) syncs_per_second: f64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) name: &'static str,
    pub(crate) writes_per_second: f64,
    pub(crate) bytes: f64,
}

#[derive(Debug)]
pub(crate) struct Model {
    disk: Disk,
    load: Load,
    random: SplitMix64,
    /// The load drifts by 30 % up and down in this many seconds.
    drift_seconds: f64,
    second: f64,
    next_arrival: f64,
    waiting: VecDeque<f64>,
    /// When the last write began, and when it ended.
    last_write: (f64, f64),
    /// The present slice, and the syncs in it.
    slice: (f64, f64),
    /// When the last checkpoint began, until when it shares the disk, and the bytes since.
    checkpoint: (f64, f64, f64),
}

impl Model {
    pub(crate) fn new(disk: Disk, load: Load, drift_seconds: f64, seed: u64) -> Self {
        Self {
            disk,
            load,
            random: SplitMix64::new(seed),
            drift_seconds,
            second: 0.0,
            next_arrival: 0.0,
            waiting: VecDeque::new(),
            last_write: (0.0, 0.0),
            slice: (0.0, 0.0),
            checkpoint: (0.0, 0.0, 0.0),
        }
    }

    fn exponential(&mut self) -> f64 {
        -(((self.random.draw() >> 11) + 1) as f64 / (1u64 << 53) as f64).ln()
    }

    /// Runs one second, and gives the latency of each write that ends in it.
    pub(crate) fn run(&mut self, setting: KnobSetting, mut done: impl FnMut(f64)) {
        let value = |knob, default| setting.value(knob).unwrap_or(default);
        let interval = value(knobs::LOG_SYNC_INTERVAL, 0.0) / 1e3;
        let appends = value(knobs::INFLIGHT_APPENDS, 256.0);
        let entries = |knob, default| value(knob, default) * 1_024.0 / self.load.bytes;
        let per_append =
            value(knobs::BATCH_ENTRIES, 4_096.0).min(entries(knobs::APPEND_SIZE, 1_024.0));
        let window = (appends * per_append).min(entries(knobs::INFLIGHT_SIZE, 16_384.0)).max(1.0);
        let checkpoint_seconds = value(knobs::CHECKPOINT_INTERVAL, 5.0);
        let drift = 0.3 * (self.second / self.drift_seconds * std::f64::consts::TAU).sin();
        let rate = self.load.writes_per_second * (1.0 + drift);
        self.second += 1.0;
        while self.next_arrival < self.second {
            self.waiting.push_back(self.next_arrival);
            self.next_arrival += self.exponential() / rate;
        }
        while let Some(first) = self.waiting.front().copied() {
            // With one append in flight the follower's disk rests for a round trip.
            let free = self.last_write.1 + if appends < 2.0 { ROUND_TRIP } else { 0.0 };
            let mut begin = first.max(free).max(self.last_write.0 + interval);
            let is_spent = self.slice.1 >= self.disk.syncs_per_second * SLICE;
            if is_spent {
                begin = begin.max(self.slice.0 + SLICE);
            }
            if begin >= self.second {
                break;
            }
            if begin >= self.slice.0 + SLICE {
                self.slice = (begin, 0.0);
            }
            self.slice.1 += 1.0;
            let queued = self.waiting.iter().take(window as usize).take_while(|at| **at <= begin);
            let count = queued.count();
            let end = begin + self.write(begin, count as f64, appends, checkpoint_seconds);
            self.last_write = (begin, end);
            self.waiting.drain(..count).for_each(|at| done(end + ROUND_TRIP - at));
        }
    }

    /// The duration of a write. Each append costs CPU, and a checkpoint makes the disk slower while
    /// it writes the changed data.
    fn write(&mut self, begin: f64, count: f64, appends: f64, checkpoint_seconds: f64) -> f64 {
        let Disk { sync_seconds, bytes_per_second, .. } = self.disk;
        let (checkpointed, _, dirty) = self.checkpoint;
        if begin >= checkpointed + checkpoint_seconds {
            self.checkpoint = (begin, begin + 6.0 * sync_seconds + dirty / bytes_per_second, 0.0);
        }
        let bytes = count * self.load.bytes;
        self.checkpoint.2 += bytes;
        let disk = sync_seconds * (0.8 + 0.2 * self.exponential()) + bytes / bytes_per_second;
        let sharing = if begin < self.checkpoint.1 { 3.0 } else { 1.0 };
        disk * sharing + count.min(appends) * 0.000_04
    }

    /// One second as a member's histogram reports it.
    pub(crate) fn observe(&mut self, setting: KnobSetting) -> LatencyBuckets {
        let parts = |upper: f64| (9..=16).map(move |part| (upper * f64::from(part) / 16.0, 0.0));
        let bounds = (0..BUCKETS).map(|nth| FIRST_BUCKET * 2f64.powi(nth)).flat_map(parts);
        let mut buckets: Vec<(f64, f64)> = bounds.chain([(f64::INFINITY, 0.0)]).collect();
        self.run(setting, |latency| {
            let nth = buckets.partition_point(|bucket| bucket.0 < latency);
            if let Some(bucket) = buckets.get_mut(nth) {
                bucket.1 += 1.0;
            }
        });
        LatencyBuckets(buckets)
    }
}
