//! The choice of feature levels, and power cuts during the migration between engines.

use quorate_etcd_kv::{COMMAND_VERSION, FEATURE_LEVEL_FIRST, FEATURE_LEVEL_STORES};
use quorate_vfs::Faults;

use super::{plan::Plan, world::World};
use crate::rng::Rng;

/// The approximate number of disk calls in a migration.
const MIGRATION_CALLS: u64 = 80;

impl Plan {
    /// Half of the seeds found their cluster as users do. The others begin at an earlier level, and
    /// most of those rise under load. With an injected bug they stay at the first level, in redb.
    pub(super) fn choose_levels(&mut self) {
        let rng = &mut Rng::fork(self.seed, 0x15_3e46);
        // Few runs retain enough table files to reach the bound on old views.
        if rng.below(8) >= 4 && self.mutant != super::bugs::OF_VIEWS {
            return;
        }
        self.initial_level = FEATURE_LEVEL_FIRST;
        if self.mutant != 0 {
            return;
        }
        if rng.chance(400_000) {
            let earlier: Vec<u8> = (FEATURE_LEVEL_STORES..COMMAND_VERSION).collect();
            self.initial_level = rng.pick(&earlier).copied().unwrap_or(FEATURE_LEVEL_FIRST);
        }
        self.load.finalizes = rng.chance(700_000) && !self.is_far();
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
