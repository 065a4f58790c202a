//! A member's last hour: differences of the counters behind `/metrics`, and the leader changes.
//!
//! Times count from the opening of the console. An undefined value, such as the latency of no
//! requests, is NaN, and `null` in JSON.

#![allow(clippy::cast_precision_loss, reason = "counts become points of plots")]

use std::{collections::VecDeque, time::Duration};

use quorate_duties::LatencyBuckets;
use quorate_etcd_api::{
    backend::Status,
    metrics::{Metrics, process_cpu_seconds, process_resident_bytes},
};
use quorate_etcd_server::RaftMetrics;
use serde_json::{Value, json};

use crate::{hex, workload::TikvCounts};

/// The minimum interval between samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// An hour of samples at that interval.
const SAMPLES_MAX: usize = 720;
/// The number of leader changes that are kept.
const REIGNS_MAX: usize = 128;

/// Computes a figure from the counts of one interval.
type Figure = fn(&Counts) -> f64;

/// The figures of a sample. Rates are per second, latencies in seconds.
const FIGURES: [(&str, Figure); 23] = [
    ("fsync_p99", |it| it.fsyncs.quantile(0.99)),
    ("fsync_p50", |it| it.fsyncs.quantile(0.5)),
    ("writes", |it| it.writes.count() / it.seconds),
    ("write_p50", |it| it.writes.quantile(0.5)),
    ("write_p99", |it| it.writes.quantile(0.99)),
    ("reads", |it| it.reads.count() / it.seconds),
    ("read_p50", |it| it.reads.quantile(0.5)),
    ("read_p99", |it| it.reads.quantile(0.99)),
    ("batch_entries", |it| it.entries / it.batches.count()),
    ("batches", |it| it.batches.count() / it.seconds),
    ("sent_bytes", |it| it.sent_bytes / it.seconds),
    ("saved_share", |it| it.saved_bytes / (it.saved_bytes + it.sent_bytes)),
    ("errors", |it| it.errors / it.seconds),
    ("cpu_share", |it| it.cpu_seconds / it.seconds),
    ("memory_bytes", |it| it.levels.memory_bytes),
    ("data_bytes", |it| it.levels.data_bytes),
    ("quota_share", |it| it.levels.data_bytes / it.levels.given.quota_bytes as f64),
    ("connections", |it| it.levels.connections),
    ("watchers", |it| it.levels.given.watchers as f64),
    ("tikv_reads", |it| it.levels.given.tikv.reads / it.seconds),
    ("tikv_writes", |it| it.levels.given.tikv.writes / it.seconds),
    ("tikv_errors", |it| it.levels.given.tikv.errors / it.seconds),
    ("tikv_p99", |it| it.levels.given.tikv.p99.unwrap_or(f64::NAN)),
];

/// A sample's inputs other than the status and the metrics.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Readings {
    pub(crate) watchers: usize,
    pub(crate) quota_bytes: u64,
    /// Since the last sample.
    pub(crate) tikv: TikvCounts,
}

/// Rings of samples and of leaders, oldest first.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The counters at the last sample.
    counted: Counts,
    samples: VecDeque<(Duration, [f64; FIGURES.len()])>,
    reigns: VecDeque<Reign>,
    /// It takes the place of [`SAMPLE_INTERVAL`].
    interval: Option<Duration>,
}

/// A period with one leader, or with none.
#[derive(Debug)]
struct Reign {
    since: Duration,
    term: u64,
    leader: Option<u64>,
}

impl History {
    pub(crate) fn sample_every_second(&mut self) {
        self.interval = Some(Duration::from_secs(1));
    }

    /// Notes a new leader, and takes a sample if one is due. Only then is `read` called.
    pub(crate) fn note(
        &mut self,
        now: Duration,
        status: &Status,
        metrics: &Metrics,
        read: impl FnOnce() -> Readings,
    ) {
        let term = status.raft_term;
        let leader = status.leader;
        let goes_on =
            |last: &Reign| last.leader == leader && (leader.is_none() || last.term == term);
        if !self.reigns.back().is_some_and(goes_on) {
            push(&mut self.reigns, Reign { since: now, term, leader }, REIGNS_MAX);
        }
        let sampled = self.samples.back().map_or(Duration::ZERO, |(at, _)| *at);
        if now >= sampled + self.interval.unwrap_or(SAMPLE_INTERVAL) {
            let levels = Levels {
                memory_bytes: process_resident_bytes().map_or(f64::NAN, |bytes| bytes as f64),
                data_bytes: status.db_size_bytes as f64,
                connections: metrics.transport.connections.get() as f64,
                given: read(),
            };
            let counted = Counts { levels, ..Counts::read(now, metrics) };
            let interval = counted.since(&self.counted);
            let figures = FIGURES.map(|(_, figure)| rounded(figure(&interval)));
            push(&mut self.samples, (now, figures), SAMPLES_MAX);
            self.counted = counted;
        }
    }

    /// The samples of the last `span`: a list for each figure, and one of their ages in seconds.
    pub(crate) fn samples(&self, now: Duration, span: Duration) -> Value {
        let recent = || self.samples.iter().filter(|(at, _)| now.saturating_sub(*at) <= span);
        let ages: Value =
            recent().map(|(at, _)| rounded(now.saturating_sub(*at).as_secs_f64())).collect();
        let column = |index: usize| {
            recent().map(|(_, figures)| figures.get(index).copied()).collect::<Value>()
        };
        let columns = FIGURES.iter().enumerate().map(|(index, (name, _))| (*name, column(index)));
        columns.chain([("ages", ages)]).collect()
    }

