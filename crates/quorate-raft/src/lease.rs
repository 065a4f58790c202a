//! Leases: a leader answers reads alone, and the log is the lease (`LeaseGuard`, arXiv 2512.15659).
//!
//! Where the membership names a [lease](crate::Membership::lease_ms), whoever is elected commits nothing until its log has not taken anything
//! of another member's for so long. It holds every committed entry (leader completeness), and got each of them after it was made. So a
//! leader that made an entry which is committed by now is, for a little less than a lease from then on, the only one that commits anything:
//! it answers reads at once, by its own commit index.
//!
//! - It takes no message. It takes time where a leader dies: whoever is elected sooner than a lease lasts waits for what is left of it, as it is
//!   where timeouts [follow the network](crate::adaptive_timeout), and after a start; also a leader that dies and is back at once, which can't know that
//!   the lease was its own.
//! - Of clocks only the speed matters: a leader counts on seven eighths of a lease, so one clock may run an eighth faster than another. None may
//!   stand still or jump.
//! - Where nothing is written and reads follow one another, an empty entry renews the lease.
//! - A leader that hands over gives up its lease for the rest of its term; if it had committed something in it, no earlier one is left, and its
//!   successor commits at once.
//! - While the membership changes, reads take the way that they take [without a lease](crate::read).
//!
//! A membership without a lease costs nothing. While a change is not committed, the longest lease counts that it and those before it name.
//!
//! While it waits out the lease that it inherited, a new leader reads if its log had nothing open when it was elected: by
//! [asking a quorum](crate::read) until its first entry is durable on one, and alone from then on. Every later leader holds that entry and waits for
//! it, and an earlier one can commit nothing more. Left out: reads that open entries have nothing to do with (`LeaseGuard`'s "limbo region");
//! `docs/decisions/0028-an-inherited-lease-needs-no-common-clock.md`.

use std::collections::VecDeque;

use crate::election::State;
use crate::machine::{Core, StepContext};
use crate::{Index, Membership, Mono, Mutant, Origin};

/// A leader's own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lease {
    /// Entries that it made and that no quorum holds, with the moment of each: one in an eighth of a lease.
    pub(crate) made: VecDeque<(Index, Mono)>,
    /// When the newest of those that a quorum holds was made.
    pub(crate) since: Option<Mono>,
    /// Somebody was told to take over.
    pub(crate) is_given_up: bool,
    /// When the last read came in.
    pub(crate) read_at: Option<Mono>,
}

impl Lease {
    /// The leader made an entry.
    fn note(&mut self, index: Index, now: Mono, lease_ns: u64) {
        // What is older would be no lease any more.
        while self.made.pop_front_if(|(_, at)| at.after(lease_ns) <= now).is_some() {}
        if self.made.back().is_none_or(|(_, at)| at.after(lease_ns / 8) <= now) {
            self.made.push_back((index, now));
        }
    }

    /// A quorum holds its leader's log up to `reached`, durably.
    pub(crate) fn follow_quorum(&mut self, reached: Index) {
        while let Some((_, at)) = self.made.pop_front_if(|(index, _)| *index <= reached) {
            self.since = Some(at);
        }
    }
}

impl Membership {
    /// For how long whoever is elected commits nothing, in nanoseconds.
    pub(crate) fn lease_ns(&self) -> u64 {
        u64::from(self.lease_ms) * 1_000_000
    }
}

impl Core {
    /// Whether this member leads and nobody else can have committed anything.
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

    /// This leader made entries up to `index`.
    pub(crate) fn note_made(&mut self, index: Index, now: Mono) {
        let lease_ns = self.configurations.newest().lease_ns();
        if let State::Leader(lead) = &mut self.state
            && lease_ns > 0
        {
            lead.lease.note(index, now, lease_ns);
        }
    }

    /// A read came in. If it is not the first one in a lease's time, the lease is to last, also if nothing is written.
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

    /// The log took what another member made, which may hold a lease: by a membership that is in it now, or was before, of `before_ns`.
    pub(crate) fn respect_lease(&mut self, before_ns: u64, now: Mono) {
        let mut lease_ns = self.configurations.lease_ns(self.commit).max(before_ns);
        if self.config.has(Mutant::OnlyNewestLeaseCounts) {
            lease_ns = self.configurations.newest().lease_ns();
        }
        if lease_ns > 0 {
            self.held_until = self.held_until.max(now.after(lease_ns));
        }
    }

    /// Whether another member may still answer reads without this one's commits.
    pub(crate) fn is_held(&self, now: Mono) -> bool {
        self.held_until > now && !self.config.has(Mutant::CommitsDuringLease)
    }

    /// The leader that says so gave up its lease. Where it had committed something in its term, nobody else holds one.
    pub(crate) fn take_over_lease(&mut self) {
        if self.log.term_at(self.commit) == Some(self.term) {
            self.held_until = Mono(0);
        }
    }

    /// When a leader may commit again, if it had to wait.
    pub(crate) fn held_due(&self) -> Option<Mono> {
        (self.held_until > Mono(0)).then_some(self.held_until)
    }

    /// A leader looks whether it may commit again.
    pub(crate) fn end_hold(&mut self, ctx: &mut StepContext<'_>) {
        if self.held_due().is_some_and(|due| due <= ctx.now) {
            self.held_until = Mono(0);
            self.maybe_commit(ctx);
        }
    }
}
