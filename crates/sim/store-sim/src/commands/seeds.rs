//! Running seeds, with and without injected bugs.

use std::{collections::BTreeMap, fs, thread};

use quorate_sim_kit::{Arguments, Hashes, Part, Seeds};
use quorate_store_sim::{Coverage, STORE_BUGS, StorePlan, detect};

use super::Outcome;

/// A bug that this many seeds do not detect counts as missed.
const MUTANT_SEEDS: u64 = 3_000;

/// Runs seeds, and shrinks the lowest one that fails.
pub(crate) fn run(words: &[String]) -> Outcome {
    let arguments =
        Arguments::parse(words, &[&Seeds::OPTIONS[..], &["hashes", "lasting-ms"]].concat())?;
    let lasting_ns = match arguments.text("lasting-ms") {
        Some(_) => Some(arguments.number_or("lasting-ms", 0_u64)?.saturating_mul(1_000_000)),
        None => None,
    };
    let plan_of = |seed| StorePlan::new(seed).with_lasting_ns(lasting_ns);
    let mut runs = BTreeMap::new();
    Seeds::parse(&arguments, 100, |path| fs::read_to_string(path))?.run(
        |seed| quorate_store_sim::run(&plan_of(seed)),
        |seed, run| {
            if let Some(breach) = &run.breach {
                println!("seed {seed} ({:?}) fails: {breach}", StorePlan::new(seed).scenario);
            }
            runs.insert(seed, run);
        },
        |workers| thread::scope(|scope| workers.iter().for_each(|it| drop(scope.spawn(it)))),
    );
    if let Some(path) = arguments.text("hashes") {
        let hashes = Hashes(runs.iter().map(|(seed, run)| (*seed, run.hash)).collect());
        fs::write(path, hashes.to_string()).map_err(|error| format!("write {path}: {error}"))?;
    }
    let mut coverage = Coverage::default();
    let mut failed = Vec::new();
    for (seed, run) in &runs {
        coverage.merge(&run.coverage);
        failed.extend(run.breach.is_some().then_some(*seed));
    }
    if let Some(seed) = failed.first() {
        print_shrunk(plan_of(*seed));
    }
    println!("{}", quorate_sim_marks::report(&["extensions/tikv/tikv-store", "disk/lsm"]));
    println!("seeds={} failed={} {coverage}", runs.len(), failed.len());
    Ok(failed.is_empty())
}

pub(crate) fn shrink(words: &[String]) -> Outcome {
    Ok(print_shrunk(plan(words)?))
}

fn plan(words: &[String]) -> Outcome<StorePlan> {
    let plan = StorePlan::parse(words)?;
    if plan.config.bug.is_some() && !cfg!(feature = "mutants") {
        return Err("--mutant needs a build with --features mutants".into());
    }
    Ok(plan)
}

/// Returns whether the plan passes.
fn print_shrunk(plan: StorePlan) -> bool {
    let seed = plan.seed;
    let shrunk = quorate_sim_kit::shrink(plan);
    match &shrunk {
        Some(shrunk) => println!("seed {seed} {shrunk}"),
        None => println!("seed {seed} does not fail"),
    }
    shrunk.is_none()
}

pub(crate) fn trace(words: &[String]) -> Outcome {
    let mut plan = plan(words)?;
    plan.is_traced = true;
    let run = quorate_store_sim::run(&plan);
    println!("{plan:?}\n{}\n{}", run.trace.join("\n"), run.coverage);
    Ok(run.breach.inspect(|breach| println!("{breach}")).is_none())
}

pub(crate) fn mutants(words: &[String]) -> Outcome {
    let arguments = Arguments::parse(words, &[["seeds", "first-seed"], Part::OPTIONS].concat())?;
    if !cfg!(feature = "mutants") {
        return Err("the bugs are compiled in only with --features mutants".into());
    }
    let first = arguments.number_or("first-seed", 0_u64)?;
    let seeds = first..first.saturating_add(arguments.number_or("seeds", MUTANT_SEEDS)?);
    let bugs = Part::parse(&arguments)?.of(STORE_BUGS);
    let mut has_passed = true;
    println!("| Bug | Scenario | Detected by | Seeds |\n|---|---|---|---|");
    for (bug, scenario) in bugs {
        let found = detect(bug, scenario, seeds.clone());
        has_passed &= found.is_some();
        let found =
            found.map(|(seed, breach)| format!("{:?} | {}", breach.check, seed - first + 1));
        println!("| {bug:?} | {scenario:?} | {} |", found.as_deref().unwrap_or("no check | -"));
    }
    Ok(has_passed)
}
