//! Read leases: when a leader may serve reads without a quorum, and how long its successor must
//! wait before it commits.
//!
//! The lease of thesis 6.4.1 rests on heartbeats, and on followers that refuse to vote. Here the
//! log is the lease (`LeaseGuard`, arXiv 2512.15659), so elections may happen at any time.
//!
//! If the membership sets a [lease](crate::Membership::lease_ms), a new leader commits nothing
//! until one lease duration after it last received an entry from another member. It holds every
//! committed entry (leader completeness), and received each after that entry was created. So once a
//! leader's entry is committed, no other member can commit for slightly less than a lease after the
//! entry's creation. During that time the leader serves reads at once, at its own commit index.
//!
//! - Leases cost no messages, but can delay failover: a leader elected before the lease expires
//!   waits for the remainder. This happens with [adaptive timeouts](crate::adaptive_timeout) and
//!   after a start. It includes a leader that restarts at once, since it cannot know that the lease
//!   was its own.
//! - Only clock rates matter. A leader relies on seven eighths of a lease, so one clock may run an
//!   eighth faster than another. No clock may stop or jump.
//! - If reads keep arriving but nothing is written, a no-op entry renews the lease.
//! - A leader that transfers leadership revokes its lease for the rest of its term. If it has
//!   committed an entry in that term, no earlier lease remains, and its successor commits at once.
//! - During a membership change, reads use [`ReadIndex`](crate::read).
//!
//! A membership without a lease costs nothing. While a change is uncommitted, the longest lease of
//! the new and the earlier memberships applies.
//!
//! While it waits out an inherited lease, a new leader serves reads if its log had no uncommitted
//! entries at its election. It [confirms them with a quorum](crate::read) until its first entry is
//! durable on a quorum, and serves them locally from then on. Every later leader holds that entry
//! and waits for its lease, and an earlier leader can commit nothing more. Left out: serving reads
//! that the uncommitted entries do not affect (`LeaseGuard`'s "limbo region"); see
//! `docs/decisions/0028-an-inherited-lease-needs-no-common-clock.md`.

use std::collections::VecDeque;

use crate::election::State;
use crate::machine::{Core, StepContext};
use crate::{Index, Membership, Mono, Origin, injected};

/// A leader's lease state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lease {
    /// The leader's entries that no quorum holds yet, with their creation times. At most one is
    /// sampled per eighth of a lease.
    pub(crate) samples: VecDeque<(Index, Mono)>,
    /// The creation time of the newest sampled entry that a quorum holds.
    pub(crate) since: Option<Mono>,
    /// The leader has sent `TimeoutNow` to a successor, which may commit without waiting. That
    /// message may arrive at any time, so aborting the transfer does not restore the lease.
    pub(crate) is_revoked: bool,
    /// The arrival time of the last read.
    pub(crate) read_at: Option<Mono>,
}

impl Lease {
    /// Records the creation of an entry.
    fn note(&mut self, index: Index, now: Mono, lease_ns: u64) {
        // Older entries would give a lease that has already expired.
        while self.samples.pop_front_if(|(_, at)| at.after(lease_ns) <= now).is_some() {}
        if self.samples.back().is_none_or(|(_, at)| at.after(lease_ns / 8) <= now) {
            self.samples.push_back((index, now));
        }
    }

    /// Records that the leader's log is durable on a quorum up to `reached`.
    pub(crate) fn extend_to(&mut self, reached: Index) {
        while let Some((_, at)) = self.samples.pop_front_if(|(index, _)| *index <= reached) {
            // The lease counts from the entry's creation. A follower's wait starts when it receives
            // the entry, which may be long before its acknowledgement arrives.
            self.since = Some(at);
        }
    }
}

impl Membership {
    /// The time for which a new leader delays commits, in nanoseconds.
    pub(crate) fn lease_ns(&self) -> u64 {
        u64::from(self.lease_ms) * 1_000_000
    }
}

