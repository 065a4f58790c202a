//! Injected bugs in linearizable reads and read leases.

use super::has;
use crate::election::Leadership;
use crate::lease::Lease;
use crate::replication::Replicator;
use crate::{Config, Core, Mono, Mutant};

/// Takes a read index from a new leader whose commit index may lag.
#[inline]
pub(crate) fn read_index_rule(core: &Core, is_current: bool) -> bool {
    is_current || has(&core.config, Mutant::ReadBeforeTermCommit)
}

/// Confirms every round without a quorum.
#[inline]
pub(crate) fn confirmed_round(core: &Core, round: u64) -> u64 {
    if has(&core.config, Mutant::ReadWithoutQuorum) { core.reads.asked() } else { round }
}

/// Counts the reply to any heartbeat for the newest round.
#[inline]
pub(crate) fn acked_round(replicator: &Replicator<'_>, round: u64) -> u64 {
    if has(replicator.config, Mutant::AnyHeartbeatConfirmsReads) { replicator.round } else { round }
}

/// Counts any `ReadIndexReply` for the newest request.
#[inline]
pub(crate) fn answered_request(core: &Core, request: Option<u64>) -> Option<u64> {
    if has(&core.config, Mutant::LateReadIndexCounts) { Some(core.reads.asked()) } else { request }
}

/// Lets unanswered reads wait indefinitely.
#[inline]
pub(crate) fn skips_read_expiry(core: &Core) -> bool {
    has(&core.config, Mutant::ReadsNotExpired)
}

/// Drops a read after one election timeout, when its reply may still be in flight.
#[inline]
pub(crate) fn read_timeout(core: &Core, timeout_ns: u64) -> u64 {
    if has(&core.config, Mutant::ReadsExpireEarly) {
        core.config.election_timeout_ns
    } else {
        timeout_ns
    }
}

/// Drops the reads at a leader change without telling the driver.
#[inline]
pub(crate) fn skips_dropped_reads(config: &Config) -> bool {
    has(config, Mutant::ReadsNotDropped)
}

/// Uses a lease that was revoked, or one whose holder's commit index may lag.
#[inline]
pub(crate) fn lease_rule(core: &Core, lead: &Leadership, is_usable: bool) -> bool {
    is_usable
        || (has(&core.config, Mutant::LeaseOutlivesTransfer) && lead.is_commit_current(core.commit))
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
pub(crate) fn inherited_lease(core: &Core, lease_ns: u64) -> u64 {
    if has(&core.config, Mutant::OnlyNewestLeaseCounts) {
        core.configurations.newest().lease_ns()
    } else {
        lease_ns
    }
}

/// Commits while an earlier leader may hold a lease.
#[inline]
pub(crate) fn lease_wait(core: &Core, is_blocked: bool) -> bool {
    is_blocked && !has(&core.config, Mutant::CommitsDuringLease)
}
