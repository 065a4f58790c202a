//! The models that a member runs: seasonal-naive, a flat median, and ETS without the seasons.
//!
//! All read hourly values and forecast the next [`HORIZON`] hours. ETS works on
//! `ln(value + offset)`, so a season scales with the level and an idle hour has no undue weight.
//!
//! Source: Hyndman and Athanasopoulos, "Forecasting: Principles and Practice", on seasonal-naive,
//! classical decomposition and the damped trend method.

use crate::tune::statistics::{mean, quantile, trimmed_mean};

/// The hours of a day.
pub const DAY: usize = 24;
/// The hours of a week.
pub const WEEK: usize = 7 * DAY;
/// The hours that a forecast covers.
pub const HORIZON: usize = DAY;
/// A model needs this many hours.
pub(super) const PAST_LEAST: usize = 2 * DAY;
/// ETS looks back this many hours.
const WINDOW: usize = 6 * WEEK;
/// The share of the trend that is left after each hour.
const DAMPING: f64 = 0.98;
/// The smoothing factors of the level that are tried.
const ALPHAS: [f64; 6] = [0.01, 0.03, 0.07, 0.15, 0.3, 0.6];
/// The smoothing factors of the trend, as fractions of the level's.
const BETAS: [f64; 2] = [0.0, 0.02];
/// The factors are chosen by their errors at these distances, in hours.
const FITTED_DISTANCES: [usize; 4] = [3, 9, 15, 21];

/// A model of hourly load.
pub trait Forecaster {
    /// Its row's name in a back-test.
    fn name(&self) -> &'static str;

    /// Whether it is a baseline, which another model must beat clearly to be chosen.
    fn is_baseline(&self) -> bool {
        false
    }

    /// The [`HORIZON`] hours after `past`, which has at least two days of finite values, none
    /// negative. In a back-test each call's `past` extends that of the call before.
    fn forecast(&mut self, past: &[f64]) -> Vec<f64>;
}

/// Repeats the day before, or the same day of the week before.
#[derive(Clone, Copy, Debug)]
pub enum SeasonalNaive {
    /// Yesterday.
    Daily,
    /// A week ago; yesterday while there is no such day.
    Weekly,
}

impl Forecaster for SeasonalNaive {
    fn name(&self) -> &'static str {
        match self {
            Self::Daily => "seasonal-naive, day",
            Self::Weekly => "seasonal-naive, week",
        }
    }

    fn is_baseline(&self) -> bool {
        true
    }

    fn forecast(&mut self, past: &[f64]) -> Vec<f64> {
        let period = if matches!(self, Self::Weekly) && past.len() >= WEEK { WEEK } else { DAY };
        last(past, period).iter().take(HORIZON).copied().collect()
    }
}

/// Repeats the median of the last day. It is hard to beat on bursts without a season.
#[derive(Clone, Copy, Debug)]
pub struct FlatMedian;

impl Forecaster for FlatMedian {
    fn name(&self) -> &'static str {
        "flat median"
    }

    fn is_baseline(&self) -> bool {
        true
    }

    fn forecast(&mut self, past: &[f64]) -> Vec<f64> {
        vec![quantile(last(past, DAY), 0.5); HORIZON]
    }
}

/// Seasonal decomposition, then exponential smoothing with a damped trend.
#[derive(Clone, Copy, Debug)]
pub struct SeasonalEts;

impl Forecaster for SeasonalEts {
    fn name(&self) -> &'static str {
        "ETS with decomposition"
    }

    fn forecast(&mut self, past: &[f64]) -> Vec<f64> {
        EtsFit::of(past).forecast(&[])
    }
}

/// The last `count` values.
pub(super) fn last(values: &[f64], count: usize) -> &[f64] {
    values.get(values.len().saturating_sub(count)..).unwrap_or_default()
}

/// The offset that is added before a logarithm is taken. It scales with the series.
pub(super) fn offset_of(past: &[f64]) -> f64 {
    (mean(last(past, WINDOW)) / 4.0).max(1e-9)
}

/// A series taken apart into season, level with trend, and remainder.
#[derive(Clone, Debug)]
pub struct EtsFit {
    offset: f64,
    /// One period, from the first hour after the series.
    season: Vec<f64>,
    adjusted: Vec<f64>,
    /// The state after each hour.
    states: Vec<EtsState>,
}

#[derive(Clone, Copy, Debug, Default)]
struct EtsState {
    level: f64,
    trend: f64,
}

impl EtsState {
    fn ahead(self, hours: usize) -> f64 {
        let left = DAMPING.powi(i32::try_from(hours).unwrap_or(i32::MAX));
        self.level + self.trend * DAMPING * (1.0 - left) / (1.0 - DAMPING)
    }
}

