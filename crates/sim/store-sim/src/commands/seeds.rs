//! Running seeds, with and without injected bugs.

use std::{collections::BTreeMap, fmt::Write, fs, thread};

use parking_lot::Mutex;
use quorate_store_sim::{Coverage, STORE_BUGS, StorePlan, detect};

use super::{Outcome, options::Options};

/// A bug that so many seeds don't detect counts as missed.
const MUTANT_SEEDS: u64 = 1_000;

pub(crate) fn run(arguments: &[String]) -> Outcome {
    let options = Options::parse(arguments, &["seeds", "first-seed", "threads", "also", "hashes"])?;
    let first = options.number("first-seed", 0)?;
    let fresh = first..first.saturating_add(options.number("seeds", 100)?);
    let past = options.text("also").map(read_seeds).transpose()?.unwrap_or_default();
    let (seeds, runs) = (Mutex::new(past.into_iter().chain(fresh)), Mutex::new(BTreeMap::new()));
    let work = || {
        while let Some(seed) = { seeds.lock().next() } {
            let plan = StorePlan::new(seed);
            let run = quorate_store_sim::run(&plan);
            if let Some(breach) = &run.breach {
                println!("seed {seed} ({:?}) fails: {breach}", plan.scenario);
            }
            runs.lock().insert(seed, run);
        }
    };
    let threads = options.number("threads", 1)?.max(1);
    thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    let runs = runs.into_inner();
    let (mut coverage, mut hashes) = (Coverage::default(), String::new());
    for (seed, run) in &runs {
        coverage.merge(&run.coverage);
        writeln!(hashes, "{seed} {:016x}", run.hash)?;
    }
    if let Some(path) = options.text("hashes") {
        fs::write(path, hashes).map_err(|error| format!("write {path}: {error}"))?;
    }
    let failed = runs.values().filter(|run| run.breach.is_some()).count();
    println!("seeds={} failed={failed} {coverage}", runs.len());
    Ok(failed == 0)
}

/// One seed a line. `#` begins a comment.
fn read_seeds(path: &str) -> Outcome<Vec<u64>> {
    let text = fs::read_to_string(path).map_err(|error| format!("read {path}: {error}"))?;
    let words = text.lines().filter_map(|line| line.split('#').next()).map(str::trim);
    let parse = |word: &str| word.parse().map_err(|_| format!("{path}: {word} is no seed").into());
    words.filter(|word| !word.is_empty()).map(parse).collect()
}

pub(crate) fn trace(arguments: &[String]) -> Outcome {
    let mut plan = StorePlan::new(Options::parse(arguments, &["seed"])?.number("seed", 0)?);
    plan.is_traced = true;
    let run = quorate_store_sim::run(&plan);
    println!("{plan:?}\n{}\n{}", run.trace.join("\n"), run.coverage);
    Ok(run.breach.inspect(|breach| println!("{breach}")).is_none())
}

/// With `--parts N --part K`, only every `N`th bug from the `K`th on. A larger `K` wraps around.
pub(crate) fn mutants(arguments: &[String]) -> Outcome {
    let options = Options::parse(arguments, &["seeds", "first-seed", "parts", "part"])?;
    if !cfg!(feature = "mutants") {
        return Err("the bugs are compiled in only with --features mutants".into());
    }
    let first = options.number("first-seed", 0)?;
    let seeds = first..first.saturating_add(options.number("seeds", MUTANT_SEEDS)?);
    let parts = options.number("parts", 1)?.max(1);
    let part = options.number("part", 0)? % parts;
    let mut has_passed = true;
    println!("| Bug | Scenario | Detected by | Seeds |\n|---|---|---|---|");
    for (_, (bug, scenario)) in (0..).zip(STORE_BUGS).filter(|(nth, _)| nth % parts == part) {
        let found = detect(bug, scenario, seeds.clone());
        has_passed &= found.is_some();
        let found =
            found.map(|(seed, breach)| format!("{:?} | {}", breach.check, seed - first + 1));
        println!("| {bug:?} | {scenario:?} | {} |", found.as_deref().unwrap_or("no check | -"));
    }
    Ok(has_passed)
}
