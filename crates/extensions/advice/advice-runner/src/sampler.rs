//! This member's vitals: differences of the counters behind `/metrics`, and its status.

#![allow(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    reason = "counts become statistics"
)]

use std::{collections::BTreeMap, path::Path};

use quorate_advice::{LatencyBuckets, LinkVitals, Series, SeriesSample, Vitals};
use quorate_etcd_api::{
    backend::Backend,
    metrics::{Histogram, Metrics, process_cpu_seconds, process_resident_bytes},
};
use quorate_etcd_server::RaftMetrics;
use quorate_tasks::Moment;

use crate::MemberAdviser;

/// A sync that has not ended counts with its age from here on, in seconds.
const HANGS_FROM: f64 = 0.5;
/// A shorter time gives no rate, in seconds. The first tick follows the start at once, and CPU time
/// comes in steps of 10 ms.
const RATE_FROM: f64 = 0.5;

/// A histogram's buckets, and the sum of its values.
#[derive(Debug, Default)]
struct Observations {
    buckets: LatencyBuckets,
    sum: f64,
}

impl Observations {
    fn add(&mut self, histogram: &Histogram) {
        self.buckets.add(histogram.fine_buckets());
        self.sum += histogram.sum();
    }

    fn since(&self, earlier: &Self) -> Self {
        Self { buckets: self.buckets.since(&earlier.buckets), sum: self.sum - earlier.sum }
    }

    fn mean(&self) -> f64 {
        let count = self.buckets.count();
        if count > 0.0 { self.sum / count } else { f64::NAN }
    }
}

/// The counters at one moment.
#[derive(Debug)]
pub(crate) struct Counters {
    at: Moment,
    reads: Observations,
    writes: Observations,
    fsyncs: Observations,
    batches: Observations,
    /// The totals of the series that are rates.
    totals: [(Series, f64); 6],
    /// The bytes that were sent to each peer.
    sent: BTreeMap<u64, u64>,
}

impl Counters {
    pub(crate) fn read(adviser: &MemberAdviser, metrics: &Metrics) -> Self {
        let handle = &adviser.handle;
        let [mut reads, mut writes, mut fsyncs, mut batches] =
            std::array::from_fn(|_| Observations::default());
        for ([kind, _], took) in metrics.request_seconds.series() {
            match kind.as_str() {
                "Range" | "ReadonlyTxn" => reads.add(took),
                _ => writes.add(took),
            }
        }
        fsyncs.add(&metrics.wal_fsync_seconds);
        batches.add(&metrics.registry.group::<RaftMetrics>().batch_entries);
        let sent: BTreeMap<_, _> =
            metrics.peers().iter().map(|(id, peer)| (*id, peer.sent_bytes.get())).collect();
        let totals = [
            (Series::SentBytes, sent.values().sum::<u64>() as f64),
            (Series::Errors, metrics.calls_failed() as f64),
            (Series::CpuShare, of_process(adviser, process_cpu_seconds).unwrap_or(f64::NAN)),
            // The first election since the start is no change.
            (Series::Elections, metrics.leader_changes_seen.get().saturating_sub(1) as f64),
            // Entries that a member applies while it catches up are not current load.
            (
                Series::Commits,
                if handle.serves() { handle.status().commit_index as f64 } else { f64::NAN },
            ),
            (Series::RegionRequests, adviser.region_requests.get().map_or(0, |it| it()) as f64),
        ];
        Self { at: adviser.runtime.now(), reads, writes, fsyncs, batches, totals, sent }
    }

