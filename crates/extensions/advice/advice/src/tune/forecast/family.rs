//! The `forecast` family: back-tests the models once an hour, predicts the next trough, and warns
//! of saturation and of a full quota.
//!
//! The load is the cluster's commits, this member's reads and its store's requests, per second.
//! Commands: `history` gives the hourly load, and `adopt HOUR LOW,VALUE,HIGH,...` takes a forecast
//! made from it by a model that members do not run. An adopted forecast spreads to the others.

use crate::{
    Advice, AdviceMode, Family, FamilyContext, FamilyReport, HealthFinding, ObservedCluster,
    ReportTable, Resolution, Series, SeriesHistory, Severity, codes,
};
use quorate_duties::codes::members::QUOTA_LOW;
use serde::{Deserialize, Serialize};

use super::backtest::{BAND_DAYS, Backtest, BandPoint, HOURS_LEAST};
use super::models::{DAY, FlatMedian, Forecaster, HORIZON, SeasonalEts, SeasonalNaive, WEEK};
use super::outlook::{capacity, first_trough, steps_to_full};
use crate::tune::knobs::TROUGH_IN;
use crate::tune::statistics::mean;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
/// The hours of history that are read.
const HISTORY_HOURS: u64 = 10 * WEEK as u64;
/// The state's growth is estimated over this many hours.
const GROWTH_HOURS: u64 = 3 * DAY as u64;
/// A quota that is full within this many hours is a warning.
const QUOTA_WARNING_HOURS: f64 = 14.0 * 24.0;

/// A forecast from outside.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Adopted {
    /// In hours since 1970.
    first_hour: u64,
    hours: Vec<BandPoint>,
}

/// The load forecast of one member.
#[derive(Debug, Default)]
pub struct ForecastFamily {
    cores: f64,
    /// The minute of the last refresh, since 1970.
    minute: Option<u64>,
    /// The hour of the last back-test; the forecasts begin with it.
    hour: Option<u64>,
    known_hours: usize,
    tests: Vec<Backtest>,
    capacity: Option<(f64, &'static str)>,
    adopted: Adopted,
    /// The chosen forecast, with the adopted hours in their place.
    hours: Vec<BandPoint>,
    trough_at_ms: Option<u64>,
    trough_in_ms: Option<u64>,
    hours_to_full: Option<f64>,
}

/// Hourly means up to the last whole hour; NaN for gaps.
fn hourly(history: &SeriesHistory, series: Series, now_ms: u64, hours: u64) -> Vec<f64> {
    let end_ms = now_ms / HOUR_MS * HOUR_MS;
    let begin_ms = end_ms.saturating_sub(hours * HOUR_MS);
    let steps = history.series(series, Resolution::Minutes10, begin_ms, end_ms);
    let of_hour = |steps: &[f64]| {
        let known: Vec<f64> = steps.iter().copied().filter(|step| step.is_finite()).collect();
        if known.is_empty() { f64::NAN } else { mean(&known) }
    };
    steps.chunks(6).map(of_hour).collect()
}

fn hourly_load(history: &SeriesHistory, now_ms: u64) -> Vec<f64> {
    let [commits, reads, regions] = [Series::Commits, Series::Reads, Series::RegionRequests]
        .map(|it| hourly(history, it, now_ms, HISTORY_HOURS));
    // `max` turns unknown requests into none.
    let others =
        reads.iter().zip(regions).map(|(reads, regions)| reads.max(0.0) + regions.max(0.0));
    commits.iter().zip(others).map(|(commits, others)| commits.abs() + others).collect()
}

/// The longest end of `load` that begins with a known hour and is three quarters known. A gap takes
/// the value of a day earlier, or else of the hour before.
fn without_gaps(load: &[f64]) -> Vec<f64> {
    let mut known = load.iter().filter(|hour| hour.is_finite()).count();
    let is_start = |(nth, hour): (usize, &f64)| {
        let is_start = hour.is_finite() && 4 * known >= 3 * (load.len() - nth);
        known -= usize::from(hour.is_finite());
        is_start
    };
    let start = load.iter().enumerate().position(is_start).unwrap_or(load.len());
    let mut filled: Vec<f64> = Vec::new();
    for hour in load.iter().skip(start) {
        let earlier = filled.iter().nth_back(DAY - 1).or(filled.last()).copied();
        filled.push(if hour.is_finite() { *hour } else { earlier.unwrap_or(0.0) });
    }
    filled
}

fn span(hours: f64) -> String {
    match hours {
        ..2.0 => format!("{:.0} minutes", hours * 60.0),
        ..48.0 => format!("{hours:.0} hours"),
        _ => format!("{:.0} days", hours / 24.0),
    }
}

impl Adopted {
    fn parse(first_hour: &str, numbers: &str) -> Option<Self> {
        let numbers = numbers.split(',').map(|number| number.parse().ok());
        let numbers = numbers.collect::<Option<Vec<f64>>>()?;
        let (triples, []) = numbers.as_chunks::<3>() else { return None };
        let hours = triples.iter().map(|&[low, value, high]| BandPoint { low, value, high });
        Some(Self { first_hour: first_hour.parse().ok()?, hours: hours.collect() })
    }

