//! Seeded synthetic incidents of eight kinds: recovery by its record against fixed playbooks.
//!
//! `cargo run --release -p quorate-advice --example incidents -- [FIRST_SEED [CLUSTERS
//! [INCIDENTS]]]`
//!
//! Every policy has the same detection, remedies, guard and cool-down, and needs no approval. Each
//! cluster begins without a record. Seeds below 1,000 are for tests and tuning.

#![allow(clippy::print_stdout, reason = "it prints its result")]
#![allow(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "all numbers are small"
)]

mod world;

use std::{collections::BTreeMap, error::Error, ops::Range};

use quorate_advice::{
    Adviser, Family, SymptomKind,
    recovery::{RecoveryManager, RecoveryPolicy},
};
use world::Cost;

const POLICIES: [(&str, Option<RecoveryPolicy>); 4] = [
    ("no action", None),
    ("static playbook", Some(RecoveryPolicy::Static)),
    ("escalating playbook", Some(RecoveryPolicy::Escalating)),
    ("by the record", Some(RecoveryPolicy::Record)),
];

fn measure(
    policy: Option<RecoveryPolicy>,
    seeds: Range<u64>,
    count: usize,
) -> Result<BTreeMap<SymptomKind, Cost>, String> {
    let mut costs = BTreeMap::new();
    for seed in seeds {
        let manager = RecoveryManager::new("all".parse()?);
        let family = policy.map(|it| Box::new(manager.with_policy(it)) as Box<dyn Family>);
        let mut adviser = Adviser::new(family.into_iter().collect(), Vec::new());
        for (day, incident) in (1..).zip(world::incidents(seed, count)) {
            world::run(
                &mut adviser,
                day * 86_400_000,
                incident,
                costs.entry(incident.kind).or_default(),
            );
        }
    }
    Ok(costs)
}

fn total(costs: &BTreeMap<SymptomKind, Cost>) -> Cost {
    costs.values().fold(Cost::default(), |sum, it| Cost {
        unavailable_seconds: sum.unavailable_seconds + it.unavailable_seconds,
        actions: sum.actions + it.actions,
        quorums_lost: sum.quorums_lost + it.quorums_lost,
    })
}

fn main() -> Result<(), Box<dyn Error>> {
    let numbers: Vec<u32> =
        std::env::args().skip(1).map(|it| it.parse()).collect::<Result<_, _>>()?;
    let number = |at: usize, default| u64::from(numbers.get(at).copied().unwrap_or(default));
    let first = number(0, 1000);
    let clusters = number(1, 10);
    let count = number(2, 50);
    println!("synthetic: {clusters} clusters from seed {first} on, {count} incidents each\n");
    let kinds = SymptomKind::ALL.map(SymptomKind::name).join(" | ");
    println!("| policy | unavailable s | actions | quorums lost by an action | {kinds} |");
    let mut totals = Vec::new();
    for (name, policy) in POLICIES {
        let costs = measure(policy, first..first + clusters, count as usize)?;
        let Cost { unavailable_seconds, actions, quorums_lost } = total(&costs);
        let each: Vec<_> =
            costs.values().map(|it| format!("{:.0}", it.unavailable_seconds)).collect();
        let each = each.join(" | ");
        println!("| {name} | {unavailable_seconds:.0} | {actions} | {quorums_lost} | {each} |");
        totals.push((name, unavailable_seconds));
    }
    let (_, ours) = totals.pop().unwrap_or_default();
    println!();
    for (name, theirs) in totals {
        println!("against {name}: {:.1} % less unavailable time", 100.0 * (1.0 - ours / theirs));
    }
    Ok(())
}

#[test]
fn recovery_loses_no_quorum_and_beats_no_action() {
    let [idle, ours] =
        [None, Some(RecoveryPolicy::Record)].map(|it| total(&measure(it, 0..4, 8).unwrap()));
    assert_eq!((idle.actions, ours.quorums_lost), (0, 0));
    assert!(ours.unavailable_seconds < 0.7 * idle.unavailable_seconds, "{ours:?} {idle:?}");
}
