//! The steady state: the leader proposes, the members vote, and the votes make a QC.

use super::Engine;
use crate::{
    BLOCK_BYTES_MAX, Crypto, Effect, Mutant, Refusal,
    protocol::{
        Block, BlockSubject, Message, Proposal, QuorumCert, SignedVote, Statement, codec::Checked,
    },
};

impl<C: Crypto> Engine<C> {
    /// Proposes if this member leads the round and has a reason to.
    pub(super) fn propose(&mut self) {
        let round = self.round();
        let parent = self.epoch.high.subject;
        let may = self.leader() == self.config.id
            && round > self.epoch.rules.voted_round
            && self.may_vote()
            && self.epoch.tree.holds(&parent.hash);
        if !may {
            return;
        }
        while self.seal_batch().is_some() {}
        let mut last = self.ledger.executed.clone();
        let uncommitted = self.epoch.tree.path(&parent.hash);
        for batch in uncommitted.iter().flat_map(|held| &held.block.batches) {
            let last = last.entry(batch.origin).or_default();
            if batch.number.follows(*last) {
                *last = batch.number;
            }
        }
        let batches = self.epoch.pool.select(last, round);
        let is_steady = parent.round == round - 1;
        let is_idle = batches.is_empty()
            && is_steady
            && self.epoch.rules.commits(parent.round, parent.parent_round)
            && uncommitted.iter().all(|held| held.block.batches.is_empty());
        if is_idle && self.elapsed_ms(self.proposed_ms) < self.config.heartbeat_ms {
            return;
        }
        let block = Block { round, qc: self.epoch.high.clone(), batches };
        let subject = block.subject(&self.signer);
        let tc = if is_steady { None } else { self.epoch.tc.clone() };
        let signature = self.signer.sign(Statement::Proposal { subject });
        let proposal = Proposal { block, tc, signature };
        // It leaves before it is durable. If a crash makes this member propose another block for
        // the round, that costs a view and no safety.
        let bytes = self.encode(&Message::Proposal { proposal: proposal.clone() });
        self.broadcast_bytes(&bytes);
        self.epoch.repeat_ms = self.repeat_at_ms(bytes.len());
        self.epoch.proposed = Some((subject, bytes));
        self.epoch.votes.clear();
        self.proposed_ms = self.now.mono_ms;
        self.accept(subject, proposal);
    }

    /// Sends a proposal that has no QC after a heartbeat to the members that have not voted.
    pub(super) fn repeat_proposal(&mut self) {
        let Some((subject, bytes)) = &self.epoch.proposed else { return };
        if subject.round != self.round()
            || self.elapsed_ms(self.proposed_ms) < self.config.heartbeat_ms
            || self.now.mono_ms < self.epoch.repeat_ms
        {
            return;
        }
        self.epoch.repeat_ms = self.repeat_at_ms(bytes.len());
        for to in self.ledger.members.iter().map(|member| member.id) {
            if !self.epoch.votes.contains_key(&to) {
                let bytes = bytes.clone();
                self.out.push(Effect::Send { to, bytes, after_sync: false });
            }
        }
    }

    pub(super) fn on_proposal(&mut self, proposal: Proposal) -> Checked {
        let Proposal { block, tc, signature } = &proposal;
        self.check_epoch(block.qc.subject.epoch)?;
        Refusal::Replayed.unless(block.round >= self.round())?;
        Refusal::Oversized.unless(block.bytes() <= BLOCK_BYTES_MAX)?;
        let subject = block.subject(&self.signer);
        let leader = self.leader_of(block.round);
        let statement = Statement::Proposal { subject };
        self.signer.verify(&self.ledger.members, leader, statement, signature)?;
        self.verify_qc(&block.qc)?;
        self.on_qc(&block.qc);
        if let Some(tc) = tc {
            self.verify_tc(tc)?;
            self.on_tc(tc);
        }
        let timeout = tc.as_ref().map(|tc| (tc.view, tc.high_round()));
        let is_justified = self.epoch.rules.justifies(block.round, subject.parent_round, timeout);
        Refusal::Unjustified.unless(is_justified && block.round == self.round())?;
        if let Some(held) = self.epoch.tree.of_round(block.round) {
            let is_same = held.subject == subject;
            Refusal::Equivocation.unless(is_same || self.has_bug(Mutant::VoteTwice))?;
        }
        if let Some((_, vote)) = self.epoch.voted.clone().filter(|(voted, _)| *voted == subject) {
            self.send_promise(leader, &Message::Vote { subject, vote });
            return Ok(());
        }
        // The leader's signature of the block covers its own batches.
        for batch in block.batches.iter().filter(|batch| batch.origin != leader) {
            if self.epoch.pool.get(batch.origin, batch.number) != Some(batch) {
                batch.verify(&self.signer, &self.ledger.members)?;
            }
        }
        self.accept(subject, proposal);
        Ok(())
    }

    /// Stores a verified proposal, and votes for it if the rules allow.
    pub(super) fn accept(&mut self, subject: BlockSubject, proposal: Proposal) {
        if subject.round != self.round() || !self.may_vote() {
            return;
        }
        if !self.epoch.tree.holds(&subject.parent) {
            self.epoch.orphan = Some((subject, proposal));
            return;
        }
        self.outbox.note_proposed(self.config.id, &proposal.block);
        self.store(subject, proposal.block, None);
        let timeout = proposal.tc.map(|tc| (tc.view, tc.high_round()));
        if self.epoch.rules.vote(subject.round, subject.parent_round, timeout) {
            self.persist_promises();
            let time_ms = self.now.wall_ms;
            let signature = self.signer.sign(Statement::Vote { subject, time_ms });
            let vote = SignedVote { signer: self.config.id, time_ms, signature };
            self.epoch.voted = Some((subject, vote.clone()));
            self.send_promise(self.leader(), &Message::Vote { subject, vote });
        }
    }

    pub(super) fn on_vote(&mut self, subject: BlockSubject, vote: SignedVote) -> Checked {
        self.check_epoch(subject.epoch)?;
        if subject.round < self.round() {
            // A QC is made before the slowest votes arrive.
            return Refusal::Replayed.unless(self.round() - subject.round <= LATE_ROUNDS);
        }
        let is_proposed = self.epoch.proposed.as_ref().is_some_and(|(own, _)| *own == subject);
        Refusal::Malformed.unless(is_proposed)?;
        Refusal::Replayed.unless(!self.epoch.votes.contains_key(&vote.signer))?;
        self.verify_vote(subject, &vote)?;
        self.epoch.votes.insert(vote.signer, vote);
        if self.epoch.votes.len() >= self.quorum() {
            let votes = std::mem::take(&mut self.epoch.votes).into_values().collect();
            let qc = QuorumCert { subject, votes };
            self.epoch.proposed = None;
            self.on_qc(&qc);
            self.propose();
            if self.epoch.proposed.is_none() {
                self.broadcast(&Message::Certified { qc });
            }
        }
        Ok(())
    }

    pub(super) fn verify_vote(&self, subject: BlockSubject, vote: &SignedVote) -> Checked {
        if self.epoch.voted.as_ref().is_some_and(|own| own.0 == subject && own.1 == *vote) {
            return Ok(());
        }
        let statement = Statement::Vote { subject, time_ms: vote.time_ms };
        self.signer.verify(&self.ledger.members, vote.signer, statement, &vote.signature)
    }

    fn may_vote(&self) -> bool {
        self.takes_part() && !self.checkpoints.is_full()
    }
}

/// A vote that is at most this many rounds late is dropped without being counted as a replay.
const LATE_ROUNDS: u64 = 64;