impl Core {
    /// Whether this member is the leader and no other member can have committed anything.
    pub(crate) fn holds_lease(&self, now: Mono) -> bool {
        let State::Leader(lead) = &self.state else { return false };
        let lease_ns = self.configurations.newest().lease_ns();
        let is_changing = self.configurations.changed_at() > Some(self.commit);
        // The last eighth is the margin for clock drift.
        let lasts = |since: Mono| now.since(since) < lease_ns - lease_ns / 8;
        let is_usable = !lead.lease.is_revoked && lead.is_commit_current(self.commit);
        !is_changing
            && (is_usable || injected::uses_invalid_lease(self, lead))
            && lead.lease.since.is_some_and(lasts)
    }

    /// Records that this leader created entries up to `index`.
    pub(crate) fn note_lease_entry(&mut self, index: Index, now: Mono) {
        let lease_ns = self.configurations.newest().lease_ns();
        if let State::Leader(lead) = &mut self.state
            && lease_ns > 0
        {
            lead.lease.note(index, now, lease_ns);
        }
    }

    /// Records a read. If it is not the first within one lease duration, keeps the lease alive even
    /// without writes.
    pub(crate) fn renew_lease(&mut self, ctx: &mut StepContext<'_>) {
        let lease_ns = self.configurations.newest().lease_ns();
        let State::Leader(lead) = &mut self.state else { return };
        let before = lead.lease.read_at.replace(ctx.now);
        let is_wanted = before.is_some_and(|before| ctx.now.since(before) < lease_ns);
        // An uncommitted entry will extend the lease by itself, and a revoked lease is not renewed.
        let may_renew = self.log.last().index == self.commit && !lead.lease.is_revoked;
        let is_due = lead.lease.since.is_none_or(|since| ctx.now.since(since) >= lease_ns / 2);
        if is_wanted && is_due && may_renew {
            let range = self.log.append(self.term, [0]);
            self.stage_append(range, Origin::Noop { term: self.term }, ctx);
            self.replicate_all(ctx);
        }
    }

    /// Delays commits after receiving entries from another member, which may hold a lease. The
    /// lease comes from a membership now in the log, or from an earlier one with a lease of
    /// `before_ns`.
    pub(crate) fn wait_out_lease(&mut self, before_ns: u64, now: Mono) {
        // The newest membership alone is not enough: one append may shorten or disable a lease that
        // the leader still holds.
        let lease_ns = self.configurations.lease_ns(self.commit).max(before_ns);
        let lease_ns = injected::wrong_inherited_lease(self).unwrap_or(lease_ns);
        if lease_ns > 0 {
            self.commit_blocked_until = self.commit_blocked_until.max(now.after(lease_ns));
        }
    }

    /// Whether another member may still serve lease reads that would miss this member's commits.
    pub(crate) fn is_commit_blocked(&self, now: Mono) -> bool {
        self.commit_blocked_until > now && !injected::commits_during_lease(self)
    }

    /// Handles a transfer, in which the old leader stopped using its lease. If that leader had
    /// committed an entry in its term, it had waited out all earlier leases, so none remains.
    pub(crate) fn clear_inherited_lease(&mut self) {
        if self.log.term_at(self.commit) == Some(self.term) {
            self.commit_blocked_until = Mono(0);
        }
    }

    /// The time at which a waiting leader may commit again.
    pub(crate) fn commit_resume_due(&self) -> Option<Mono> {
        (self.commit_blocked_until > Mono(0)).then_some(self.commit_blocked_until)
    }

    /// Resumes committing if the inherited lease has expired.
    pub(crate) fn resume_commits(&mut self, ctx: &mut StepContext<'_>) {
        if self.commit_resume_due().is_some_and(|due| due <= ctx.now) {
            self.commit_blocked_until = Mono(0);
            self.maybe_commit(ctx);
        }
    }
}
