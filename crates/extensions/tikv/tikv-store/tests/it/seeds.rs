//! A few runs of the simulator.

use quorate_sim_kit::Case;
use quorate_store_sim::{Coverage, StorePlan, run};
use quorate_test_support::cases;

#[test]
fn first_seeds_pass_and_reach_every_kind_of_change() {
    let mut coverage = Coverage::default();
    let (seeds, reaches_all) = cases((1, false), (12, true));
    for seed in 0..seeds {
        let run = run(&StorePlan::new(seed));
        assert_eq!(run.breach, None, "seed {seed}");
        coverage.merge(&run.coverage);
    }
    for name in [
        "splits",
        "merges",
        "aborts",
        "moves",
        "snapshots",
        "removals",
        "crashes",
        "parallel_rounds",
    ] {
        assert!(!reaches_all || coverage.get(name) > 0, "no {name} in {coverage}");
    }
}

#[test]
fn same_seed_gives_the_same_run() {
    let mut plan = StorePlan::new(100);
    plan.is_traced = true;
    let first = run(&plan);
    assert!(first == run(&plan) && !first.trace.is_empty());
    plan.is_traced = false;
    assert_eq!(run(&plan).hash, first.hash, "tracing changes nothing");
    assert_ne!(run(&StorePlan::new(101)).hash, first.hash);
}

#[cfg(feature = "mutants")]
#[test]
fn hole_in_the_reports_is_detected() {
    use quorate_store_sim::{Scenario, StoreCheck, detect};
    let found =
        detect(quorate_tikv_store::StoreBug::SplitReportsParentOnly, Scenario::Splits, 0..5);
    assert_eq!(found.map(|(_, breach)| breach.check), Some(StoreCheck::Reports));
}

/// Otherwise shrinking could end at a failure that it has caused itself.
#[test]
fn smallest_plan_passes() {
    let mut plan = StorePlan::new(1);
    for dimension in StorePlan::DIMENSIONS {
        (dimension.set)(&mut plan, dimension.min);
    }
    assert_eq!(plan.failure(), None);
}

#[cfg(feature = "mutants")]
#[test]
fn failing_seed_shrinks_to_a_command_that_replays_it() {
    let words = ["--seed", "0", "--scenario", "Splits", "--mutant", "SplitReportsParentOnly"];
    let whole = StorePlan::parse(&words).unwrap();
    let shrunk = quorate_sim_kit::shrink(whole.clone()).unwrap();
    assert_eq!(shrunk.failure.check, "Reports");
    let command = shrunk.command();
    assert!(shrunk.case.clients < whole.clients && command.contains(" --faults 0 "), "{shrunk}");
    let options: Vec<_> = command.split(' ').skip(2).collect();
    assert_eq!(StorePlan::parse(&options).unwrap().failure(), Some(shrunk.failure));
}
