//! Read leases: a leader serves reads without a quorum, and the log is the lease (`LeaseGuard`,
//! arXiv 2512.15659).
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
//! - A leader that transfers leadership gives up its lease for the rest of its term. If it has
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
use crate::{Index, Membership, Mono, Mutant, Origin};

/// A leader's lease state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lease {
    /// The leader's entries that no quorum holds yet, with their creation times. At most one is
    /// sampled per eighth of a lease.
    pub(crate) made: VecDeque<(Index, Mono)>,
    /// The creation time of the newest sampled entry that a quorum holds.
    pub(crate) since: Option<Mono>,
    /// The leader has sent `TimeoutNow` to a successor.
    pub(crate) is_given_up: bool,
    /// The arrival time of the last read.
    pub(crate) read_at: Option<Mono>,
}

impl Lease {
    /// Records the creation of an entry.
    fn note(&mut self, index: Index, now: Mono, lease_ns: u64) {
        // Older entries would give a lease that has already expired.
        while self.made.pop_front_if(|(_, at)| at.after(lease_ns) <= now).is_some() {}
        if self.made.back().is_none_or(|(_, at)| at.after(lease_ns / 8) <= now) {
            self.made.push_back((index, now));
        }
    }

    /// Records that the leader's log is durable on a quorum up to `reached`.
    pub(crate) fn follow_quorum(&mut self, reached: Index) {
        while let Some((_, at)) = self.made.pop_front_if(|(index, _)| *index <= reached) {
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
        let lasts = |since: Mono| now.since(since) < lease_ns - lease_ns / 8;
        !is_changing
            && (!lead.lease.is_given_up || self.config.has(Mutant::LeaseOutlivesTransfer))
            && (lead.knows_all(self.commit) || self.config.has(Mutant::InheritedLeaseIgnoresOpen))
            && lead.lease.since.is_some_and(lasts)
    }

    /// Records that this leader created entries up to `index`.
    pub(crate) fn note_made(&mut self, index: Index, now: Mono) {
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
        let is_quiet = self.log.last().index == self.commit && !lead.lease.is_given_up;
        let is_due = lead.lease.since.is_none_or(|since| ctx.now.since(since) >= lease_ns / 2);
        if is_wanted && is_due && is_quiet {
            let range = self.log.append(self.term, [0]);
            self.stage_append(range, Origin::Noop { term: self.term }, ctx);
            self.replicate_all(ctx);
        }
    }

    /// Delays commits after receiving entries from another member, which may hold a lease. The
    /// lease comes from a membership now in the log, or from an earlier one with a lease of
    /// `before_ns`.
    pub(crate) fn respect_lease(&mut self, before_ns: u64, now: Mono) {
        let mut lease_ns = self.configurations.lease_ns(self.commit).max(before_ns);
        if self.config.has(Mutant::OnlyNewestLeaseCounts) {
            lease_ns = self.configurations.newest().lease_ns();
        }
        if lease_ns > 0 {
            self.held_until = self.held_until.max(now.after(lease_ns));
        }
    }

    /// Whether another member may still serve lease reads that would miss this member's commits.
    pub(crate) fn is_held(&self, now: Mono) -> bool {
        self.held_until > now && !self.config.has(Mutant::CommitsDuringLease)
    }

    /// Handles a transfer, in which the old leader gave up its lease. If that leader had committed
    /// an entry in its term, no other lease remains.
    pub(crate) fn take_over_lease(&mut self) {
        if self.log.term_at(self.commit) == Some(self.term) {
            self.held_until = Mono(0);
        }
    }

    /// The time at which a waiting leader may commit again.
    pub(crate) fn held_due(&self) -> Option<Mono> {
        (self.held_until > Mono(0)).then_some(self.held_until)
    }

    /// Resumes committing if the inherited lease has expired.
    pub(crate) fn end_hold(&mut self, ctx: &mut StepContext<'_>) {
        if self.held_due().is_some_and(|due| due <= ctx.now) {
            self.held_until = Mono(0);
            self.maybe_commit(ctx);
        }
    }
}
