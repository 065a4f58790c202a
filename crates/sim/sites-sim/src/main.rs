//! Runs the code of `quorate-sites` without servers.
//!
//! - `explore [MORE]`: every state of the grant protocol within some bounds, each raised by `MORE`
//!   requests, and the injected bugs;
//! - `histories [SEEDS]`: clients at every consistency level, with cuts and handovers;
//! - `restores [SEEDS]`: a parent that is restored or rolled back, and any orders afterwards;
//! - `deliveries [SEEDS]`: every write's way to the parent, with late messages and full limits;
//! - `operations [SEEDS]`: absences, restores, quotas, changed grants and the findings' commands;
//! - `campaign [SEEDS]`: those four, and the rare branches that none of them reached;
//! - `replay`, `shrink`: run or shrink one seed of one of the four;
//! - `scale [SITES]`: one parent with many sites.
//!
//! A cluster is a single state here, since Raft is simulated elsewhere. A lagging member is an
//! older copy of it.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a program that reports")]

mod cluster;
#[cfg(test)]
mod deletions;
mod deliveries;
mod explorer;
#[cfg(test)]
mod fleet;
#[cfg(test)]
mod guards;
mod histories;
#[cfg(test)]
mod key_space;
#[cfg(test)]
mod leases;
#[cfg(test)]
mod mishaps;
mod operations;
mod restores;
mod scale;
#[cfg(test)]
mod space;
#[cfg(test)]
mod standing;
#[cfg(test)]
mod tests;

use std::{fs, process::ExitCode, thread, time::Instant};

use quorate_sim_kit::{Arguments, Case, Failure, Seeds};

const USAGE: &str = "Usage: quorate-sites-sim <command>

  explore [MORE]     Visit every state of the grant protocol, with MORE requests in each scope
  histories [SEEDS]  Check clients at every consistency level
  restores [SEEDS]   Check that a restored parent loses no value
  deliveries [SEEDS] Check that each write is delivered or stranded once
  operations [SEEDS] Check an operator's acts, and that each prefix serves afterwards
  campaign [SEEDS]   Run those four, and list the rare branches that none reached
                     All take --seeds N --first-seed N --threads N --also FILE
  replay histories   Run one seed: --seed N --downgrade LEVEL
                     Sizes: --steps N --cuts N --orders N --clients N
  replay restores    Run one seed: --seed N --mutant NAME
                     Sizes: --steps-before N --steps-after N --writes N
  replay deliveries  Run one seed: --seed N --steps N
  replay operations  Run one seed: --seed N --mutant NAME --steps N
  shrink histories|restores|deliveries|operations
                     Lower the sizes of a failing run, and print its replay command.
                     Options as for replay
  scale [SITES]      Measure one parent with many sites";

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    dispatch(&words.iter().map(String::as_str).collect::<Vec<_>>())
        .inspect_err(|problem| eprintln!("{problem}"))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn dispatch(words: &[&str]) -> Result<(), String> {
    match words {
        ["explore", rest @ ..] => explore(count(rest.first(), 0)?),
        ["histories", rest @ ..] => check_histories(&seeds(rest, 100)?),
        ["restores", rest @ ..] => check_restores(&seeds(rest, 10_000)?),
        ["deliveries", rest @ ..] => check_deliveries(&seeds(rest, 1_000)?),
        ["operations", rest @ ..] => check_operations(&seeds(rest, 1_000)?),
        ["replay", "operations", rest @ ..] => replay(&operations::Plan::parse(rest)?),
        ["shrink", "operations", rest @ ..] => shrink(operations::Plan::parse(rest)?),
        ["campaign", rest @ ..] => campaign(&seeds(rest, 300)?),
        ["replay", "deliveries", rest @ ..] => replay(&deliveries::Plan::parse(rest)?),
        ["shrink", "deliveries", rest @ ..] => shrink(deliveries::Plan::parse(rest)?),
        ["replay", "histories", rest @ ..] => replay(&histories::Plan::parse(rest)?),
        ["replay", "restores", rest @ ..] => replay(&restores::Plan::parse(rest)?),
        ["shrink", "histories", rest @ ..] => shrink(histories::Plan::parse(rest)?),
        ["shrink", "restores", rest @ ..] => shrink(restores::Plan::parse(rest)?),
        ["scale", rest @ ..] => follow(count(rest.first(), 1_000)?),
        _ => Err(USAGE.to_owned()),
    }
}

fn count(word: Option<&&str>, default: u32) -> Result<u32, String> {
    word.map_or(Ok(default), |word| word.parse().map_err(|_| USAGE.to_owned()))
}

