//! The choice of the key space's engine, and power cuts during the migration between engines.

use quorate_etcd_kv::{FEATURE_LEVEL_FIRST, FEATURE_LEVEL_STORES};
use quorate_vfs::Faults;

use super::{plan::Plan, world::World};
use crate::rng::Rng;

/// The approximate number of disk calls in a migration.
const MIGRATION_CALLS: u64 = 80;

impl Plan {
    /// A quarter of the seeds stay in redb. The others migrate: half when the cluster is founded,
    /// half under load. With an injected bug, half stay.
    pub(super) fn choose_engine(&mut self) {
        let drawn = Rng::fork(self.seed, 0x15_3e46).below(8);
        if drawn < if self.mutant == 0 { 2 } else { 4 } {
            return;
        }
        // Few runs retain enough table files to reach the bound.
        if self.mutant == super::bugs::OF_VIEWS {
            return;
        }
        self.load.finalizes = drawn.is_multiple_of(2) && self.mutant == 0 && !self.is_far();
        self.begins_migrated = !self.load.finalizes;
    }

    pub(super) fn new_cluster_level(&self) -> u8 {
        if self.begins_migrated { FEATURE_LEVEL_STORES } else { FEATURE_LEVEL_FIRST }
    }
}

impl World {
    /// Often cuts the power during the migration, when a member reaches the level under load.
    pub(super) fn maybe_cut_migration(&mut self, member: usize) {
        if !self.plan.load.finalizes || self.healed_at.is_some() {
            return;
        }
        let Some(one) = self.members.get_mut(member).filter(|one| !one.has_risen) else { return };
        let level = one.reader().and_then(|reader| reader.feature_level().ok());
        one.has_risen = level >= Some(FEATURE_LEVEL_STORES);
        if one.has_risen && self.rng.chance(500_000) {
            let power_off_at_call = Some(self.rng.below(MIGRATION_CALLS));
            self.break_disk(member, Faults { power_off_at_call, ..Faults::default() });
        }
    }
}
