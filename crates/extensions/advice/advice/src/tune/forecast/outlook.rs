//! Conclusions from a forecast: the next trough, the load that saturates a member, and the time
//! until the quota is full.

use quorate_sorted::SharedSort;

use super::backtest::BandPoint;
use crate::tune::statistics::{line, mean, quantile};

/// A day whose peak is less than this many times its lowest hour has no trough.
const PEAK_FACTOR_LEAST: f64 = 1.5;
/// Nor has one whose peak is below this many requests a second.
const PEAK_LEAST: f64 = 1.0;
/// A trough is the lowest part of the day's range, of this height.
const TROUGH_SHARE: f64 = 0.25;
/// A member is saturated at this share of its CPUs.
const CPU_SATURATED: f64 = 0.85;
/// A member is also saturated when its writes take this many times as long as in the quieter half
/// of its hours.
const LATENCY_SATURATED: f64 = 5.0;
/// A latency counts as the load's effect once this many of the busiest hours had it.
const SLOW_HOURS_LEAST: usize = 3;
/// The fewest points from which the state's growth is estimated.
const GROWTH_POINTS_LEAST: usize = 18;

/// The first hour of `hours` that lies in a trough; `None` if the load is flat.
pub(super) fn first_trough(hours: &[BandPoint]) -> Option<usize> {
    let values = || hours.iter().map(|hour| hour.value);
    let low = values().fold(f64::INFINITY, f64::min);
    let peak = values().fold(0.0, f64::max);
    if peak < (PEAK_FACTOR_LEAST * low).max(PEAK_LEAST) {
        return None;
    }
    values().position(|value| value <= low + TROUGH_SHARE * (peak - low))
}

/// The load at which the member is saturated, and how that is known. The arguments are hourly
/// series of equal length, with NaN for gaps.
pub(super) fn capacity(load: &[f64], cpu: &[f64], latency: &[f64]) -> Option<(f64, &'static str)> {
    let known = |other: &[f64]| -> Vec<(f64, f64)> {
        let pairs = load.iter().copied().zip(other.iter().copied());
        pairs.filter(|(load, other)| load.is_finite() && other.is_finite()).collect()
    };
    let by_cpu = line(&known(cpu)).filter(|(idle, slope)| *slope > 0.0 && *idle < CPU_SATURATED);
    let by_cpu = by_cpu.map(|(idle, slope)| (CPU_SATURATED - idle) / slope);
    let by_cpu = by_cpu.map(|load| (load, "the CPU is 85 % busy, by its use so far"));
    let by_latency = knee(known(latency)).map(|load| (load, "writes have been five times slower"));
    by_cpu.into_iter().chain(by_latency).min_by(|one, other| one.0.total_cmp(&other.0))
}

/// The lowest load from which on every hour was slow.
fn knee(mut hours: Vec<(f64, f64)>) -> Option<f64> {
    hours.shared_sort_by(|one, other| other.0.total_cmp(&one.0));
    let quiet: Vec<f64> = hours.iter().skip(hours.len() / 2).map(|hour| hour.1).collect();
    let bar = LATENCY_SATURATED * quantile(&quiet, 0.5);
    let slow = hours.iter().take_while(|hour| bar > 0.0 && hour.1 > bar);
    slow.enumerate().last().filter(|(nth, _)| nth + 1 >= SLOW_HOURS_LEAST).map(|(_, hour)| hour.0)
}

/// In how many steps the quota is full, from the shares of it that were used. `None` unless the
/// share grew from each third of the series to the next, so that the saw-tooth of compaction and a
/// single import raise no warning.
pub(super) fn steps_to_full(shares: &[f64]) -> Option<f64> {
    let points = shares.iter().enumerate().filter(|(_, share)| share.is_finite());
    let points: Vec<(f64, f64)> = points.map(|(nth, share)| (nth as f64, *share)).collect();
    if points.len() < GROWTH_POINTS_LEAST {
        return None;
    }
    let peak = |third: &[(f64, f64)]| {
        let steps: Vec<f64> = third.iter().map(|point| point.0).collect();
        (mean(&steps), third.iter().map(|point| point.1).fold(0.0, f64::max))
    };
    let peaks: Vec<(f64, f64)> = points.rchunks_exact(points.len() / 3).map(peak).collect();
    let slopes = peaks.iter().zip(peaks.iter().skip(1));
    let slopes = slopes.map(|(later, earlier)| (later.1 - earlier.1) / (later.0 - earlier.0));
    let slope = slopes.fold(f64::INFINITY, f64::min);
    (slope > 0.0).then_some(((1.0 - peaks.first()?.1) / slope).max(0.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_steady_growth_fills_the_quota() {
        let full = |share: fn(f64) -> f64| {
            steps_to_full(&(0..72).map(|hour| share(f64::from(hour))).collect::<Vec<_>>())
        };
        assert_eq!(full(|hour| 0.19 + hour / 100.0).map(f64::round), Some(10.0));
        assert_eq!(full(|hour| 0.2 + hour % 12.0 / 100.0), None, "compaction keeps up");
        assert_eq!(full(|hour| if hour < 60.0 { 0.1 } else { 0.6 }), None, "one import");
    }

    #[test]
    fn capacity_is_the_lower_of_cpu_and_latency() {
        let load: Vec<f64> = (1..=50).map(|step| f64::from(step) * 10.0).collect();
        let cpu: Vec<f64> = load.iter().map(|load| 0.05 + load / 1_000.0).collect();
        assert_eq!(capacity(&load, &cpu, &[0.01; 50]).map(|it| it.0.round()), Some(800.0));
        let slow: Vec<f64> =
            load.iter().map(|load| if *load > 455.0 { 0.2 } else { 0.01 }).collect();
        assert_eq!(capacity(&load, &cpu, &slow).map(|it| it.0), Some(460.0));
    }
}
