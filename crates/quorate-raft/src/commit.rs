//! Advancing the commit index (Raft paper 5.3, 5.4.2) and emitting committed entries.
//!
//! A leader counts only *durable* replicas, including its own. It commits by counting only entries
//! of its own term; earlier entries are committed with them (figure 8). Followers learn the commit
//! index from the leader. The commit index may run ahead of a member's own disk, but entries are
//! emitted only when both committed and locally durable, so a state machine is never ahead of its
//! log.

use crate::election::State;
use crate::machine::{Core, StepContext};
use crate::{EntryRange, Index, Mono, Mutant};

impl Core {
    /// Recomputes a leader's commit index, unless an earlier leader may hold a lease. Returns
    /// whether it moved.
    pub(crate) fn advance_commit(&mut self, now: Mono) -> bool {
        let is_held = self.is_held(now);
        let id = self.config.id;
        let durable = self.durability.durable();
        let State::Leader(lead) = &mut self.state else { return false };
        let durable = if self.config.has(Mutant::OwnCopyBeforeDurable) {
            self.log.last().index
        } else {
            durable
        };
        let held = |node| if node == id { durable } else { lead.match_of(node) };
        let mut reached = self.quorum.reached(held);
        if self.config.has(Mutant::TwoCopiesCommit) {
            let best = lead.peers.iter().map(|peer| peer.match_index).max();
            reached = best.unwrap_or(durable).min(durable);
        }
        if reached <= self.commit {
            return false;
        }
        let foreign = self.log.term_at(reached) != Some(self.term)
            && !self.config.has(Mutant::EarlierTermCounted);
        if foreign {
            return false;
        }
        lead.lease.follow_quorum(reached);
        #[cfg(feature = "mutants")]
        if self.config.has(Mutant::LeaseFromAcknowledgement) {
            lead.lease.since = Some(now);
        }
        if is_held {
            return false;
        }
        let bytes = self.log.bytes_between(self.commit, reached);
        lead.uncommitted_bytes = lead.uncommitted_bytes.saturating_sub(bytes);
        self.commit = reached;
        true
    }

    /// Adopts the leader's commit index, capped at the end of the local log.
    pub(crate) fn follow_commit(&mut self, told: Index) {
        self.commit = self.commit.max(told.min(self.log.last().index));
    }

    /// Emits the entries that have become both committed and durable.
    pub(crate) fn emit_commits(&mut self, ctx: &mut StepContext<'_>) {
        let durable = self.durability.durable();
        let upto = if self.config.has(Mutant::EmittedBeforeDurable) {
            self.commit
        } else {
            self.commit.min(durable)
        };
        if upto <= self.emitted {
            return;
        }
        let first = ctx.out.commit.map_or(self.emitted.next(), |range| range.first);
        ctx.out.commit = Some(EntryRange { first, last: upto });
        self.emitted = upto;
    }
}