    fn is_valid(&self, hour: u64) -> bool {
        let is_sound = |it: &BandPoint| {
            0.0 <= it.low && it.low <= it.value && it.value <= it.high && it.high.is_finite()
        };
        self.first_hour <= hour && self.hours.len() == HORIZON && self.hours.iter().all(is_sound)
    }

    fn left_from(&self, hour: u64) -> &[BandPoint] {
        let over = hour.checked_sub(self.first_hour).and_then(|over| usize::try_from(over).ok());
        over.and_then(|over| self.hours.get(over..)).unwrap_or_default()
    }
}

impl ForecastFamily {
    /// For a member that may use this many CPUs.
    pub fn new(cores: f64) -> Self {
        Self { cores, ..Self::default() }
    }

    fn chosen(&self) -> Option<&Backtest> {
        Backtest::choose(&self.tests, self.tests.first()?.origins())
    }

    fn backtest(&mut self, history: &SeriesHistory, now_ms: u64) {
        let load = hourly_load(history, now_ms);
        let series = without_gaps(&load);
        let models: [&mut dyn Forecaster; 4] = [
            &mut SeasonalNaive::Daily,
            &mut SeasonalNaive::Weekly,
            &mut FlatMedian,
            &mut SeasonalEts,
        ];
        let tests = models.into_iter().filter_map(|model| Backtest::run(&series, model, BAND_DAYS));
        (self.tests, self.known_hours) = (tests.collect(), series.len());
        let [cpu, latency] = [Series::CpuShare, Series::WriteP99]
            .map(|it| hourly(history, it, now_ms, HISTORY_HOURS));
        let cpu: Vec<f64> = cpu.iter().map(|used| used / self.cores).collect();
        self.capacity = capacity(&load, &cpu, &latency);
    }

    fn refresh(&mut self, cx: &FamilyContext<'_>) {
        let now_ms = cx.now_ms;
        let hour = cx.now_ms / HOUR_MS;
        if self.hour.replace(hour) != Some(hour) {
            self.backtest(cx.history, now_ms);
        }
        let shared = cx.cluster.members.iter().filter_map(|member| cx.shared(member.id));
        for adopted in shared.filter_map(|bytes| postcard::from_bytes::<Adopted>(bytes).ok()) {
            if adopted.first_hour > self.adopted.first_hour && adopted.is_valid(hour) {
                self.adopted = adopted;
            }
        }
        let mut hours = self.chosen().map_or_default(|chosen| chosen.next.clone());
        hours.iter_mut().zip(self.adopted.left_from(hour)).for_each(|(own, other)| *own = *other);
        self.trough_at_ms = first_trough(&hours).map(|nth| (hour + nth as u64) * HOUR_MS);
        self.hours = hours;
        self.hours_to_full = hours_to_full(cx.history, now_ms);
    }

    /// Counts down to the trough. Work compares that with its own bound, which may be short.
    fn advise(&mut self, cx: &mut FamilyContext<'_>) {
        let now_ms = cx.now_ms;
        self.trough_in_ms = self.trough_at_ms.map(|at_ms| at_ms.saturating_sub(now_ms));
        match self.trough_in_ms.filter(|ms| *ms > 0) {
            None => cx.withdraw(TROUGH_IN),
            Some(ms) => {
                let value = (ms / 1_000).max(1) as f64;
                let expires_ms = now_ms + 3 * MINUTE_MS;
                cx.advise(Advice { knob: TROUGH_IN, value, expires_ms, evidence: self.state() });
            }
        }
    }

    fn state(&self) -> String {
        let Some(chosen) = self.chosen() else {
            return format!("collecting history: {} of {HOURS_LEAST} hours", self.known_hours);
        };
        let is_adopted = self.hour.is_some_and(|hour| !self.adopted.left_from(hour).is_empty());
        let model = if is_adopted { "an adopted forecast" } else { chosen.name };
        match self.trough_in_ms {
            None => format!("by {model}, the load is flat"),
            Some(0) => format!("by {model}, the load is in a trough"),
            Some(ms) => {
                format!("by {model}, a trough begins in {}", span(ms as f64 / HOUR_MS as f64))
            }
        }
    }

