//! The effects of a QC: it raises the lock, ends a round, and may commit blocks.

use super::Engine;
use crate::{
    Crypto, Effect, Hash, Mutant, Refusal,
    protocol::{QuorumCert, certificate::check_signers, codec::Checked},
};

impl<C: Crypto> Engine<C> {
    pub(super) fn verify_qc(&self, qc: &QuorumCert) -> Checked {
        self.check_epoch(qc.subject.epoch)?;
        if *qc == self.epoch.high || *qc == self.epoch.base {
            return Ok(());
        }
        Refusal::Malformed.unless(qc.subject.round > 0)?;
        check_signers(qc.votes.iter().map(|vote| vote.signer), self.quorum())?;
        if self.has_bug(Mutant::UncheckedCertificate) {
            return Ok(());
        }
        qc.votes.iter().try_for_each(|vote| self.verify_vote(qc.subject, vote))
    }

    /// Verifies and adopts a QC, unless it carries no new information.
    pub(super) fn learn_qc(&mut self, qc: &QuorumCert) -> Checked {
        self.check_epoch(qc.subject.epoch)?;
        if qc.subject.round > self.epoch.high.subject.round || self.commits_more(qc) {
            self.verify_qc(qc)?;
            self.on_qc(qc);
        }
        Ok(())
    }

    /// Takes a verified QC.
    pub(super) fn on_qc(&mut self, qc: &QuorumCert) {
        let view = self.view();
        self.check_own_vote(qc);
        self.epoch.tree.certify(qc);
        if qc.subject.round > self.epoch.high.subject.round {
            self.epoch.high = qc.clone();
            self.epoch.rules.observe(qc.subject.round);
        }
        if self.commits_more(qc) {
            self.epoch.commit = qc.clone();
        }
        if self.view() > view {
            self.enter_view();
        }
        if self.epoch.rules.commits(qc.subject.round, qc.subject.parent_round) {
            self.commit_through(qc.subject.parent);
        }
    }

    /// Commits a block and its ancestors if they are held, but nothing past the epoch's end.
    pub(super) fn commit_through(&mut self, hash: Hash) {
        let path = self.epoch.tree.path(&hash);
        let path: Vec<Hash> = path.iter().map(|held| held.subject.hash).collect();
        let height = self.ledger.height;
        for hash in path {
            if self.ledger.next_members.is_some() {
                break;
            }
            let Some(held) = self.epoch.tree.commit(&hash) else { break };
            let own = (self.config.id, self.outbox.incarnation());
            let bytes = held.block.bytes();
            let commit =
                self.ledger.execute(&self.signer, &held.block, hash, own, self.config.mutant);
            self.out.push(Effect::Commit(commit));
            self.count_for_checkpoint(bytes);
            self.check_incarnation();
        }
        if self.ledger.height > height {
            self.epoch.tree.prune();
            self.epoch.pool.drop_executed(&self.ledger, self.now.mono_ms);
            self.outbox.drop_executed(self.ledger.last_executed(self.config.id));
            self.epoch.failed_views = 0;
            self.progress_ms = self.now.mono_ms;
        }
    }

    fn commits_more(&self, qc: &QuorumCert) -> bool {
        qc.subject.round > self.epoch.commit.subject.round
            && self.epoch.rules.commits(qc.subject.round, qc.subject.parent_round)
    }
}
