//! Members with stores under seeded faults, decided by the production functions: this crate's, the
//! store table's, `check_step` and the plan of recovery.
//!
//! Faults stop machines, destroy, unmount and put back directories, restore old copies, fill disks,
//! flip bits in replicas and in members' own files, and step clocks. An operator replaces members,
//! also by force. etcd's group always has its majority here, and regions neither split nor merge:
//! `quorate-sim` and `quorate-store-sim` cover those.
//!
//! `QUORATE_LIFECYCLE_SEEDS` sets the number of seeds.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "all of this is a test")]

mod operator;
mod regions;
mod world;

use world::{Bug, Violation, World};

const STEPS: usize = 250;

fn seeds() -> u64 {
    std::env::var("QUORATE_LIFECYCLE_SEEDS").map_or(300, |count| count.parse().unwrap())
}

fn run(seed: u64, bug: Option<Bug>) -> Result<World, Violation> {
    let mut world = World::bootstrap(seed, bug)?;
    for _ in 0..STEPS {
        world.step()?;
    }
    world.bring_back()?;
    Ok(world)
}

#[test]
fn key_with_one_good_copy_can_be_brought_back() {
    let mut seen = std::collections::BTreeSet::new();
    for seed in 0..seeds() {
        match run(seed, None) {
            Ok(world) => seen.extend(world.seen),
            Err(violation) => panic!("seed {seed}: {violation:?}"),
        }
    }
    let all = ["handover", "hold", "recovery", "repair", "retirement", "return", "set aside"];
    assert_eq!(Vec::from_iter(seen), all);
}

#[test]
fn each_guard_is_missed_when_it_is_off() {
    for (bug, expected) in [
        (Bug::SuccessorRetiresStore, Violation::MajorityRetired),
        (Bug::LossByCountOfStores, Violation::MajorityRetired),
        (Bug::RetirementIsFinal, Violation::KeyNotBroughtBack),
        (Bug::OldCopyRuns, Violation::WriteForgotten),
        (Bug::RepairUnchecked, Violation::LastCopyDeleted),
    ] {
        assert!((0..2000).any(|seed| run(seed, Some(bug)).err() == Some(expected)), "{bug:?}");
    }
}