impl EtsFit {
    /// Fits the last six weeks of `past`.
    pub fn of(past: &[f64]) -> Self {
        let offset = offset_of(past);
        let logs: Vec<f64> = last(past, WINDOW).iter().map(|value| (value + offset).ln()).collect();
        let season = season_of(&logs);
        let pairs = logs.iter().rev().zip(season.iter().rev().cycle());
        let mut adjusted: Vec<f64> = pairs.map(|(value, season)| value - season).collect();
        adjusted.reverse();
        let factors = ALPHAS.iter().flat_map(|alpha| BETAS.map(|beta| (*alpha, alpha * beta)));
        let fits = factors.map(|(alpha, beta)| smooth(&adjusted, alpha, beta));
        let scored = fits.map(|states| (loss(&adjusted, &states), states));
        let best = scored.min_by(|one, other| one.0.total_cmp(&other.0));
        Self { offset, season, adjusted, states: best.map_or_default(|best| best.1) }
    }

    /// The residual of each hour, after season and level are removed.
    pub fn remainder(&self) -> Vec<f64> {
        self.adjusted.iter().zip(&self.states).map(|(value, state)| value - state.level).collect()
    }

    /// The errors of a forecast that is made after the remainder's hour `origin`; `None` unless the
    /// whole horizon is known.
    pub fn errors_after(&self, origin: usize) -> Option<Vec<f64>> {
        let state = self.states.get(origin)?;
        let actual = self.adjusted.get(origin + 1..=origin + HORIZON)?;
        Some(actual.iter().zip(1..).map(|(value, hours)| value - state.ahead(hours)).collect())
    }

    /// The next hours, with another model's forecast of their [errors](Self::errors_after) added.
    pub fn forecast(&self, errors: &[f64]) -> Vec<f64> {
        let state = self.states.last().copied().unwrap_or_default();
        let errors = errors.iter().copied().chain(std::iter::repeat(0.0));
        let hours = (1..=HORIZON).zip(&self.season).zip(errors);
        let logs = hours.map(|((hours, season), error)| state.ahead(hours) + season + error);
        logs.map(|log| (log.exp() - self.offset).max(0.0)).collect()
    }
}

/// The daily profile and, with two weeks of data, as much of the weekly one as stands out from the
/// noise.
fn season_of(logs: &[f64]) -> Vec<f64> {
    let daily: Vec<f64> = phases(logs, DAY).iter().map(|values| trimmed_mean(values)).collect();
    if logs.len() < 2 * WEEK {
        return daily;
    }
    let weekly = phases(logs, WEEK);
    let weeks = (logs.len() / WEEK) as f64;
    let centres: Vec<f64> = weekly.iter().map(|values| trimmed_mean(values)).collect();
    let variance = |(values, centre): (&Vec<f64>, &f64)| {
        values.iter().map(|value| (value - centre).powi(2)).sum::<f64>() / (weeks - 1.0)
    };
    let noise = mean(&weekly.iter().zip(&centres).map(variance).collect::<Vec<_>>()) / weeks;
    let pairs = || centres.iter().zip(daily.iter().cycle());
    let spread = mean(&pairs().map(|(week, day)| (week - day).powi(2)).collect::<Vec<_>>());
    let weight = (1.0 - noise / spread.max(1e-12)).max(0.0);
    pairs().map(|(week, day)| day + weight * (week - day)).collect()
}

/// For each hour of a period, its values in all whole periods, less the mean of each period.
fn phases(logs: &[f64], period: usize) -> Vec<Vec<f64>> {
    let mut phases = vec![Vec::new(); period];
    for cycle in logs.rchunks_exact(period) {
        let level = mean(cycle);
        phases.iter_mut().zip(cycle).for_each(|(phase, value)| phase.push(value - level));
    }
    phases
}

fn smooth(adjusted: &[f64], alpha: f64, beta: f64) -> Vec<EtsState> {
    let mut state = EtsState { level: mean(adjusted.get(..DAY).unwrap_or(adjusted)), trend: 0.0 };
    let step = |value: &f64| {
        let expected = state.level + DAMPING * state.trend;
        let error = value - expected;
        state = EtsState {
            level: expected + alpha * error,
            trend: DAMPING * state.trend + beta * error,
        };
        state
    };
    adjusted.iter().map(step).collect()
}

fn loss(adjusted: &[f64], states: &[EtsState]) -> f64 {
    let at = |hours: usize| {
        let reach = EtsState { level: 0.0, trend: 1.0 }.ahead(hours);
        let pairs = states.iter().zip(adjusted.iter().skip(hours));
        pairs.map(|(state, value)| (value - state.level - reach * state.trend).abs()).sum::<f64>()
    };
    FITTED_DISTANCES.into_iter().map(at).sum()
}
