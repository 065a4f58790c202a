//! Tests of the phase of lasting faults.

use quorate_test_support::sweep;

use super::Illness;
use crate::{
    cluster::{chronicle::Chronicle, plan::Plan, run},
    core::Options,
    rng::Rng,
};

#[test]
fn a_cluster_endures_each_illness() {
    for illness in sweep(Illness::DRAWN.iter().copied(), 5) {
        let mut plan = Plan { operates: false, ..Plan::new(1, &Options::default()) };
        plan.add_illness(illness, &mut Rng::new(1));
        let (outcome, _) = run(plan, Chronicle::default());
        assert_eq!(outcome.failure, None, "{illness:?}");
        assert!(outcome.tally.contains_key(illness.name()), "{:?}", outcome.tally);
    }
}
