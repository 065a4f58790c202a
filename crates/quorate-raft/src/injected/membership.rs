//! Injected bugs in membership changes.

use super::has;
use crate::{Core, Mutant};

/// Switches from the old voters to the new ones in one entry.
#[inline]
pub(crate) fn skips_joint(core: &Core) -> bool {
    has(&core.config, Mutant::ChangeWithoutJoint)
}

/// Begins a change while another is in progress.
#[inline]
pub(crate) fn overlaps_changes(core: &Core) -> bool {
    has(&core.config, Mutant::TwoChangesAtOnce)
}

/// Stays in a joint configuration after it is committed.
#[inline]
pub(crate) fn skips_leaving_joint(core: &Core) -> bool {
    has(&core.config, Mutant::JointNotLeft)
}

/// Keeps a membership whose entry was truncated.
#[inline]
pub(crate) fn skips_membership_rollback(core: &Core) -> bool {
    has(&core.config, Mutant::ReplacedChangeCounts)
}