    /// The vitals since these counters were read, and the writes of that time. Reads them again.
    pub(crate) fn advance(
        &mut self,
        adviser: &MemberAdviser,
        metrics: &Metrics,
        data_dir: &Path,
    ) -> (Vitals, LatencyBuckets) {
        let handle = &adviser.handle;
        let earlier = std::mem::replace(self, Self::read(adviser, metrics));
        let seconds = self.at.since(earlier.at).as_secs_f64().max(1e-3);
        let reads = self.reads.since(&earlier.reads);
        let writes = self.writes.since(&earlier.writes);
        let fsyncs = self.fsyncs.since(&earlier.fsyncs);
        let batches = self.batches.since(&earlier.batches);
        let status = handle.status();
        let host = handle.host();
        let links = links(metrics, &earlier.sent, seconds);
        let hangs_for =
            host.log_busy_for().map(|it| it.as_secs_f64()).filter(|it| *it >= HANGS_FROM);
        let known = links.iter().filter(|link| link.is_connected && link.round_trip > 0.0);
        let round_trips: Vec<_> = known.map(|link| f64::from(link.round_trip)).collect();
        let amount = |bytes: Option<u64>| bytes.map_or(f64::NAN, |bytes| bytes as f64);
        let figures = [
            (Series::Writes, writes.buckets.count() / seconds),
            (Series::Reads, reads.buckets.count() / seconds),
            (Series::WriteP50, writes.buckets.quantile(0.5)),
            (Series::WriteP99, writes.buckets.quantile(0.99)),
            (Series::WriteMean, writes.mean()),
            (Series::ReadP50, reads.buckets.quantile(0.5)),
            (Series::ReadP99, reads.buckets.quantile(0.99)),
            (Series::FsyncP50, fsyncs.buckets.quantile(0.5)),
            (Series::FsyncP99, fsyncs.buckets.quantile(0.99)),
            (Series::FsyncMean, fsyncs.mean().max(hangs_for.unwrap_or(f64::NAN))),
            (Series::Batches, batches.buckets.count() / seconds),
            (Series::BatchEntries, batches.mean()),
            (Series::MemoryBytes, amount(of_process(adviser, process_resident_bytes))),
            (Series::DataBytes, status.db_size_bytes as f64),
            (Series::QuotaShare, status.db_size_bytes as f64 / status.quota_bytes as f64),
            (Series::Connections, metrics.transport.connections.get() as f64),
            (Series::Watchers, handle.watches().stats().watchers as f64),
            (Series::RoundTrip, round_trips.iter().sum::<f64>() / round_trips.len() as f64),
            (Series::ApplyLag, status.commit_index.saturating_sub(status.applied_index) as f64),
            (Series::Pending, metrics.proposals_pending.get() as f64),
            (Series::DiskFreeBytes, amount(host.vfs.free_bytes(data_dir))),
        ];
        let rates = self
            .totals
            .iter()
            .zip(earlier.totals)
            .map(|((series, total), (_, before))| (*series, rate(total - before, seconds)));
        let mut sample = SeriesSample::default();
        figures.into_iter().chain(rates).for_each(|(series, value)| sample.set(series, value));
        let vitals = Vitals {
            sample,
            links,
            commit: status.commit_index,
            applied: status.applied_index,
            // Only an adviser of release 0.1.4 reads them.
            faults: [status.errors, status.warnings].concat(),
            is_damaged: handle.is_damaged(),
            ..Vitals::default()
        };
        (vitals, writes.buckets)
    }
}

/// A figure of the operating system's process, which a simulated member does not have.
fn of_process<T>(adviser: &MemberAdviser, read: fn() -> Option<T>) -> Option<T> {
    if adviser.runtime.is_simulated() { None } else { read() }
}

/// A total may fall: a peer that is removed takes its counts along.
fn rate(growth: f64, seconds: f64) -> f64 {
    if seconds < RATE_FROM { f64::NAN } else { growth.clamp(0.0, f64::MAX) / seconds }
}

/// The current state of the connections, with the rates of the `last` tick.
pub(crate) fn links_now(metrics: &Metrics, last: &[LinkVitals]) -> Vec<LinkVitals> {
    let mut links = links(metrics, &BTreeMap::new(), 1.0);
    for link in &mut links {
        link.sent_bytes =
            last.iter().find(|it| it.peer == link.peer).map_or(0.0, |it| it.sent_bytes);
    }
    links
}

fn links(metrics: &Metrics, sent_before: &BTreeMap<u64, u64>, seconds: f64) -> Vec<LinkVitals> {
    let links = metrics.peers().into_iter().map(|(peer, seen)| LinkVitals {
        peer,
        is_connected: seen.active.get() > 0,
        round_trip: seen.round_trip_ns.get() as f32 / 1e9,
        jitter: seen.jitter_ns.get() as f32 / 1e9,
        late_share: seen.late_ppm.get() as f32 / 1e6,
        sent_bytes: sent_before
            .get(&peer)
            .map_or(0, |before| seen.sent_bytes.get().saturating_sub(*before))
            as f32
            / seconds as f32,
    });
    links.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moment_after_the_start_and_unknown_totals_give_no_rate() {
        let rates = [rate(0.01, 0.001), rate(f64::NAN, 1.0), rate(-5.0, 1.0), rate(6.0, 2.0)];
        assert_eq!(format!("{rates:?}"), "[NaN, NaN, 0.0, 3.0]");
    }
}