    fn findings(&self) -> Vec<HealthFinding> {
        let quota = self.hours_to_full.filter(|hours| *hours < QUOTA_WARNING_HOURS);
        let quota = quota.map(|hours| HealthFinding {
            code: QUOTA_LOW.name.to_owned(),
            severity: if hours < 24.0 { Severity::Critical } else { Severity::Warning },
            what: format!("at its present growth the state fills its quota in {}", span(hours)),
            remedy: "delete keys, or change auto-compaction-retention or quota-backend-bytes with \
                     `quorate ctl settings set`"
                .to_owned(),
        });
        let saturation = self.capacity.and_then(|(capacity, why)| {
            let (nth, hour) = self.hours.iter().enumerate().find(|(_, it)| it.high >= capacity)?;
            let when = if nth == 0 { "this hour".to_owned() } else { format!("in {nth} h") };
            Some(HealthFinding {
                code: codes::OVERLOAD.name.to_owned(),
                severity: Severity::Warning,
                what: format!(
                    "the load may reach {:.0} requests a second {when}; from {capacity:.0} on, {why}",
                    hour.high
                ),
                remedy: "add CPUs or a faster disk, or move batch work into a trough".to_owned(),
            })
        });
        quota.into_iter().chain(saturation).collect()
    }
}

/// By the last three days, or by the last two hours if they promise an earlier end within a day.
fn hours_to_full(history: &SeriesHistory, now_ms: u64) -> Option<f64> {
    let slow = steps_to_full(&hourly(history, Series::QuotaShare, now_ms, GROWTH_HOURS));
    let begin_ms = now_ms.saturating_sub(2 * HOUR_MS);
    let minutes = history.series(Series::QuotaShare, Resolution::Minute, begin_ms, now_ms);
    let fast = steps_to_full(&minutes).map(|minutes| minutes / 60.0).filter(|hours| *hours < 24.0);
    slow.into_iter().chain(fast).min_by(f64::total_cmp)
}

impl Family for ForecastFamily {
    fn name(&self) -> &'static str {
        "forecast"
    }

    fn default_mode(&self) -> AdviceMode {
        AdviceMode::Advise
    }

    fn tick(&mut self, cx: &mut FamilyContext<'_>) {
        let minute = cx.now_ms / MINUTE_MS;
        if self.minute.replace(minute) != Some(minute) {
            self.refresh(cx);
        }
        self.advise(cx);
    }

    fn report(&self, _: &ObservedCluster) -> FamilyReport {
        let mut report =
            FamilyReport { state: self.state(), findings: self.findings(), ..Default::default() };
        if let Some(hours) = self.hours_to_full {
            report.evidence.push(("quota full in".to_owned(), span(hours)));
        }
        let Some(chosen) = self.chosen() else { return report };
        let row = |(hour, it): (u64, &BandPoint)| {
            let numbers = [it.low, it.value, it.high].map(|number| format!("{number:.1}"));
            std::iter::once(format!("{:02}:00", hour % 24)).chain(numbers).collect()
        };
        let rows = (self.hour.unwrap_or(0)..).zip(&self.hours).map(row).collect();
        report.tables = vec![
            Backtest::table(&self.tests, &chosen.origins(), chosen.name),
            ReportTable::new("Requests a second", &["hour (UTC)", "5 %", "forecast", "95 %"], rows),
        ];
        report
    }

    fn command(
        &mut self,
        cx: &mut FamilyContext<'_>,
        words: &[String],
    ) -> Result<FamilyReport, String> {
        let hour = cx.now_ms / HOUR_MS;
        match words.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
            ["history"] => {
                let load = without_gaps(&hourly_load(cx.history, cx.now_ms));
                let load: Vec<String> = load.iter().map(|hour| format!("{hour:.2}")).collect();
                let evidence = vec![
                    ("next hour".to_owned(), hour.to_string()),
                    ("load".to_owned(), load.join(",")),
                ];
                Ok(FamilyReport { state: self.state(), evidence, ..Default::default() })
            }
            ["adopt", first_hour, numbers] => {
                let adopted = Adopted::parse(first_hour, numbers).filter(|it| it.is_valid(hour));
                self.adopted = adopted.ok_or(
                    "a forecast has an hour that has begun, and 24 times low,value,high in order",
                )?;
                self.refresh(cx);
                self.advise(cx);
                Ok(self.report(cx.cluster))
            }
            _ => Err("the commands of forecast are `history` and `adopt HOUR NUMBERS`".to_owned()),
        }
    }

    fn share(&self, now_ms: u64) -> Vec<u8> {
        let is_current = !self.adopted.left_from(now_ms / HOUR_MS).is_empty();
        is_current.then(|| postcard::to_vec(&self.adopted).ok()).flatten().unwrap_or_default()
    }
}
