//! A member that runs on an older copy of its log.
//!
//! Each start numbers its batches with a new incarnation. A count of starts would repeat on an old
//! copy, and the member would take an earlier start's batches for its own. So an incarnation
//! exceeds the last one by a random distance. The member notices the old copy when the ledger
//! executes an incarnation that its log lacks, or when a QC has a vote of its own that its log
//! lacks.

use std::collections::BTreeSet;

use super::{Engine, requests::Outbox};
use crate::{Config, Crypto, protocol::QuorumCert};

/// This member's incarnations, from the oldest one that can still execute.
#[derive(Debug, Clone, Default)]
pub(super) struct Incarnations(BTreeSet<u64>);

impl Incarnations {
    /// Adds one that the log names. The log is a suffix, so it names all later ones too.
    pub(super) fn record(&mut self, incarnation: u64) {
        self.0.insert(incarnation);
    }

    /// Notes that the ledger has reached `executed`. Returns whether the log lacks that one.
    pub(super) fn observe(&mut self, executed: u64) -> bool {
        if self.0.first().is_none_or(|first| executed <= *first) {
            return false;
        }
        self.0 = self.0.split_off(&executed);
        self.0.insert(executed)
    }

    /// Begins an incarnation above `executed` and all known ones.
    pub(super) fn begin(&mut self, executed: u64, config: &Config) -> u64 {
        let last = self.0.last().map_or(executed, |last| executed.max(*last));
        let next = last.saturating_add(1 + u64::from(config.entropy));
        self.0.insert(next);
        next
    }
}

impl<C: Crypto> Engine<C> {
    /// Checks the block just executed. If a lost start has overtaken this one, no batch of this one
    /// can execute any more, so the requests that wait are dropped.
    pub(super) fn check_incarnation(&mut self) {
        let executed = self.ledger.last_executed(self.config.id).incarnation;
        self.lost_records += u64::from(self.incarnations.observe(executed));
        if executed > self.outbox.incarnation() {
            self.outbox = Outbox::new(self.incarnations.begin(executed, &self.config));
            self.persist_promises();
        }
    }

    /// Checks a verified QC. A vote is durable before it leaves, so the log must cover this one's.
    pub(super) fn check_own_vote(&mut self, qc: &QuorumCert) {
        let is_lost = qc.subject.round > self.epoch.rules.voted_round
            && qc.votes.iter().any(|vote| vote.signer == self.config.id);
        self.lost_records += u64::from(is_lost);
    }
}
