//! Injected bugs in linearizable reads and read leases.

use super::has;
use crate::election::Leadership;
use crate::lease::Lease;
use crate::replication::Replicator;
use crate::{Config, Core, Mono, Mutant};

/// Takes a read index from a new leader whose commit index may lag.
#[inline]
pub(crate) fn reads_before_own_commit(core: &Core) -> bool {
    has(&core.config, Mutant::ReadBeforeTermCommit)
}

/// Confirms every round without a quorum.
#[inline]
pub(crate) fn wrong_confirmed_round(core: &Core) -> Option<u64> {
    has(&core.config, Mutant::ReadWithoutQuorum).then(|| core.reads.asked())
}

/// Counts the reply to any heartbeat for the newest round.
#[inline]
pub(crate) fn wrong_acked_round(replicator: &Replicator<'_>) -> Option<u64> {
    has(replicator.config, Mutant::AnyHeartbeatConfirmsReads).then_some(replicator.round)
}

/// Counts any `ReadIndexReply` for the newest request.
#[inline]
pub(crate) fn wrong_request(core: &Core) -> Option<u64> {
    has(&core.config, Mutant::LateReadIndexCounts).then(|| core.reads.asked())
}

/// Lets unanswered reads wait indefinitely.
#[inline]
pub(crate) fn skips_read_expiry(core: &Core) -> bool {
    has(&core.config, Mutant::ReadsNotExpired)
}

/// Drops a read after one election timeout, when its reply may still be in flight.
#[inline]
pub(crate) fn wrong_read_timeout(core: &Core) -> Option<u64> {
    has(&core.config, Mutant::ReadsExpireEarly).then_some(core.config.election_timeout_ns)
}

/// Drops the reads at a leader change without telling the driver.
#[inline]
pub(crate) fn skips_dropped_reads(config: &Config) -> bool {
    has(config, Mutant::ReadsNotDropped)
}

/// Uses a lease that was revoked, or one whose holder's commit index may lag.
#[inline]
pub(crate) fn uses_invalid_lease(core: &Core, lead: &Leadership) -> bool {
    (has(&core.config, Mutant::LeaseOutlivesTransfer) && lead.is_commit_current(core.commit))
        || (has(&core.config, Mutant::InheritedLeaseIgnoresOpen) && !lead.lease.is_revoked)
}

/// Starts the lease at the acknowledgement of an entry instead of its creation.
#[inline]
pub(crate) fn after_lease_extended(config: &Config, lease: &mut Lease, now: Mono) {
    #[cfg(feature = "mutants")]
    if has(config, Mutant::LeaseFromAcknowledgement) {
        lease.since = Some(now);
    }
    #[cfg(not(feature = "mutants"))]
    let _ = (config, lease, now);
}

/// Waits out only the lease of the newest membership.
#[inline]
pub(crate) fn wrong_inherited_lease(core: &Core) -> Option<u64> {
    has(&core.config, Mutant::OnlyNewestLeaseCounts)
        .then(|| core.configurations.newest().lease_ns())
}

/// Commits while an earlier leader may hold a lease.
#[inline]
pub(crate) fn commits_during_lease(core: &Core) -> bool {
    has(&core.config, Mutant::CommitsDuringLease)
}