/// Parses an optional count, followed by options.
fn seeds(words: &[&str], default: u32) -> Result<Seeds, String> {
    let (counts, options) =
        words.split_at(words.iter().take_while(|it| !it.starts_with('-')).count());
    let arguments = Arguments::parse(options, &Seeds::OPTIONS)?;
    Seeds::parse(&arguments, count(counts.first(), default)?.into(), |path| {
        fs::read_to_string(path)
    })
}

fn replay(case: &impl Case) -> Result<(), String> {
    case.failure().map_or(Ok(()), |failure| Err(failure.to_string()))?;
    println!("the run passes");
    Ok(())
}

fn shrink(case: impl Case) -> Result<(), String> {
    quorate_sim_kit::shrink(case).map_or(Ok(()), |shrunk| Err(shrunk.to_string()))?;
    println!("the run passes");
    Ok(())
}

/// Runs the plan of each seed and adds up the results. The error has the lowest failing seed, and
/// its shrunk case.
fn check<C: Case, T>(
    seeds: &Seeds,
    plan: fn(u64) -> C,
    run: fn(C) -> Result<T, Failure>,
    mut add: impl FnMut(T) + Send,
) -> Result<(), String> {
    let mut failures = Vec::new();
    seeds.run(
        |seed| run(plan(seed)),
        |seed, result| match result {
            Ok(counts) => add(counts),
            Err(failure) => failures.push((seed, failure)),
        },
        |workers| thread::scope(|scope| workers.iter().for_each(|it| drop(scope.spawn(it)))),
    );
    let Some((seed, failure)) = failures.iter().min_by_key(|(seed, _)| seed) else { return Ok(()) };
    let shrunk = quorate_sim_kit::shrink(plan(*seed)).map(|shrunk| format!("\n{shrunk}"));
    Err(format!("seed {seed}: {failure}{}", shrunk.unwrap_or_default()))
}

fn explore(more: u32) -> Result<(), String> {
    for scope in explorer::SCOPES {
        let scope = explorer::Scope { requests: scope.requests.saturating_add(more), ..scope };
        println!("{scope:?}: {} states", explorer::explore(scope, None)?);
    }
    if !quorate_probe::IS_ENABLED {
        println!("the injected bugs are tried only with --features mutants");
        return Ok(());
    }
    for bug in explorer::BUGS {
        let found = explorer::detect(bug).ok_or_else(|| format!("{bug:?} is not detected"))?;
        println!("{bug:?}: {found}");
    }
    Ok(())
}

fn check_histories(seeds: &Seeds) -> Result<(), String> {
    let plan = |seed| histories::Plan::new(seed, None);
    let mut total = histories::Tally::new();
    check(seeds, plan, histories::run, |tally| {
        for (what, count) in tally {
            *total.entry(what).or_default() += count;
        }
    })?;
    println!("{} histories hold: {total:?}", seeds.all().count());
    Ok(())
}

fn check_restores(seeds: &Seeds) -> Result<(), String> {
    let plan = |seed| restores::Plan::new(seed, None);
    let mut only_copies = 0;
    check(seeds, plan, restores::run, |count| only_copies += count)?;
    let seeds = seeds.all().count();
    println!("{seeds} restores hold: {only_copies} values that only the site had are kept");
    Ok(())
}

fn check_deliveries(seeds: &Seeds) -> Result<(), String> {
    let mut puts = 0;
    check(seeds, deliveries::Plan::new, deliveries::run, |count| puts += count)?;
    println!("{} runs of deliveries hold: {puts} puts are accounted for", seeds.all().count());
    Ok(())
}

fn check_operations(seeds: &Seeds) -> Result<(), String> {
    let plan = |seed| operations::Plan::new(seed, None);
    let mut remedies = 0;
    check(seeds, plan, operations::run, |count| remedies += count)?;
    let seeds = seeds.all().count();
    println!("{seeds} runs of operations hold: {remedies} remedies were followed in the end");
    Ok(())
}

fn campaign(seeds: &Seeds) -> Result<(), String> {
    check_histories(seeds)?;
    check_restores(seeds)?;
    check_deliveries(seeds)?;
    check_operations(seeds)?;
    println!("{}", quorate_sim_marks::report(&["extensions/sites/sites"]));
    Ok(())
}

fn follow(sites: u32) -> Result<(), String> {
    for sites in [sites / 100, sites / 10, sites].into_iter().filter(|sites| *sites > 0) {
        let begun = Instant::now();
        let rows = scale::rows_touched(sites)?;
        let each = rows / u64::from(sites);
        let micros = begun.elapsed().as_micros() / u128::from(sites);
        println!("{sites} sites: for each, the parent touches {each} rows; all takes {micros} µs");
    }
    Ok(())
}
