//! Counting the requests that this store serves, by region.
//!
//! Each serving thread has a shard to itself, so a request takes a lock that only the tick ever
//! contends for, once a window. A region without requests has no entry, and a store without any
//! sends no report.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_sorted::SharedSort;
use quorate_tikv_placement::{
    KeySamples, LOAD_WINDOW, LoadRates, RegionLoadReport, SettingName, StoreLoadReport,
    WINDOW_SAMPLES_MAX,
};
use quorate_tikv_region::RegionId;
use quorate_tikv_store::RegionRoute;

use super::{Core, PdAgent, message::Message};
use crate::config::MERGE_DIVISOR;

/// More threads than these share shards.
const SHARDS: usize = 32;
/// The most regions that one shard tracks in a window.
const METERED_REGIONS_MAX: usize = 16_384;
/// The most regions in a report.
const REPORTED_REGIONS_MAX: usize = 1_024;
/// The most reported regions whose samples are kept, and which can thus be split by load.
const SAMPLED_REGIONS_MAX: usize = 64;
/// A region is contended if one in this many of its requests overlaps another.
const OVERLAP_DIVISOR: u64 = 128;
/// It is also contended if it takes this fraction of a core: reads that never wait don't overlap.
const CORE_DIVISOR: u32 = 4;

/// A region and the version of its range.
type Range = (RegionId, u64);

#[derive(Default)]
struct Tally {
    counts: LoadRates,
    /// A uniform sample of the requests that had a key.
    keys: Vec<Bytes>,
    /// When the last request on this thread ended.
    last_end: Duration,
    /// The requests that began before that.
    overlaps: u64,
    /// The sum of the requests' durations, which shows overlaps between threads.
    in_flight: Duration,
}

impl Tally {
    /// Whether requests competed in a window of this length, so that two leaders would do better.
    fn is_contended(&self, length: Duration) -> bool {
        self.overlaps * OVERLAP_DIVISOR >= self.counts.reads + self.counts.writes
            || self.in_flight > length + length / 4
            || Duration::from_micros(self.counts.cpu_micros) > length / CORE_DIVISOR
    }
}

/// Aligned so that two threads don't share a cache line.
#[derive(Default)]
#[repr(align(128))]
struct Shard(Mutex<ShardState>);

#[derive(Default)]
struct ShardState {
    ranges: BTreeMap<Range, Tally>,
    overflow: LoadRates,
    /// A linear congruential generator. Every shard's begins alike, so a simulation repeats.
    random: u64,
}

#[derive(Default)]
pub(super) struct Meter {
    shards: [Shard; SHARDS],
    window: Mutex<Window>,
}

#[derive(Default)]
struct Window {
    began: Duration,
    samples: BTreeMap<Range, KeySamples>,
    /// The sampled regions that were contended.
    contended: BTreeSet<RegionId>,
    totals: LoadRates,
    was_active: bool,
}

impl Meter {
    fn record(
        &self,
        range: Range,
        counts: LoadRates,
        time: std::ops::Range<Duration>,
        key: impl FnOnce() -> Option<Bytes>,
    ) {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static SHARD: usize = THREADS.fetch_add(1, Relaxed) % SHARDS;
        }
        let Some(shard) = self.shards.get(SHARD.with(|shard| *shard)) else { return };
        let ShardState { ranges, overflow, random } = &mut *shard.0.lock();
        if ranges.len() >= METERED_REGIONS_MAX && !ranges.contains_key(&range) {
            *overflow += counts;
            return;
        }
        let tally = ranges.entry(range).or_default();
        tally.counts += counts;
        tally.overlaps += u64::from(time.start < tally.last_end);
        tally.in_flight += time.end.saturating_sub(time.start);
        tally.last_end = time.end;
        if tally.keys.len() < WINDOW_SAMPLES_MAX {
            tally.keys.extend(key());
            return;
        }
        // Reservoir sampling: the n-th request replaces a sample with the chance of samples / n.
        *random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let slot = (*random >> 32) % (tally.counts.reads + tally.counts.writes).max(1);
        if let Some(sample) = usize::try_from(slot).ok().and_then(|slot| tally.keys.get_mut(slot))
            && let Some(key) = key()
        {
            *sample = key;
        }
    }

    /// Ends the window if it is over, and returns whether its report is worth sending.
    fn end_window(&self, now: Duration) -> Option<(bool, StoreLoadReport)> {
        let mut window = self.window.lock();
        let length = now.saturating_sub(window.began);
        if length < LOAD_WINDOW {
            return None;
        }
        let mut ranges = BTreeMap::<Range, Tally>::new();
        let mut rest = LoadRates::default();
        for shard in &self.shards {
            let mut shard = shard.0.lock();
            rest += std::mem::take(&mut shard.overflow);
            let taken = std::mem::take(&mut shard.ranges);
            drop(shard);
            for (range, tally) in taken {
                let sum = ranges.entry(range).or_default();
                sum.counts += tally.counts;
                sum.overlaps += tally.overlaps;
                sum.in_flight += tally.in_flight;
                sum.keys.extend(tally.keys);
            }
        }
        let length_ms = u64::try_from(length.as_millis()).unwrap_or(u64::MAX);
        let rates = |counts: LoadRates| {
            counts
                .map(|count| count.saturating_mul(1_000).saturating_add(length_ms / 2) / length_ms)
        };
        let mut ranges: Vec<_> = ranges.into_iter().collect();
        ranges.shared_sort_by_key(|(_, tally)| Reverse(tally.counts.load()));
        let mut earlier = std::mem::take(&mut window.samples);
        let mut regions = Vec::new();
        window.totals += rest;
        let sampled = ranges.iter().take(SAMPLED_REGIONS_MAX);
        let contended = sampled.filter(|(_, tally)| tally.is_contended(length));
        window.contended = contended.map(|((region, _), _)| *region).collect();
        for (rank, (range, Tally { counts, keys, .. })) in ranges.into_iter().enumerate() {
            window.totals += counts;
            let mut median = None;
            if rank < SAMPLED_REGIONS_MAX {
                let mut samples = earlier.remove(&range).unwrap_or_default();
                samples.add_window(keys);
                median = samples.median();
                window.samples.insert(range, samples);
            }
            if rank < REPORTED_REGIONS_MAX {
                let (region, version) = range;
                let rates = rates(counts);
                regions.push(RegionLoadReport { region, version, rates, median });
            } else {
                rest += counts;
            }
        }
        window.began = now;
        let is_active = !regions.is_empty();
        let is_news = std::mem::replace(&mut window.was_active, is_active) || is_active;
        Some((is_news, StoreLoadReport { regions, rest: rates(rest) }))
    }
}

