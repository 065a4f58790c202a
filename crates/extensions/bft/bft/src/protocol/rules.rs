//! The rules on which safety rests. The engine and the explorer run this same code.
//!
//! Safety argument: let block B of round r be committed, so a quorum voted for its child in round
//! r + 1, and each honest voter's `high_round` is at least r from then on. A later certified block
//! either has a QC of the round before it, or a TC. The TC's quorum shares an honest member with
//! those voters, which timed out after it voted and so reported at least r. Either way the block's
//! QC is of round r or later, and by induction it extends B.

use crate::Mutant;

/// The view that a round belongs to.
pub fn view_of(round: u64) -> u64 {
    round >> 32
}

/// A view's first round. In view 0 that is the round of the epoch's base, which is not voted on.
pub fn first_round(view: u64) -> u64 {
    view.saturating_mul(1 << 32)
}

/// A view's last round, for which its timeouts are signed.
pub fn last_round(view: u64) -> u64 {
    first_round(view) | u64::from(u32::MAX)
}

/// The number of Byzantine members that a cluster of this size tolerates.
pub fn liars_tolerated(members: usize) -> usize {
    members.saturating_sub(1) / 3
}

/// A member's promises in an epoch. They are durable before a vote or timeout is sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VotingRules {
    /// The member votes in no round up to this.
    pub voted_round: u64,
    /// The lock: the round of the highest QC that it has seen.
    pub high_round: u64,
    /// An injected bug.
    pub mutant: Option<Mutant>,
}

impl VotingRules {
    /// The signatures that a certificate needs. Two quorums share an honest member.
    pub fn quorum(&self, members: usize) -> usize {
        let quorum = members - liars_tolerated(members);
        quorum.saturating_sub(usize::from(Mutant::SmallQuorum.is(self.mutant)))
    }

    /// Notes a QC.
    pub fn observe(&mut self, qc_round: u64) {
        self.high_round = self.high_round.max(qc_round);
    }

    /// The lock rule: whether a block of `round` may extend a QC of `qc_round`. `timeout` is the
    /// view of the proposal's TC, and the highest round that the TC reports.
    pub fn justifies(&self, round: u64, qc_round: u64, timeout: Option<(u64, u64)>) -> bool {
        let Some(before) = round.checked_sub(1) else { return false };
        let after_timeout = timeout.is_some_and(|(view, high_round)| {
            last_round(view) == before && (qc_round >= high_round || Mutant::NoLock.is(self.mutant))
        });
        qc_round == before || (qc_round < before && after_timeout)
    }

    /// Votes for such a block if the rules allow it.
    pub fn vote(&mut self, round: u64, qc_round: u64, timeout: Option<(u64, u64)>) -> bool {
        let fresh = round > self.voted_round
            || (round == self.voted_round && Mutant::VoteTwice.is(self.mutant));
        let allowed = fresh && self.justifies(round, qc_round, timeout);
        if allowed {
            self.voted_round = round;
            self.observe(qc_round);
        }
        allowed
    }

    /// Gives up a view, and returns the round that the timeout reports.
    pub fn time_out(&mut self, view: u64) -> u64 {
        if !Mutant::VoteAfterTimeout.is(self.mutant) {
            self.voted_round = self.voted_round.max(last_round(view));
        }
        if Mutant::TimeoutHidesLock.is(self.mutant) { 0 } else { self.high_round }
    }

    /// The commit rule: whether a QC for a block of `round` commits its parent.
    pub fn commits(&self, round: u64, parent_round: u64) -> bool {
        round.checked_sub(1) == Some(parent_round) || Mutant::CommitAcrossGap.is(self.mutant)
    }
}