    /// The figures of the newest sample, by name.
    pub(crate) fn latest(&self) -> Value {
        let figures = self.samples.back().into_iter().flat_map(|(_, figures)| *figures);
        FIGURES.iter().map(|(name, _)| *name).zip(figures).collect()
    }

    /// The 99th percentile in the newest sample that saw a sync.
    pub(crate) fn latest_fsync(&self) -> Option<f64> {
        self.samples.iter().map(|(_, [fsync_p99, ..])| *fsync_p99).rfind(|took| !took.is_nan())
    }

    /// The recent leaders, each with the seconds since it took over.
    pub(crate) fn reigns(&self, now: Duration) -> Value {
        let row = |reign: &Reign| {
            let age = now.saturating_sub(reign.since).as_secs_f64();
            json!({ "age": age, "term": reign.term.to_string(), "leader": reign.leader.map(hex) })
        };
        self.reigns.iter().map(row).collect()
    }
}

fn push<T>(ring: &mut VecDeque<T>, item: T, len_max: usize) {
    if ring.len() == len_max {
        ring.pop_front();
    }
    ring.push_back(item);
}

/// Four significant digits keep the JSON short.
pub fn rounded(figure: f64) -> f64 {
    format!("{figure:.3e}").parse().unwrap_or(f64::NAN)
}

/// The counts over a period.
#[derive(Debug, Default)]
struct Counts {
    seconds: f64,
    reads: LatencyBuckets,
    writes: LatencyBuckets,
    fsyncs: LatencyBuckets,
    batches: LatencyBuckets,
    entries: f64,
    sent_bytes: f64,
    saved_bytes: f64,
    errors: f64,
    cpu_seconds: f64,
    levels: Levels,
}

/// Gauges read at the end of the period, which are not differenced.
#[derive(Clone, Copy, Debug, Default)]
struct Levels {
    memory_bytes: f64,
    data_bytes: f64,
    connections: f64,
    given: Readings,
}

impl Counts {
    fn read(now: Duration, metrics: &Metrics) -> Self {
        let mut counts = Self {
            seconds: now.as_secs_f64(),
            entries: metrics.registry.group::<RaftMetrics>().batch_entries.sum(),
            errors: metrics.calls_failed() as f64,
            cpu_seconds: process_cpu_seconds().unwrap_or(f64::NAN),
            ..Self::default()
        };
        for ([kind, _], took) in metrics.request_seconds.series() {
            match kind.as_str() {
                "Range" | "ReadonlyTxn" => counts.reads.add(took.buckets()),
                _ => counts.writes.add(took.buckets()),
            }
        }
        counts.fsyncs.add(metrics.wal_fsync_seconds.buckets());
        counts.batches.add(metrics.registry.group::<RaftMetrics>().batch_entries.buckets());
        for (_, peer) in metrics.peers() {
            counts.sent_bytes += peer.sent_bytes.get() as f64;
            counts.saved_bytes += peer.saved_bytes.get() as f64;
        }
        counts
    }

    fn since(&self, earlier: &Self) -> Self {
        Self {
            seconds: self.seconds - earlier.seconds,
            reads: self.reads.since(&earlier.reads),
            writes: self.writes.since(&earlier.writes),
            fsyncs: self.fsyncs.since(&earlier.fsyncs),
            batches: self.batches.since(&earlier.batches),
            entries: self.entries - earlier.entries,
            errors: self.errors - earlier.errors,
            cpu_seconds: self.cpu_seconds - earlier.cpu_seconds,
            levels: self.levels,
            // The sum drops when a peer is removed.
            sent_bytes: (self.sent_bytes - earlier.sent_bytes).max(0.0),
            saved_bytes: (self.saved_bytes - earlier.saved_bytes).max(0.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_tells_of_its_own_interval_only() {
        let mut history = History::default();
        let metrics = Metrics::default();
        for (interval, puts, micros) in [(1, 100, 200), (2, 10, 3000), (3, 0, 0)] {
            let took = Duration::from_micros(micros);
            for _ in 0..puts {
                metrics.request_seconds.feed(["Put", "true"], |it| it.observe(took));
            }
            history.note(
                SAMPLE_INTERVAL * interval,
                &Status::default(),
                &metrics,
                Readings::default,
            );
        }
        let told = history.samples(SAMPLE_INTERVAL * 3, Duration::MAX);
        assert_eq!(told["ages"], json!([10.0, 5.0, 0.0]));
        assert_eq!(told["writes"], json!([20.0, 2.0, 0.0]));
        assert_eq!(told["write_p50"], json!([0.000_187_5, 0.003, null]));
    }

    #[test]
    fn the_history_keeps_an_hour_and_the_last_leaders() {
        let mut history = History::default();
        let metrics = Metrics::default();
        for second in 0..=7200 {
            let status = Status { raft_term: second, leader: Some(1), ..Status::default() };
            history.note(Duration::from_secs(second), &status, &metrics, Readings::default);
        }
        assert_eq!((history.samples.len(), history.reigns.len()), (SAMPLES_MAX, REIGNS_MAX));
        assert_eq!(history.samples[0].0, Duration::from_hours(1) + SAMPLE_INTERVAL);
    }
}
