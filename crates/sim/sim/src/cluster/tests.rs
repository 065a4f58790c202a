//! Tests of the cluster world: correct runs pass, have plenty of activity, and are reproducible.

use quorate_etcd_kv::Reader;
use quorate_test_support::{cases, sweep};

use super::{
    Member, World,
    chronicle::Chronicle,
    focus::Focus,
    plan::{MS, Plan},
    run, run_seed,
};
use crate::{core::Options, core::world::Counts};

fn short() -> Options {
    Options { seconds: Some(15), ..Options::default() }
}

#[test]
fn honest_runs_are_let_go_and_much_happens_in_them() {
    let mut sum = Counts::default();
    let mut group_answers = 0;
    let mut groups_refused = 0;
    let (seeds, least) = cases((2..3, [1, 1, 0, 0, 0, 0]), (0..24, [49, 1_201, 801, 25, 101, 1]));
    for seed in seeds {
        let (outcome, world) = run(Plan::new(seed, &short()), Chronicle::default());
        assert_eq!(outcome.failure, None, "seed {seed}");
        sum.elections += outcome.counts.elections;
        sum.commits += outcome.counts.commits;
        sum.grants += outcome.counts.grants;
        sum.crashes += outcome.counts.crashes;
        group_answers += world.group_answers();
        groups_refused += world.groups_refused();
    }
    let counts =
        [sum.elections, sum.commits, sum.grants, sum.crashes, group_answers, groups_refused];
    assert!(counts.iter().zip(least).all(|(count, least)| *count >= least), "{counts:?}");
}

#[test]
fn overlapping_syncs_end_in_any_order_and_lose_nothing() {
    let plans = (0..).map(|seed| Plan::new(seed, &short()));
    let on_volumes = plans.filter(|plan| plan.disk.overlaps && plan.disk.sync_more_ns >= 2 * MS);
    let overtaking = on_volumes.take(cases(2, 12)).map(|plan| {
        let (outcome, world) = run(plan, Chronicle::default());
        assert_eq!(outcome.failure, None, "seed {}", outcome.seed);
        world.overtaking_syncs
    });
    assert!(overtaking.sum::<u64>() > 0);
}

#[cfg(feature = "mutants")]
#[test]
fn batch_that_is_acknowledged_at_the_next_sync_is_found() {
    let options = Options { mutant: super::bugs::OF_OVERLAPS, ..short() };
    let failure = (0..20).find_map(|seed| run_seed(seed, &options).failure);
    assert_eq!(failure.map(|it| it.judge), Some(crate::core::world::Judge::DiskMonotony));
}

#[test]
fn absurd_adviser_changes_the_run_and_breaks_no_invariant() {
    for seed in cases(1..2, 0..3) {
        let outcome = run_seed(seed, &Options { absurd_adviser: true, ..short() });
        assert_eq!(outcome.failure, None, "seed {seed}");
        assert_ne!(outcome.hash, run_seed(seed, &short()).hash, "seed {seed}");
    }
}

#[test]
fn a_witness_comes_to_vote_and_keeps_entries() {
    let options = Options { seconds: Some(30), ..Options::default() };
    let plans = (0..).map(|seed| Plan::new(seed, &options));
    let mut with_witness = plans.filter(|plan| plan.joins > 0 && plan.has_witness).take(3);
    let votes = with_witness.any(|plan| {
        let (outcome, world) = run(plan.clone(), Chronicle::default());
        assert_eq!(outcome.failure, None, "seed {}", plan.seed);
        let is_kept = |number: usize| world.checker.told(number).durable > 100;
        world.members.iter().any(|one| one.id.is_witness() && is_kept(one.number))
    });
    assert!(votes);
}

/// The first seeds with this focus, each of which must pass.
fn focused(focus: Focus, count: usize) -> impl Iterator<Item = World> {
    let options = Options { seconds: Some(25), ..Options::default() };
    let plans = (0..).map(move |seed| Plan::new(seed, &options));
    plans.filter(move |plan| plan.focus == Some(focus)).take(count).map(|plan| {
        let (outcome, world) = run(plan, Chronicle::default());
        assert_eq!(outcome.failure, None, "seed {}", outcome.seed);
        world
    })
}

#[test]
fn callers_are_served_and_refused_and_runs_repeat() {
    let counts = |seeds| -> Vec<_> {
        let worlds = focused(Focus::Access, seeds);
        worlds.map(|world| (world.access.counts(), world.hash.value())).collect()
    };
    let first = counts(2);
    let sum = |nth: usize| first.iter().map(|(counts, _)| counts[nth]).sum::<usize>();
    let replies = sum(0);
    let refusals = sum(1);
    let backups = sum(2);
    assert!(refusals > 0 && backups > 0 && replies > refusals + backups, "{first:?}");
    let repeated = cases(1, 2);
    assert_eq!(first[..repeated], counts(repeated));
}

#[test]
fn each_focus_reaches_its_boundary() {
    let all = [Focus::WatchSteps, Focus::MembershipRestarts, Focus::LateAnswers, Focus::MovingBase];
    for focus in sweep(all, 4) {
        assert!(focused(focus, 8).any(|world| world.boundaries.hits > 0), "{focus:?}");
    }
}

#[test]
fn quotas_refuse_writes_and_their_usage_is_recounted() {
    let plans = (0..).map(|seed| Plan::new(seed, &short()));
    let is_refused = plans.filter(|plan| plan.load.has_landlord).take(8).any(|plan| {
        let (outcome, world) = run(plan, Chronicle::default());
        assert_eq!(outcome.failure, None, "seed {}", outcome.seed);
        let has_refused = |state: Reader| state.auth().tenants().quotas().any(|it| it.refused > 0);
        world.checker.recounts > 50
            && world.members.iter().filter_map(Member::reader).any(has_refused)
    });
    assert!(is_refused);
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let one = run_seed(3, &short());
    let other = run_seed(3, &short());
    assert_eq!((one.hash, one.events), (other.hash, other.events));
    assert_ne!(one.hash, run_seed(4, &short()).hash);
}

/// The shrunk script still exposes the planted bug, and passes on the correct code.
#[cfg(feature = "mutants")]
#[test]
fn a_failing_seed_is_cut_down() {
    let options = Options { mutant: 205, ..Options::default() };
    let events_max = cases(20_000, 500_000);
    let shrink = |seed, options: &Options| {
        super::shrink::shrink(super::cuts::Cuts::none(seed, options), events_max).ok()
    };
    // One short run is known to expose the bug. Runs of the usual length are the fallback.
    let brief = Options { seconds: Some(8), rate: Some(10), ..options };
    let known = cases(Some(14), None).and_then(|seed| shrink(seed, &brief));
    let shrunk = known.or_else(|| (0..20).find_map(|seed| shrink(seed, &options))).unwrap();
    assert!(shrunk.faults.1 <= shrunk.faults.0, "{shrunk:?}");
    assert!(shrunk.events <= usize::try_from(shrunk.events_before).unwrap(), "{shrunk:?}");
    let told = super::tell(&shrunk.script).unwrap();
    assert!(told.failure.is_some(), "{shrunk:?}");
    let honest = super::tell(&shrunk.script.replace("mutant 205", "mutant 0")).unwrap();
    assert_eq!(honest.failure, None, "{}", shrunk.script);
}
