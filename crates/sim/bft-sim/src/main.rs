//! `quorate-bft-sim`: explores the voting rules, runs seeds with liars, and detects injected bugs.

#![expect(clippy::print_stdout, reason = "a command-line tool prints its results")]

use std::process::ExitCode;

use quorate_bft::{BftMutant, protocol::BftMessage};
use quorate_bft_sim::{
    explorer::{ExplorerBound, explore},
    stand_in::CLUSTER,
    world::{self, RunCounts},
};

const USAGE: &str = "Usage: quorate-bft-sim <command> [options]

  run      Run seeds with liars, crashes and partitions: --seeds N --first-seed N
  trace    Print every message of one run: --seed N
  explore  Visit every state of the voting rules: --views N --rounds N (in each view)
  mutants  Detect every injected bug (needs --features mutants): --seeds N --first-seed N";

/// The bounds within which the explorer looks for an injected bug.
const MUTANT_BOUNDS: [ExplorerBound; 2] =
    [ExplorerBound { views: 2, rounds: 2 }, ExplorerBound { views: 4, rounds: 1 }];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let seeds = |count| [("--seeds", count), ("--first-seed", 0)];
    let outcome = match arguments.split_first().map(|(name, rest)| (name.as_str(), rest)) {
        Some(("run", rest)) => options(rest, seeds(1000)).map(run),
        Some(("trace", rest)) => options(rest, [("--seed", 0)]).map(trace),
        Some(("explore", rest)) => options(rest, [("--views", 3), ("--rounds", 2)]).and_then(visit),
        Some(("mutants", rest)) => options(rest, seeds(5000)).and_then(mutants),
        Some(_) | None => Err(USAGE.into()),
    };
    match outcome {
        Ok(has_passed) => ExitCode::from(u8::from(!has_passed)),
        Err(problem) => {
            println!("{problem}");
            ExitCode::from(2)
        }
    }
}

/// The values of the options that are given with their defaults.
fn options<const N: usize>(
    arguments: &[String],
    mut known: [(&str, u32); N],
) -> Result<[u32; N], String> {
    let mut arguments = arguments.iter();
    while let Some(name) = arguments.next() {
        let option = known.iter_mut().find(|(known, _)| known == name);
        let (_, value) = option.ok_or_else(|| format!("unknown option {name}\n\n{USAGE}"))?;
        let given = arguments.next().and_then(|value| value.parse().ok());
        *value = given.ok_or_else(|| format!("{name} needs a number below 2^32"))?;
    }
    Ok(known.map(|(_, value)| value))
}

fn seeds([count, first]: [u32; 2]) -> std::ops::Range<u64> {
    u64::from(first)..u64::from(first) + u64::from(count)
}

fn run(options: [u32; 2]) -> bool {
    let (mut totals, mut failed) = (RunCounts::new(), 0);
    for seed in seeds(options) {
        let verdict = world::run(seed, None, &mut |_, _, _| {});
        if let Some(violation) = verdict.violation {
            println!("seed {seed}: {violation}");
            failed += 1;
        }
        for (name, count) in verdict.counts {
            let is_peak = name.starts_with("longest");
            let total = totals.entry(name).or_default();
            *total = if is_peak { count.max(*total) } else { count + *total };
        }
    }
    for (name, total) in totals {
        println!("{total:>10}  {name}");
    }
    println!("{} seeds, {failed} failed", options[0]);
    failed == 0
}

fn trace([seed]: [u32; 1]) -> bool {
    let verdict = world::run(seed.into(), None, &mut |now_ms, to, bytes| {
        println!("{now_ms} ms, to {to}: {:02x?}", BftMessage::decode(CLUSTER, bytes));
    });
    println!("{verdict:#?}");
    verdict.violation.is_none()
}

fn visit([views, rounds]: [u32; 2]) -> Result<bool, String> {
    let found = explore(ExplorerBound { views, rounds }, None)?;
    let (states, committing) = (found.states, found.committing);
    println!("{views} views of {rounds} rounds: {states} states, {committing} with a commit");
    match &found.violation {
        Some(steps) => println!("a violation:\n  {}", steps.join("\n  ")),
        None => println!("no two commits conflict"),
    }
    Ok(found.violation.is_none())
}

fn mutants(options: [u32; 2]) -> Result<bool, String> {
    if !cfg!(feature = "mutants") {
        return Err("this build has no injected bugs; build with --features mutants".into());
    }
    let mut all = true;
    for mutant in BftMutant::ALL {
        let mut explored = None;
        for bound in MUTANT_BOUNDS {
            if explored.is_none() {
                explored = explore(bound, Some(mutant))?.violation;
            }
        }
        // A bug that the explorer has found gets only a short search among the seeds.
        let seeds = seeds(options).take(if explored.is_some() { 200 } else { usize::MAX });
        let simulated = seeds.into_iter().find_map(|seed| {
            let violation = world::run(seed, Some(mutant), &mut |_, _, _| {}).violation?;
            Some(format!("seed {seed}, by the check `{}`", violation.split(':').next()?))
        });
        let explored =
            explored.map(|steps| format!("explorer, a violation in {} steps", steps.len()));
        let found: Vec<String> = explored.into_iter().chain(simulated).collect();
        all &= !found.is_empty();
        let found = if found.is_empty() { "NOT DETECTED".into() } else { found.join("; ") };
        println!("{mutant:?}: {found}");
    }
    Ok(all)
}
