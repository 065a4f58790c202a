//! A few runs of the simulator.

use quorate_store_sim::{Coverage, StorePlan, run};

#[test]
fn first_seeds_pass_and_reach_every_kind_of_change() {
    let mut coverage = Coverage::default();
    for seed in 0..12 {
        let run = run(&StorePlan::new(seed));
        assert_eq!(run.breach, None, "seed {seed}");
        coverage.merge(&run.coverage);
    }
    for name in ["splits", "merges", "aborts", "moves", "snapshots", "removals", "crashes"] {
        assert!(coverage.get(name) > 0, "no {name} in {coverage}");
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
