//! Back-tests all models on one real and two synthetic traces: `forecasts [SEED]`.
//!
//! The model is chosen on 28 days, as a member does, and scored on the 56 days after them.

#![allow(clippy::print_stdout, reason = "it prints its results")]

use std::f64::consts::TAU;

use quorate_advice::tune::{BAND_DAYS, Backtest};
use quorate_random::SplitMix64;

const SCORED_DAYS: usize = 56;
/// The length of a synthetic trace: 18 weeks.
const HOURS: u32 = 18 * 168;

fn uniform(random: &mut SplitMix64) -> f64 {
    f64::from((random.draw() >> 32) as u32) / 2f64.powi(32)
}

fn normal(random: &mut SplitMix64) -> f64 {
    (0..12).map(|_| uniform(random)).sum::<f64>() - 6.0
}

/// Office hours, quiet weekends, growth, and noise that lasts for hours.
fn office(mut random: SplitMix64) -> Vec<f64> {
    let mut mood = 0.0;
    let load = |hour: u32| {
        mood = 0.8 * mood + 0.06 * normal(&mut random);
        let day = (1.0 - (f64::from(hour) / 24.0 * TAU).cos()).powi(2) / 4.0;
        let week = if hour / 24 % 7 < 5 { 1.0 } else { 0.3 };
        (200.0 + 1_500.0 * day * week) * (f64::from(hour) / 6_000.0 + mood).exp()
    };
    (0..HOURS).map(load).collect()
}

/// A weak season, a nightly job, random bursts, and a level that jumps.
fn bursty(mut random: SplitMix64) -> Vec<f64> {
    let mut level = 500.0;
    let mut burst = 0.0;
    let load = |hour: u32| {
        if uniform(&mut random) < 0.004 {
            level *= (0.3 * normal(&mut random)).exp();
        }
        burst = 0.5 * burst + if uniform(&mut random) < 0.03 { 2.0 } else { 0.0 };
        let day = 0.2 * (f64::from(hour) / 24.0 * TAU).sin();
        let job = if hour % 24 == 2 { 1.5 } else { 0.0 };
        level * (1.0 + day + job + burst) * (0.08 * normal(&mut random)).exp()
    };
    (0..HOURS).map(load).collect()
}

fn main() -> Result<(), std::num::ParseIntError> {
    let seed = std::env::args().nth(1).map_or(Ok(1), |seed| seed.parse())?;
    let lines = include_str!("../traces/bikeshare.txt").lines();
    let traces = [
        ("bike rentals, real", lines.filter_map(|line| line.parse().ok()).collect()),
        ("office hours, synthetic", office(SplitMix64::new(seed))),
        ("bursts, synthetic", bursty(SplitMix64::new(!seed))),
    ];
    let columns = "MASE | against seasonal-naive | in the 90 % band | result";
    println!("| trace | model | {columns} | against the best baseline |");
    println!("|---|---|---|---|---|---|---|");
    for (name, trace) in traces {
        let tests = quorate_advice::lstm::backtest_all(&trace, BAND_DAYS + SCORED_DAYS);
        let chosen = Backtest::choose(&tests, 0..BAND_DAYS).map_or("", |test| test.name);
        for row in Backtest::table(&tests, &(BAND_DAYS..BAND_DAYS + SCORED_DAYS), chosen).rows {
            println!("| {name} | {} |", row.join(" | "));
        }
    }
    Ok(())
}
