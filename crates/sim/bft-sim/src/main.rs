//! `quorate-bft-sim`: explores the voting rules, runs and shrinks seeds, and detects injected bugs.

#![expect(clippy::print_stdout, reason = "a command-line tool prints its results")]

use std::{fs, process::ExitCode, thread};

use quorate_bft::{self as bft, protocol::Message};
use quorate_bft_sim::{
    explorer::{ExplorerBound, explore},
    stand_in::CLUSTER,
    world::{self, RunCounts, RunPlan, ServerBug},
};
use quorate_sim_kit::{Arguments, Case, Part, Seeds};

const USAGE: &str = "Usage: quorate-bft-sim <command> [options]

  run      Run seeds with Byzantine members, crashes and partitions:
           --seeds N --first-seed N --threads N --also FILE
           --world engine|server (with the server's state machine and signing clients)
  trace    Print every message of one run: --world NAME --seed N --mutant NAME
           Sizes: --fault-ms N --crashes N --network-faults N --lies N --changes 0|1 --submissions N
  shrink   Lower the sizes of a failing run, and print its trace command. Options as for trace
  explore  Visit every state of the voting rules: --views N --rounds N (in each view)
  mutants  Detect every injected bug (needs --features mutants):
           --seeds N --first-seed N --parts N --part K";

/// The bounds within which the explorer looks for an injected bug.
const MUTANT_BOUNDS: [ExplorerBound; 2] =
    [ExplorerBound { views: 2, rounds: 2 }, ExplorerBound { views: 4, rounds: 1 }];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let outcome = match arguments.split_first().map(|(name, rest)| (name.as_str(), rest)) {
        Some(("run", rest)) => run(rest),
        Some(("trace", rest)) => plan(rest).map(trace),
        Some(("shrink", rest)) => plan(rest).map(shrink),
        Some(("explore", rest)) => visit(rest),
        Some(("mutants", rest)) => mutants(rest),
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

fn plan(words: &[String]) -> Result<RunPlan, String> {
    let plan = RunPlan::parse(words)?;
    if (plan.mutant.is_some() || plan.server_bug.is_some()) && !cfg!(feature = "mutants") {
        return Err("--mutant needs a build with --features mutants".into());
    }
    Ok(plan)
}

fn seeds(arguments: &Arguments, count: u64) -> Result<Seeds, String> {
    Seeds::parse(arguments, count, |path| fs::read_to_string(path))
}

/// Runs seeds, and shrinks the lowest one that fails.
fn run(words: &[String]) -> Result<bool, String> {
    let arguments = Arguments::parse(words, &[&Seeds::OPTIONS[..], &["world"]].concat())?;
    let seeds = seeds(&arguments, 1000)?;
    let plan = RunPlan::of_world(&arguments)?;
    let mut totals = RunCounts::new();
    let mut failed = Vec::new();
    seeds.run(
        |seed| world::run(plan.seeded(seed), &mut |_, _, _| {}),
        |seed, verdict| {
            if let Some(violation) = verdict.violation {
                println!("seed {seed}: {violation}");
                failed.push(seed);
            }
            for (name, count) in verdict.counts {
                let is_peak = name.starts_with("longest");
                let total = totals.entry(name).or_default();
                *total = if is_peak { count.max(*total) } else { count + *total };
            }
        },
        |workers| thread::scope(|scope| workers.iter().for_each(|it| drop(scope.spawn(it)))),
    );
    for (name, total) in totals {
        println!("{total:>10}  {name}");
    }
    if let Some(seed) = failed.iter().min() {
        shrink(plan.seeded(*seed));
    }
    println!(
        "{}",
        quorate_sim_marks::report(&["extensions/bft/bft", "extensions/bft/etcd-bft-server"])
    );
    println!("{} seeds, {} failed", seeds.all().count(), failed.len());
    Ok(failed.is_empty())
}

/// Returns whether the plan passes.
fn shrink(plan: RunPlan) -> bool {
    let shrunk = quorate_sim_kit::shrink(plan);
    match &shrunk {
        Some(shrunk) => println!("seed {} {shrunk}", plan.seed),
        None => println!("seed {} does not fail", plan.seed),
    }
    shrunk.is_none()
}

fn trace(plan: RunPlan) -> bool {
    let verdict = world::run(plan, &mut |now_ms, to, bytes| {
        println!("{now_ms} ms, to {to}: {:02x?}", Message::decode(CLUSTER, bytes));
    });
    println!("{verdict:#?}");
    verdict.violation.is_none()
}

fn visit(words: &[String]) -> Result<bool, String> {
    let arguments = Arguments::parse(words, &["views", "rounds"])?;
    let views = arguments.number_or("views", 3)?;
    let rounds = arguments.number_or("rounds", 2)?;
    let found = explore(ExplorerBound { views, rounds }, None)?;
    let states = found.states;
    let committing = found.committing;
    println!("{views} views of {rounds} rounds: {states} states, {committing} with a commit");
    match &found.violation {
        Some(steps) => println!("a violation:\n  {}", steps.join("\n  ")),
        None => println!("no two commits conflict"),
    }
    Ok(found.violation.is_none())
}

fn mutants(words: &[String]) -> Result<bool, String> {
    let arguments = Arguments::parse(words, &[["seeds", "first-seed"], Part::OPTIONS].concat())?;
    if !cfg!(feature = "mutants") {
        return Err("this build has no injected bugs; build with --features mutants".into());
    }
    let seeds = seeds(&arguments, 5000)?;
    let mut all = true;
    for mutant in Part::parse(&arguments)?.of(bft::Mutant::ALL) {
        let mut explored = None;
        for bound in MUTANT_BOUNDS {
            if explored.is_none() {
                explored = explore(bound, Some(mutant))?.violation;
            }
        }
        // A bug that the explorer has found gets only a short search among the seeds.
        let count = if explored.is_some() { 200 } else { usize::MAX };
        let simulated =
            seeds.all().take(count).find_map(|seed| detection(RunPlan::new(seed, Some(mutant))));
        let explored =
            explored.map(|steps| format!("explorer, a violation in {} steps", steps.len()));
        let found: Vec<String> = explored.into_iter().chain(simulated).collect();
        all &= !found.is_empty();
        let found = if found.is_empty() { "NOT DETECTED".into() } else { found.join("; ") };
        println!("{mutant:?}: {found}");
    }
    for bug in Part::parse(&arguments)?.of(ServerBug::all()) {
        let found = seeds.all().find_map(|seed| detection(RunPlan::with_server(seed, Some(bug))));
        all &= found.is_some();
        println!("{bug:?}: {}", found.as_deref().unwrap_or("NOT DETECTED"));
    }
    Ok(all)
}

fn detection(plan: RunPlan) -> Option<String> {
    Some(format!("seed {}, by the check `{}`", plan.seed, plan.failure()?.check))
}
