//! The signing guard: a member signs nothing that contradicts its earlier statements.
//!
//! Terms, attested indexes and sequence numbers only rise, so its last vote and its last
//! attestation stand for all earlier ones. The guard trusts neither Raft's log nor its peers.

use crate::{
    proof::Misdeed,
    statement::{StatementBody, StatementClaim},
};

#[derive(Clone, Debug, Default)]
pub(crate) struct SigningGuard {
    pub(crate) sequence: u64,
    vote: Option<StatementBody>,
    pub(crate) attestation: Option<StatementBody>,
    /// The last term with a batch that this process did not sign. Its own chain may not continue
    /// that batch.
    closed_term: u64,
}

impl SigningGuard {
    pub(crate) fn allows(&self, new: &StatementBody) -> bool {
        let mut earlier = self.vote.iter().chain(&self.attestation);
        if earlier.any(|old| old.term > new.term || Misdeed::between(old, new).is_some()) {
            return false;
        }
        let applied = self.attestation.and_then(|old| old.attests()).unwrap_or_default().0;
        match new.claim.plain() {
            // A term with an attestation has its leader, and needs no more votes.
            StatementClaim::Vote { last, .. } => new.term > applied.term && last >= applied,
            StatementClaim::Batch { index, .. } => {
                index > applied.index && new.term > self.closed_term
            }
            StatementClaim::Ack { index, .. } | StatementClaim::Commit { index, .. } => {
                index > applied.index
            }
        }
    }

    /// Notes a statement that this process has signed.
    pub(crate) fn note(&mut self, own: &StatementBody) {
        self.sequence = self.sequence.max(own.sequence);
        let slot = if own.attests().is_some() { &mut self.attestation } else { &mut self.vote };
        let rank = |it: &StatementBody| (it.term, it.attests().map(|(at, _)| at.index));
        if slot.is_none_or(|old| rank(&old) < rank(own)) {
            *slot = Some(*own);
        }
    }

    /// Notes a statement of an earlier process, from the journal or from a peer.
    pub(crate) fn recall(&mut self, own: &StatementBody) {
        if own.is_batch() && own.sequence > self.sequence {
            self.closed_term = self.closed_term.max(own.term);
        }
        self.note(own);
    }
}
