//! Moving averages of the regions' load.
//!
//! Each second a store reports the rates of the regions that it has served, and every store
//! averages the reports by region. A store's load is the sum over the regions that it leads, so it
//! follows a transfer at once, and the scheduler does not correct the same excess twice.

mod samples;

use std::{collections::BTreeMap, ops::AddAssign, time::Duration};

use bytes::Bytes;
use quorate_tikv_region::{RegionId, StoreId};
use serde::{Deserialize, Serialize};

pub use self::samples::{KeySamples, WINDOW_SAMPLES_MAX};
use crate::{RegionEntry, RegionTable};

/// The time that one report covers, and between two calls of [`LoadTable::average`].
pub const LOAD_WINDOW: Duration = Duration::from_secs(1);
/// A report is valid for this long, unless the next one replaces it.
const REPORT_LIFE_TIME: Duration = Duration::from_millis(2_500);
/// A new window has at least the weight of one in this many.
const AVERAGED_WINDOWS: u64 = 8;
/// An average is trusted after this many windows, of which the first is partial and is dropped.
const WARM_WINDOWS: u64 = 3;
/// Averages are kept in this fraction of a unit.
const SCALE: u64 = 256;
/// This many bytes weigh as much as a request.
const BYTES_PER_UNIT: u64 = 4_096;

/// Requests and their cost: per second, or as a count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadRates {
    /// Requests that change nothing.
    pub reads: u64,
    /// All other requests.
    pub writes: u64,
    /// The size of the reads' responses.
    pub read_bytes: u64,
    /// The size of the keys and values written.
    pub written_bytes: u64,
    /// The time that serving threads spent on the requests.
    pub cpu_micros: u64,
}

impl LoadRates {
    /// The one figure that is balanced. It leaves time out, which also grows while a thread waits
    /// for a core.
    pub fn load(&self) -> u64 {
        let bytes = self.read_bytes.saturating_add(self.written_bytes);
        self.reads.saturating_add(self.writes).saturating_add(bytes / BYTES_PER_UNIT)
    }

    /// Each figure changed by `change`.
    #[must_use]
    pub fn map(self, change: impl Fn(u64) -> u64) -> Self {
        self.zip(self, |value, _| change(value))
    }

    fn zip(self, other: Self, join: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            reads: join(self.reads, other.reads),
            writes: join(self.writes, other.writes),
            read_bytes: join(self.read_bytes, other.read_bytes),
            written_bytes: join(self.written_bytes, other.written_bytes),
            cpu_micros: join(self.cpu_micros, other.cpu_micros),
        }
    }
}

impl AddAssign for LoadRates {
    fn add_assign(&mut self, other: Self) {
        *self = self.zip(other, u64::saturating_add);
    }
}

/// The load that a store has served for one region in one window.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionLoadReport {
    /// The region.
    pub region: RegionId,
    /// The `version` of its epoch, which fixes its range.
    pub version: u64,
    /// Per second.
    pub rates: LoadRates,
    /// The boundary that best halves its requests, if any divides them.
    pub median: Option<Bytes>,
}

/// The load that a store has served in one window.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreLoadReport {
    /// Its busiest regions.
    pub regions: Vec<RegionLoadReport>,
    /// The sum of the others.
    pub rest: LoadRates,
}

/// The moving average of one region.
#[derive(Clone, Debug, Default)]
pub struct RegionLoad {
    version: u64,
    scaled: LoadRates,
    windows: u64,
    /// Its load before its range changed.
    former_load: u64,
    pub(crate) median: Option<Bytes>,
}

impl RegionLoad {
    /// Per second.
    pub fn rates(&self) -> LoadRates {
        self.scaled.map(|value| value.saturating_add(SCALE / 2) / SCALE)
    }

    /// The load that may be missing from the average or wrongly in it; `None` once it is trusted.
    pub(crate) fn doubt(&self, entry: &RegionEntry) -> Option<u64> {
        let is_warm =
            self.windows >= WARM_WINDOWS && self.version == entry.descriptor.epoch.version;
        (!is_warm).then(|| self.former_load.max(self.rates().load()))
    }

    fn add_window(&mut self, rates: LoadRates, median: Option<Bytes>) {
        let weight = self.windows.clamp(1, AVERAGED_WINDOWS);
        let blend = |old: u64, new: u64| {
            (old - old.div_ceil(weight)).saturating_add(new.saturating_mul(SCALE) / weight)
        };
        self.scaled = self.scaled.zip(rates, blend);
        (self.windows, self.median) = (self.windows + 1, median);
    }
}

/// The load of all regions that have any.
#[derive(Clone, Debug, Default)]
pub struct LoadTable {
    /// Each store's last report, with its arrival.
    reports: BTreeMap<StoreId, (Duration, StoreLoadReport)>,
    regions: BTreeMap<RegionId, RegionLoad>,
}

impl LoadTable {
    /// Records a store's report.
    pub fn report(&mut self, store: StoreId, report: StoreLoadReport, now: Duration) {
        self.reports.insert(store, (now, report));
    }

    /// Adds the standing reports to the averages. Call it once a [`LOAD_WINDOW`].
    pub fn average(&mut self, table: &RegionTable, now: Duration) {
        self.reports.retain(|_, (arrival, _)| now < *arrival + REPORT_LIFE_TIME);
        // Two stores report a region whose leader has moved during the window.
        let mut window: BTreeMap<RegionId, (LoadRates, Option<Bytes>)> = BTreeMap::new();
        for report in self.reports.values().flat_map(|(_, report)| &report.regions) {
            let entry = table.get(report.region);
            if entry.is_some_and(|it| it.descriptor.epoch.version == report.version) {
                let (rates, median) = window.entry(report.region).or_default();
                *rates += report.rates;
                *median = median.take().or_else(|| report.median.clone());
                self.regions.entry(report.region).or_default();
            }
        }
        self.regions.retain(|region, load| {
            let Some(entry) = table.get(*region) else { return false };
            let version = entry.descriptor.epoch.version;
            if load.version != version {
                let former_load = load.rates().load();
                *load = RegionLoad { version, former_load, ..RegionLoad::default() };
            }
            let reported = window.remove(region);
            if reported.is_none() && load.windows == 0 && now < entry.range_since + REPORT_LIFE_TIME
            {
                // The first report of the new range may be on its way.
                return true;
            }
            let (rates, median) = reported.unwrap_or_default();
            load.add_window(rates, median);
            load.rates().load() > 0
        });
    }

    /// A region's average; `None` if it is idle.
    pub fn get(&self, region: RegionId) -> Option<&RegionLoad> {
        self.regions.get(&region)
    }

    /// The regions that are not idle.
    pub fn active<'a>(
        &'a self,
        table: &'a RegionTable,
    ) -> impl Iterator<Item = (&'a RegionEntry, &'a RegionLoad)> {
        self.regions.iter().filter_map(|(region, load)| Some((table.get(*region)?, load)))
    }

    /// The sum for each store that is not idle.
    pub fn by_store(&self, table: &RegionTable) -> BTreeMap<StoreId, LoadRates> {
        let mut sums: BTreeMap<StoreId, LoadRates> = self.unlisted().collect();
        for (entry, load) in self.active(table) {
            if let Some(leader) = entry.leader() {
                *sums.entry(leader.store()).or_default() += load.rates();
            }
        }
        sums
    }

    /// The load that each store serves outside the regions that it reports.
    pub(crate) fn unlisted(&self) -> impl Iterator<Item = (StoreId, LoadRates)> {
        self.reports.iter().map(|(store, (_, report))| (*store, report.rest))
    }
}
