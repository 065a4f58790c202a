//! The commit rule: when an entry is committed, and when the driver may apply it (paper 5.3,
//! 5.4.2).
//!
//! A leader commits an index, and with it all earlier ones, when
//! 1. a quorum of the newest membership holds the entry *on disk*, and
//! 2. the entry is of the leader's own term.
//!
//! Followers never count copies; they learn the commit index from the leader.
//!
//! # Why only the leader's own term
//!
//! A copy on a majority does not make an older entry safe (figure 8). Of five members, S1 creates
//! entry 2 in term 2 and reaches only S2. S5 wins term 3, creates another entry 2, and crashes. S1
//! wins term 4 and copies its entry 2 to S3, which makes a majority. Yet S5 can still be elected,
//! because its last term, 3, beats those of S2, S3 and S4, and it would then overwrite that entry.
//! Once a majority holds an entry of term 4, S5 cannot win. A new leader appends a no-op, so that
//! it has such an entry without waiting for a client.
//!
//! # Differences from the paper
//!
//! - The leader's own copy counts only once it is durable, like any other. The leader writes while
//!   it replicates (thesis 10.2.1), so its followers can commit an entry before its own disk has
//!   it.
//! - The commit index can therefore be ahead of a member's disk. An entry is *emitted*, that is,
//!   handed to the driver to apply, only when it is committed and locally durable. Otherwise a
//!   crash could leave a state machine that is ahead of its log.
//! - With [read leases](crate::lease), a new leader also waits for its predecessor's lease to
//!   expire.
//! - The copy at a [witness](crate::witness) counts, although it has no content.
//!
//! `testdata/commit/figure_8.txt` runs figure 8 step by step.

use crate::election::State;
use crate::machine::{Core, StepContext};
use crate::{EntryRange, Index, Mono, injected};

impl Core {
    /// The commit rule. Returns the index that this member, as leader, may commit, if that is above
    /// its commit index.
    fn committable_index(&self) -> Option<Index> {
        let State::Leader(lead) = &self.state else { return None };
        // Counting the end of the leader's log instead would let a leader of three commit with one
        // durable copy, at a follower. After a power loss the other two could elect a leader that
        // lacks the entry.
        let durable = self.durability.durable();
        let on_disk = |node| if node == self.config.id { durable } else { lead.match_of(node) };
        // The quorum asks only about voters, so neither a learner nor a leader that is being
        // removed counts.
        let reached = self.quorum.reached(on_disk);
        let reached = injected::wrong_quorum_index(self, lead).unwrap_or(reached);
        if reached <= self.commit {
            return None;
        }
        // Commit only an entry of the leader's own term (figure 8). Terms never fall along the log,
        // so if this entry is of an earlier term, no lower index needs to be tried.
        let is_own_term = self.log.term_at(reached) == Some(self.term);
        (is_own_term || injected::counts_old_terms(self)).then_some(reached)
    }

    /// Raises a leader's commit index as far as the commit rule and earlier leases allow. Returns
    /// whether it moved.
    pub(crate) fn advance_commit(&mut self, now: Mono) -> bool {
        let Some(reached) = self.committable_index() else { return false };
        let is_blocked = self.is_commit_blocked(now);
        let State::Leader(lead) = &mut self.state else { return false };
        // Every later leader will hold these entries, so they extend this leader's lease even if it
        // may not commit them yet.
        lead.lease.extend_to(reached);
        injected::after_lease_extended(&self.config, &mut lead.lease, now);
        if is_blocked {
            // A deposed leader may still serve lease reads, which would miss this commit.
            // `resume_commits` counts again when that lease has expired.
            return false;
        }
        let bytes = self.log.bytes_between(self.commit, reached);
        lead.uncommitted_bytes = lead.uncommitted_bytes.saturating_sub(bytes);
        self.commit = reached;
        true
    }

    /// Adopts the leader's commit index. The caller knows that the local log matches the leader's
    /// up to `index`.
    pub(crate) fn follow_commit(&mut self, index: Index) {
        // A delayed message, or a new leader, may carry a lower index. A commit is never undone.
        self.commit = self.commit.max(index.min(self.log.last().index));
    }

    /// Emits the entries that have become both committed and durable.
    pub(crate) fn emit_commits(&mut self, ctx: &mut StepContext<'_>) {
        let durable = self.durability.durable();
        let upto = self.commit.min(durable);
        let upto = injected::wrong_emit_limit(self).unwrap_or(upto);
        if upto <= self.emitted {
            return;
        }
        debug_assert!(
            upto <= self.log.last().index || injected::is_on(&self.config),
            "emitted entries are in the log"
        );
        // The effects may still hold the range of an earlier step, which this one extends.
        let first = ctx.out.commit.map_or(self.emitted.next(), |range| range.first);
        ctx.out.commit = Some(EntryRange { first, last: upto });
        self.emitted = upto;
    }
}
