//! The wrong behaviour of the state machine under [injected bugs](Bug). Without the feature
//! `mutants`, none of it is reachable.

use std::sync::Arc;

use quorate_etcd_kv::RevisionEvents;
use quorate_etcd_member::Bug;

use crate::shared::Shared;

/// Whether the lessor keeps its leases when a snapshot is installed: [`Bug::LeasesNotReloaded`].
pub(super) fn keeps_old_leases(shared: &Shared) -> bool {
    shared.makes(Bug::LeasesNotReloaded)
}

/// Under [`Bug::StaleHashEnds`], fails if a snapshot has replaced the state that was hashed.
pub(super) fn fail_on_stale_hash(shared: &Shared, is_stale: bool) -> anyhow::Result<()> {
    let fails = is_stale && shared.makes(Bug::StaleHashEnds);
    anyhow::ensure!(!fails, "the state that was hashed is gone");
    Ok(())
}

/// Returns `bytes_max`, or under [`Bug::RunsUnbounded`] no limit.
pub(super) fn lift_reply_limit(shared: &Shared, bytes_max: usize) -> usize {
    if shared.makes(Bug::RunsUnbounded) { usize::MAX } else { bytes_max }
}

/// Under [`Bug::EventsForgotten`], drops the last revision of a run before watches see it.
pub(super) fn forget_events(shared: &Shared, revisions: &mut Vec<Arc<RevisionEvents>>) {
    revisions.pop_if(|_| shared.makes(Bug::EventsForgotten));
}