impl PdAgent {
    /// Counts a request that this store has served as the region's leader. `key` is called for a
    /// sample of the requests, and gives a boundary at or just before one of the request's keys.
    /// `time` is from its arrival to its answer, by the agent's clock.
    pub fn record_load(
        &self,
        route: RegionRoute,
        counts: LoadRates,
        time: std::ops::Range<Duration>,
        key: impl FnOnce() -> Option<Bytes>,
    ) {
        self.core.meter.record((route.region, route.version), counts, time, key);
    }

    /// The number of requests that this store has served, up to the end of the last window.
    pub fn requests_served(&self) -> u64 {
        let LoadRates { reads, writes, .. } = self.core.served();
        reads.saturating_add(writes)
    }
}

impl Core {
    /// Once a window: reports this store's load, averages all reports, and looks at the disk.
    pub(super) fn tick_load(&self, now: Duration) {
        let Some((is_news, mut report)) = self.meter.end_window(now) else { return };
        let free_bytes = self.free_bytes();
        let contended = std::mem::take(&mut self.meter.window.lock().contended);
        let state = &mut *self.state.lock();
        // A split does nothing for requests that come one by one, and a merge would undo it later.
        let small_bytes = self.setting(state, SettingName::SplitSize) / MERGE_DIVISOR;
        for region in report.regions.iter_mut().filter(|it| !contended.contains(&it.region)) {
            let size = state.table.get(region.region).and_then(|entry| entry.measured.size);
            region.median.take_if(|_| size.is_none_or(|(bytes, _)| bytes <= small_bytes));
        }
        state.peers.free_bytes = free_bytes;
        if is_news {
            for store in state.peers.up() {
                self.send(store, Message::Load(report.clone()));
            }
            state.load.report(self.config.store.id, report, now);
        }
        state.load.average(&state.table, now);
    }

    /// The load that this store has served up to the end of the last window.
    pub(crate) fn served(&self) -> LoadRates {
        self.meter.window.lock().totals
    }

    fn free_bytes(&self) -> Option<u64> {
        let on_disk = self.config.disk.as_ref().and_then(|disk| disk.free_bytes());
        let allowed = self.config.capacity_bytes.map(|it| it.saturating_sub(self.engine_bytes()));
        on_disk.into_iter().chain(allowed).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INSTANT: std::ops::Range<Duration> = Duration::ZERO..Duration::ZERO;
    const READ: LoadRates =
        LoadRates { reads: 1, writes: 0, read_bytes: 0, written_bytes: 0, cpu_micros: 0 };

    #[test]
    fn report_is_bounded_and_loses_no_request() {
        let meter = Meter::default();
        let count = METERED_REGIONS_MAX as u64 + 10;
        for second in 1..=2 {
            for region in 0..count {
                for at in 0..if region < 100 { 200_u8 } else { 1 } {
                    meter.record((RegionId(region), 1), READ, INSTANT, || Some(vec![at].into()));
                }
            }
            let (_, report) = meter.end_window(second * LOAD_WINDOW).unwrap();
            let named: u64 = report.regions.iter().map(|region| region.rates.reads).sum();
            assert_eq!(report.regions.len(), REPORTED_REGIONS_MAX);
            assert_eq!(named + report.rest.reads, count + 100 * 199);
            let medians: Vec<u8> =
                report.regions.iter().filter_map(|it| Some(it.median.as_ref()?[0])).collect();
            assert_eq!(medians.len(), if second == 1 { 0 } else { SAMPLED_REGIONS_MAX });
            assert!(medians.iter().all(|median| (65..135).contains(median)), "{medians:?}");
        }
    }

    #[test]
    fn idle_store_reports_once_and_then_stays_silent() {
        let meter = Meter::default();
        meter.record((RegionId(2), 1), READ, INSTANT, || None);
        let news = [1, 2, 3].map(|second| meter.end_window(second * LOAD_WINDOW).unwrap().0);
        assert_eq!(news, [true, true, false]);
    }
}
