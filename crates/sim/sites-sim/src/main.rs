//! Runs the code of `quorate-sites` without servers.
//!
//! - `explore [MORE]`: every state of the grant protocol within some bounds, each raised by `MORE`
//!   requests, and the injected bugs;
//! - `histories [SEEDS]`: clients at every consistency level, with cuts and handovers;
//! - `restores [SEEDS]`: a parent that is restored or rolled back, and any orders afterwards;
//! - `scale [SITES]`: one parent with many sites.
//!
//! A cluster is one state here, since Raft is simulated elsewhere. A lagging member is an older copy.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a program that reports")]

mod cluster;
mod explorer;
mod histories;
#[cfg(test)]
mod key_space;
#[cfg(test)]
mod mishaps;
mod restores;
mod scale;
#[cfg(test)]
mod tests;

use std::{process::ExitCode, time::Instant};

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let count = arguments.get(1).map(|count| count.parse::<u32>()).transpose();
    let outcome =
        match (arguments.first().map(String::as_str), count) {
            (Some("explore"), Ok(more)) => explore(more.unwrap_or(0)),
            (Some("histories"), Ok(seeds)) => check_histories(seeds.unwrap_or(100)),
            (Some("restores"), Ok(seeds)) => check_restores(seeds.unwrap_or(10_000)),
            (Some("scale"), Ok(sites)) => follow(sites.unwrap_or(1_000)),
            _ => Err("usage: quorate-sites-sim explore [MORE] | histories [SEEDS] | restores [SEEDS] | scale [SITES]"
                .into()),
        };
    outcome
        .inspect_err(|problem| eprintln!("{problem}"))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn explore(more: u32) -> Result<(), String> {
    for scope in explorer::SCOPES {
        let scope = explorer::Scope { requests: scope.requests.saturating_add(more), ..scope };
        println!("{scope:?}: {} states", explorer::explore(scope, None)?);
    }
    for bug in explorer::BUGS {
        let found = explorer::detect(bug).ok_or_else(|| format!("{bug:?} is not detected"))?;
        println!("{bug:?}: {found}");
    }
    Ok(())
}

fn check_histories(seeds: u32) -> Result<(), String> {
    let mut total = histories::Tally::new();
    for seed in 0..seeds {
        let tally =
            histories::run(seed.into(), None).map_err(|why| format!("seed {seed}: {why}"))?;
        for (what, count) in tally {
            *total.entry(what).or_default() += count;
        }
    }
    println!("{seeds} histories hold: {total:?}");
    Ok(())
}

fn check_restores(seeds: u32) -> Result<(), String> {
    let mut only_copies = 0;
    for seed in 0..seeds {
        only_copies +=
            restores::run(seed.into(), None).map_err(|why| format!("seed {seed}: {why}"))?;
    }
    println!("{seeds} restores hold: {only_copies} values that only the site had are kept");
    Ok(())
}

fn follow(sites: u32) -> Result<(), String> {
    for sites in [sites / 100, sites / 10, sites].into_iter().filter(|sites| *sites > 0) {
        let begun = Instant::now();
        let rows = scale::rows_touched(sites)?;
        let (each, micros) =
            (rows / u64::from(sites), begun.elapsed().as_micros() / u128::from(sites));
        println!("{sites} sites: for each, the parent touches {each} rows; all takes {micros} µs");
    }
    Ok(())
}
