//! Back-tests on rolling origins, bands, and the choice of a model.
//!
//! At the same hour of each of the last days a model forecasts the next day from the data known at
//! that time. Its error is the MASE: the mean absolute error, divided by that of repeating the day
//! before over the known past. A band is made of the quantiles of the model's errors at earlier
//! origins, so its coverage is out of sample too.

use std::ops::Range;

use crate::ReportTable;
use serde::{Deserialize, Serialize};

use super::models::{DAY, Forecaster, HORIZON, PAST_LEAST, SeasonalNaive, last, offset_of};
use crate::tune::statistics::{mean, quantile};

/// A band rests on the errors of this many origins.
pub const BAND_DAYS: usize = 28;
/// A back-test needs this many hours: two days to fit, and two origins.
pub const HOURS_LEAST: usize = PAST_LEAST + 2 * DAY;
/// A model is chosen only if its MASE is at most this share of the best baseline's.
const CHOSEN_SHARE: f64 = 0.9;

/// The forecast of one hour with its 90 % band.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct BandPoint {
    /// The band's lower end.
    pub low: f64,
    /// The forecast.
    pub value: f64,
    /// The band's upper end.
    pub high: f64,
}

#[derive(Clone, Copy, Debug)]
struct DayScore {
    mase: f64,
    /// The share of the hours in the band; `None` before there is one.
    covered: Option<f64>,
}

/// One model's back-test.
#[derive(Clone, Debug)]
pub struct Backtest {
    /// The model.
    pub name: &'static str,
    is_baseline: bool,
    days: Vec<DayScore>,
    /// The hours after the series.
    pub next: Vec<BandPoint>,
}

impl Backtest {
    /// Tests `model` on up to `origins` days at the end of `series`, which has hourly values that
    /// are finite and not negative. `None` below [`HOURS_LEAST`].
    pub fn run(series: &[f64], model: &mut dyn Forecaster, origins: usize) -> Option<Self> {
        let most = (series.len() >= HOURS_LEAST).then(|| (series.len() - PAST_LEAST) / DAY)?;
        let mut days = Vec::new();
        let mut errors = Vec::new();
        for back in (1..=origins.min(most)).rev() {
            let (past, future) = series.split_at_checked(series.len() - back * DAY)?;
            let points = with_band(&model.forecast(past), past, &errors);
            let pairs = || points.iter().zip(future);
            let missed: f64 = pairs().map(|(point, actual)| (point.value - actual).abs()).sum();
            let is_inside = |(point, actual): &(&BandPoint, &f64)| {
                (point.low - 1e-9..=point.high + 1e-9).contains(*actual)
            };
            let covered = pairs().filter(is_inside).count() as f64 / HORIZON as f64;
            let mase = missed / HORIZON as f64 / scale(past);
            days.push(DayScore { mase, covered: (days.len() >= 2).then_some(covered) });
            let offset = offset_of(past);
            errors.extend(
                pairs().map(|(point, actual)| ((actual + offset) / (point.value + offset)).ln()),
            );
        }
        let next = with_band(&model.forecast(series), series, &errors);
        Some(Self { name: model.name(), is_baseline: model.is_baseline(), days, next })
    }

    /// The numbers of all its origins, oldest first.
    pub fn origins(&self) -> Range<usize> {
        0..self.days.len()
    }

    fn scores(&self, origins: Range<usize>) -> impl Iterator<Item = &DayScore> {
        self.days.get(origins).unwrap_or_default().iter()
    }

    /// The mean MASE at these origins.
    pub fn mase(&self, origins: Range<usize>) -> f64 {
        mean(&self.scores(origins).map(|day| day.mase).collect::<Vec<_>>())
    }

    /// The share of the hours that the band held; `None` if none of these origins had a band.
    pub fn coverage(&self, origins: Range<usize>) -> Option<f64> {
        let covered: Vec<f64> = self.scores(origins).filter_map(|day| day.covered).collect();
        (!covered.is_empty()).then(|| mean(&covered))
    }

    fn best<'a>(tests: &'a [Self], is_baseline: bool, origins: &Range<usize>) -> Option<&'a Self> {
        let kind = tests.iter().filter(|test| test.is_baseline == is_baseline);
        kind.min_by(|one, other| one.mase(origins.clone()).total_cmp(&other.mase(origins.clone())))
    }

    /// The best model at these origins if it beats the best baseline by 10 %, or else that
    /// baseline.
    pub fn choose(tests: &[Self], origins: Range<usize>) -> Option<&Self> {
        let baseline = Self::best(tests, true, &origins)?;
        let bar = CHOSEN_SHARE * baseline.mase(origins.clone());
        let best = Self::best(tests, false, &origins);
        Some(best.filter(|best| best.mase(origins) < bar).unwrap_or(baseline))
    }

    /// Every model's scores at these origins, beside those of seasonal-naive and the best baseline.
    pub fn table(tests: &[Self], origins: &Range<usize>, chosen: &str) -> ReportTable {
        let names = [SeasonalNaive::Daily.name(), SeasonalNaive::Weekly.name()];
        let seasonal = tests.iter().filter(|test| names.contains(&test.name));
        let seasonal = seasonal.map(|test| test.mase(origins.clone())).min_by(f64::total_cmp);
        let baseline = Self::best(tests, true, origins).map(|best| best.mase(origins.clone()));
        let row = |test: &Self| {
            let mase = test.mase(origins.clone());
            let coverage = test.coverage(origins.clone());
            let against = |bar: Option<f64>| {
                let ratio = bar.filter(|bar| *bar > 0.0).map_or(1.0, |bar| mase / bar);
                format!("{:+.0} %", 100.0 * (ratio - 1.0))
            };
            vec![
                test.name.to_owned(),
                format!("{mase:.3}"),
                against(seasonal),
                coverage
                    .map_or("no band yet".to_owned(), |share| format!("{:.1} %", 100.0 * share)),
                if test.name == chosen { "chosen" } else { "not chosen" }.to_owned(),
                against(baseline),
            ]
        };
        let columns = [
            "model",
            "MASE",
            "against seasonal-naive",
            "in the 90 % band",
            "result",
            "against the best baseline",
        ];
        let title = format!("Back-test on {} days", origins.len());
        ReportTable::new(&title, &columns, tests.iter().map(row).collect())
    }
}

/// The mean error of repeating the day before. A floor keeps an exactly periodic series finite.
fn scale(past: &[f64]) -> f64 {
    let errors = past.iter().zip(past.iter().skip(DAY)).map(|(before, now)| (now - before).abs());
    mean(&errors.collect::<Vec<_>>()).max(offset_of(past) / 1_000.0)
}

fn with_band(values: &[f64], past: &[f64], errors: &[f64]) -> Vec<BandPoint> {
    let errors = last(errors, BAND_DAYS * HORIZON);
    let offset = offset_of(past);
    // A day's errors go together, so few days understate the tails.
    let days = (errors.len() / HORIZON) as f64;
    let tail = 0.05 * days / (days + 3.0);
    let down = quantile(errors, tail).min(0.0);
    let up = quantile(errors, 1.0 - tail).max(0.0);
    let end = |value: f64, error: f64| ((value + offset) * error.exp() - offset).max(0.0);
    let point =
        |value: &f64| BandPoint { low: end(*value, down), value: *value, high: end(*value, up) };
    values.iter().map(point).collect()
}
