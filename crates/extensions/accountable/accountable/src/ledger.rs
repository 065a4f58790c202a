//! The statements of one member, and the search for a contradiction among them.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
};

use crate::{
    proof::Misdeed,
    statement::{SignedStatement, StatementBody},
};

/// The most votes that are kept of one member.
pub(crate) const LEDGER_VOTES_MAX: usize = 512;
/// The most batches and acknowledgements that are kept of one member.
pub(crate) const LEDGER_ATTESTATIONS_MAX: usize = 2048;

#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger {
    /// By term.
    votes: BTreeMap<u64, SignedStatement>,
    /// By index.
    attestations: BTreeMap<u64, SignedStatement>,
}

impl Ledger {
    /// The kept statements that contradict `new`, one for each kind of misdeed.
    pub(crate) fn contradictions(&self, new: &StatementBody) -> BTreeMap<Misdeed, SignedStatement> {
        let suspects: Vec<_> = match new.attests() {
            None => {
                self.votes.get(&new.term).into_iter().chain(self.attestations.values()).collect()
            }
            // Among consistent attestations, a new one contradicts a neighbour or none.
            Some((at, _)) => {
                let before = self.attestations.range(..at.index).next_back();
                let others = self.attestations.range(at.index..).take(2).chain(before);
                others.chain(self.votes.range(new.term..)).map(|(_, old)| old).collect()
            }
        };
        let mut found = BTreeMap::new();
        for old in suspects {
            if let Some(misdeed) = Misdeed::between(&old.body, new) {
                found.entry(misdeed).or_insert_with(|| old.clone());
            }
        }
        found
    }

    /// Whether this very statement is kept.
    pub(crate) fn holds(&self, body: &StatementBody) -> bool {
        let kept = match body.attests() {
            Some((at, _)) => self.attestations.get(&at.index),
            None => self.votes.get(&body.term),
        };
        kept.is_some_and(|kept| kept.body == *body)
    }

    /// Keeps a statement unless its term or index has one. Returns whether it did.
    pub(crate) fn insert(&mut self, new: &SignedStatement) -> bool {
        let (kept, key) = match new.body.attests() {
            Some((at, _)) => (&mut self.attestations, at.index),
            None => (&mut self.votes, new.body.term),
        };
        let is_new = !kept.contains_key(&key);
        kept.entry(key).or_insert_with(|| new.clone());
        is_new
    }

    /// Drops the oldest statements beyond the limits. Those after `term` or `index` get half of the
    /// room, or a liar could fill it with far-future ones and have none of its real ones kept.
    pub(crate) fn trim(&mut self, term: u64, index: u64) {
        for (kept, now, most) in [
            (&mut self.votes, term, LEDGER_VOTES_MAX),
            (&mut self.attestations, index, LEDGER_ATTESTATIONS_MAX),
        ] {
            while kept.len() > most {
                if kept.range((Excluded(now), Unbounded)).nth(most / 2).is_some() {
                    kept.pop_last();
                } else {
                    kept.pop_first();
                }
            }
        }
    }

    pub(crate) fn vote(&self, term: u64) -> Option<&SignedStatement> {
        self.votes.get(&term)
    }

    pub(crate) fn attestations_from(&self, index: u64) -> impl Iterator<Item = &SignedStatement> {
        self.attestations.range(index..).map(|(_, signed)| signed)
    }

    /// The last vote and the last attestation.
    pub(crate) fn latest(&self) -> impl Iterator<Item = &SignedStatement> {
        self.votes.values().next_back().into_iter().chain(self.attestations.values().next_back())
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &SignedStatement> {
        self.votes.values().chain(self.attestations.values())
    }
}
