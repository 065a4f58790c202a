//! Small runs of the explorer, the simulator and the fuzz target's body.

use quorate_bft_sim::{
    explorer::{ExplorerBound, explore},
    fuzz, twins,
    world::{self, Lie, RunCounts, RunPlan, ServerLie},
};
use quorate_random::SplitMix64;
use quorate_sim_kit::Case;
use quorate_test_support::cases;

#[test]
fn no_commits_conflict_in_three_views_of_two_rounds() {
    let found = explore(ExplorerBound { views: 3, rounds: 2 }, None).unwrap();
    assert_eq!(found.violation, None);
    assert!(found.committing > 0);
    assert!(explore(ExplorerBound { views: 17, rounds: 1 }, None).is_err());
}

#[cfg(feature = "mutants")]
#[test]
fn explorer_finds_the_fork_that_a_missing_lock_rule_allows() {
    let mutant = Some(quorate_bft::Mutant::NoLock);
    let steps = explore(ExplorerBound { views: 2, rounds: 2 }, mutant).unwrap().violation.unwrap();
    assert!(steps.iter().any(|step| step.ends_with("times out view 0")), "{steps:?}");
}

#[test]
fn seeds_with_every_kind_of_liar_are_safe_and_live() {
    let mut counts = RunCounts::new();
    let (seeds, reaches_all) = cases((3, false), (40, true));
    for seed in 0..seeds {
        let verdict = world::run(RunPlan::new(seed, None), &mut |_, _, _| {});
        assert_eq!(verdict.violation, None, "seed {seed}");
        counts.extend(verdict.counts);
    }
    if reaches_all {
        assert!(Lie::ALL.iter().all(|lie| counts.contains_key(&format!("runs with {lie:?}"))));
        assert!(counts.contains_key("snapshots installed"));
    }
}

#[test]
fn liars_neither_forge_nor_hide_what_clients_sign() {
    let mut counts = RunCounts::new();
    let (seeds, lies) = cases((1, &[][..]), (6, &ServerLie::ALL[..]));
    for seed in 0..seeds {
        let verdict = world::run(RunPlan::with_server(seed, None), &mut |_, _, _| {});
        assert_eq!(verdict.violation, None, "seed {seed}");
        assert!(verdict.counts["statements confirmed"] >= 6, "seed {seed}");
        counts.extend(verdict.counts);
    }
    assert!(lies.iter().all(|lie| counts.contains_key(&format!("runs with {lie:?}"))));
}

#[test]
fn equivocating_leader_fails_however_it_splits_the_others() {
    for split in 0..8_u8 {
        let sides = [1, 2, 4].map(|bit| split & bit != 0);
        let outcome = twins::equivocating_leader(["a", "b"], sides, None).unwrap();
        let larger = if split.count_ones() >= 2 { "b" } else { "a" };
        assert!(outcome.agree() && outcome.healed[&2] == [larger], "{outcome:?}");
        assert_eq!(outcome.leader, 2);
    }
}

#[cfg(feature = "mutants")]
#[test]
fn equivocating_leader_succeeds_against_a_smaller_quorum() {
    let mutant = Some(quorate_bft::Mutant::SmallQuorum);
    assert!(!twins::equivocating_leader(["a", "b"], [false, true, true], mutant).unwrap().agree());
}

/// Otherwise shrinking could end at a failure that it has caused itself.
#[test]
fn lowest_size_of_each_dimension_passes() {
    for mut plan in [RunPlan::new(1, None), RunPlan::with_server(1, None)] {
        for dimension in RunPlan::DIMENSIONS.iter().rev() {
            (dimension.set)(&mut plan, dimension.min);
            assert_eq!(plan.failure(), None, "{plan:?}");
        }
    }
}

#[cfg(feature = "mutants")]
#[test]
fn failing_seed_shrinks_to_a_command_that_replays_it() {
    let mutant = Some(quorate_bft::Mutant::LatestClock);
    let shrunk = (0..40).find_map(|seed| quorate_sim_kit::shrink(RunPlan::new(seed, mutant)));
    let shrunk = shrunk.unwrap();
    assert_eq!(shrunk.failure.check, "time");
    let command = shrunk.command();
    assert!(command.contains(" --crashes 0 --network-faults 0 "), "{shrunk}");
    let replayed = RunPlan::parse(&command.split(' ').skip(2).collect::<Vec<_>>()).unwrap();
    assert_eq!((replayed, replayed.failure()), (shrunk.case, Some(shrunk.failure)));
}

#[test]
fn one_seed_is_one_run() {
    let trace = |plan| {
        let mut trace = Vec::new();
        world::run(plan, &mut |now_ms, to, bytes| {
            trace.push((now_ms, to, bytes.clone()));
        });
        trace
    };
    for plan in [RunPlan::new(5, None), RunPlan::with_server(5, None)] {
        assert_eq!(trace(plan), trace(plan));
    }
}

#[test]
fn mutated_conversations_cause_no_panic() {
    let mut cluster = crate::cluster::Cluster::checkpointing(8192);
    cluster.submit(3, "a");
    cluster.cut.insert(1);
    cluster.wait(2000);
    let received = cluster.sent.iter().filter(|(_, to, _)| *to == 2).map(|(.., bytes)| bytes);
    let mut corpus = Vec::new();
    for bytes in received.chain(&cluster.members[&2].records) {
        corpus.extend(u16::try_from(bytes.len() - 9).unwrap().to_be_bytes());
        corpus.extend(&bytes[9..]);
    }
    assert!(fuzz::feed(&corpus) > 10);
    let mut random = SplitMix64::new(1);
    let mut below = |bound: usize| random.index(bound);
    for _ in 0..cases(100, 2000) {
        let mut input = corpus.clone();
        for _ in 0..=below(4) {
            let at = below(input.len() - 8);
            let byte = [0, 1, 0xff][below(3)];
            input[at..=at + 7 * below(2)].fill(byte);
        }
        fuzz::feed(&input);
    }
}
