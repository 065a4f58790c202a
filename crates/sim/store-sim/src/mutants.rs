//! The store's injected bugs, each with the scenario that finds it soonest.

use std::ops::Range;

use quorate_tikv_store::StoreBug;

use crate::{Breach, Scenario, StorePlan};

/// Every bug that the feature `mutants` can switch on.
pub const STORE_BUGS: [(StoreBug, Scenario); 14] = [
    (StoreBug::FrozenSourceReads, Scenario::Merges),
    (StoreBug::EpochCheckedOnAdmission, Scenario::Splits),
    (StoreBug::ReadAfterRemoval, Scenario::Evictions),
    (StoreBug::OverlappingSnapshot, Scenario::Splits),
    (StoreBug::InstallInTwoSteps, Scenario::Snapshots),
    (StoreBug::SplitReportsParentOnly, Scenario::Splits),
    (StoreBug::ChildStartsEarly, Scenario::Merges),
    (StoreBug::FreezeConfirmedEarly, Scenario::Merges),
    (StoreBug::WriteIgnoresEpoch, Scenario::Splits),
    (StoreBug::InstallLoggedEarly, Scenario::Snapshots),
    (StoreBug::OneFullDiskStopsRegion, Scenario::FullDisks),
    (StoreBug::FullReplicasAllStop, Scenario::FullDisks),
    (StoreBug::WritesUncounted, Scenario::OldCopies),
    (StoreBug::CongestedLeaderStays, Scenario::ThinLinks),
];

/// The first of `seeds` that fails with `bug` and passes without it.
pub fn detect(bug: StoreBug, scenario: Scenario, mut seeds: Range<u64>) -> Option<(u64, Breach)> {
    seeds.find_map(|seed| {
        let mut correct = StorePlan::of(scenario, seed);
        if !matches!(scenario, Scenario::FullDisks | Scenario::OldCopies | Scenario::ThinLinks) {
            correct.lasting_ns = 0;
        }
        let mut faulty = correct.clone();
        faulty.config.bug = Some(bug);
        let breach = crate::run(&faulty).breach?;
        crate::run(&correct).breach.is_none().then_some((seed, breach))
    })
}
