//! Fixed sequences of acts: they pass on the shipped code, and expose the injected bugs.

use anyhow::Result;
use quorate_etcd_kv::{COMMAND_VERSION, FEATURE_LEVEL_PROMISES};

use super::{Act, Deployment};

fn run(size: usize, mutant: u16, acts: &[Act]) -> Result<Deployment> {
    let mut deployment = Deployment::new(0, mutant);
    deployment.flags.size = size;
    deployment.flags.level = COMMAND_VERSION;
    deployment.flags.has_archive = false;
    deployment.flags.has_regions = acts.contains(&Act::RecoverStores);
    deployment.bootstrap()?;
    acts.iter().try_for_each(|act| deployment.perform(*act))?;
    Ok(deployment)
}

#[test]
fn keys_and_auth_outlive_restore_and_takeover_and_the_run_repeats() {
    let acts = [
        Act::EnableAuth,
        Act::ToggleArchive,
        Act::RestoreArchive,
        Act::StartStandby,
        Act::TakeOver,
    ];
    let hash = || run(1, 0, &acts).unwrap().datacenter.hash.value();
    assert_eq!(hash(), hash());
}

/// A site's findings enter its parent's log, so they must not depend on the real clock.
#[test]
fn run_with_a_site_repeats() {
    let acts = [Act::AddSite, Act::PowerCut, Act::Compact];
    let hash = || run(3, 0, &acts).unwrap().datacenter.hash.value();
    assert_eq!(hash(), hash());
}

#[test]
fn usage_stays_exact_over_restarts_restores_a_takeover_and_a_sites_writes() {
    let mut deployment = Deployment::new(0, 0);
    deployment.sets_quotas = true;
    deployment.flags.size = 1;
    deployment.flags.level = FEATURE_LEVEL_PROMISES;
    deployment.flags.has_archive = true;
    deployment.flags.has_regions = false;
    deployment.bootstrap().unwrap();
    for act in [
        Act::Finalize,
        Act::PowerCut,
        Act::RestoreArchive,
        Act::Finalize,
        Act::StartStandby,
        Act::Compact,
        Act::TakeOver,
        Act::AddSite,
    ] {
        deployment.perform(act).unwrap();
    }
    assert!(deployment.site.is_some() && !deployment.expected.quotas.is_empty());
}

#[test]
fn site_is_added_only_without_an_archive() {
    let parent = run(1, 0, &[Act::AddSite]).unwrap();
    assert!(parent.site.is_some());
    let archived = run(1, 0, &[Act::ToggleArchive, Act::AddSite]).unwrap();
    assert!(archived.site.is_none());
}

#[test]
fn tenants_keep_their_ids_when_placement_is_lost() {
    assert_eq!(run(3, 0, &[Act::RecoverStores]).unwrap().expected.keyspaces.len(), 3);
}

#[cfg(feature = "mutants")]
#[test]
fn each_injected_bug_violates_its_invariant() {
    use crate::{
        cluster::bugs,
        core::world::{Judge, Violation},
    };
    for (size, mutant, acts, judge) in [
        (1, bugs::RESTORE_STORES_NO_LEVEL, &[Act::RestoreSnapshot][..], Judge::Monotonicity),
        (1, bugs::FEATURES_UNCHECKED, &[Act::ToggleArchive, Act::AddSite], Judge::Protection),
        (3, bugs::RECOVERY_IGNORES_DATA, &[Act::RecoverStores], Judge::Monotonicity),
    ] {
        let violation: Violation = run(size, mutant, acts).err().unwrap().downcast().unwrap();
        assert_eq!(violation.judge, judge, "{violation}");
    }
}

fn run_on_faulty_target(seed: u64, mutant: u16) -> Result<Deployment> {
    let mut deployment = Deployment::new(seed, mutant);
    deployment.run_on_faulty_target()?;
    Ok(deployment)
}

#[test]
fn archive_on_a_faulty_target_offers_only_true_restore_points_and_the_run_repeats() {
    let hash = || run_on_faulty_target(0, 0).unwrap().datacenter.hash.value();
    assert_eq!(hash(), hash());
}

#[cfg(feature = "mutants")]
#[test]
fn each_injected_bug_of_the_archive_violates_its_invariant() {
    use crate::{
        cluster::bugs,
        core::world::{Judge, Violation},
    };
    for (mutant, judge) in [
        (bugs::ARCHIVE_TIMES_INFERRED, Judge::History),
        (bugs::ARCHIVE_LOSS_UNREPORTED, Judge::Protection),
    ] {
        let error = (5..45).find_map(|seed| run_on_faulty_target(seed, mutant).err());
        let violation: Violation = error.unwrap().downcast().unwrap();
        assert_eq!(violation.judge, judge, "{violation}");
    }
}

#[test]
fn cluster_with_authentication_and_regions_records_tikv_auth_in_either_order() {
    for acts in [[Act::EnableAuth, Act::EnableRegions], [Act::EnableRegions, Act::EnableAuth]] {
        let mut deployment = run(3, 0, &acts).unwrap();
        let state = deployment.current_state(deployment.members[0]).unwrap();
        assert!(!state.auth().tenants().is_tikv_auth_unset(), "{acts:?}");
        drop(state);
        deployment.perform(Act::RestoreSnapshot).unwrap();
    }
}
