//! The Byzantine members, or liars. Each runs a real engine, and the adversary rewrites and adds to
//! its messages.
//!
//! All liars of a run collude: they share the messages that they receive, and sign for each other.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_bft::{
    self as bft,
    protocol::{
        BatchNumber, Block, BlockSubject, Message, Proposal, QuorumCert, SignedBatch, SignedVote,
        Signer, Statement, TimeoutCert,
    },
};
use quorate_random::SplitMix64;
use quorate_sorted::SharedSort;

use crate::stand_in::{CLUSTER, StandInKey};

/// A Byzantine behaviour. A run's liars have a random set of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lie {
    /// Sends nothing to some or all members.
    Silent,
    /// Proposes different blocks to different members, builds on each, and votes for everything.
    Equivocate,
    /// Hides its lock in timeouts, and as a new leader builds on an old QC.
    Fork,
    /// Sends old messages of any member again, and puts old batches in blocks.
    Replay,
    /// Alters and truncates messages.
    Garble,
    /// Serves altered and invented blocks, and forged certificates.
    FalseLog,
    /// Signs false checkpoints, and serves altered snapshots and anchors.
    FalseSnapshot,
    /// Leaves out the batches of honest members.
    Censor,
    /// Votes with a wall clock that is a day ahead.
    Clock,
    /// Sends many batches that can never execute.
    Flood,
    /// Runs as two members with one key.
    Twins,
}

impl Lie {
    /// Every behaviour.
    pub const ALL: [Self; 11] = [
        Self::Silent,
        Self::Equivocate,
        Self::Fork,
        Self::Replay,
        Self::Garble,
        Self::FalseLog,
        Self::FalseSnapshot,
        Self::Censor,
        Self::Clock,
        Self::Flood,
        Self::Twins,
    ];
}

/// A block that the adversary has proposed beside the engine's.
#[derive(Debug)]
struct Shadow {
    votes: BTreeMap<bft::MemberId, SignedVote>,
    audience: Vec<bft::MemberId>,
    /// The number of further blocks to build on it.
    depth: u64,
}

/// Messages, each with its receiver.
pub(super) type Sends = Vec<(bft::MemberId, Bytes)>;

#[derive(Debug)]
pub(super) struct Adversary {
    lies: Vec<Lie>,
    signers: BTreeMap<bft::MemberId, Signer<StandInKey>>,
    everyone: Vec<bft::MemberId>,
    /// A bit for each member that is sent nothing.
    shunned: u64,
    rng: SplitMix64,
    heard: Vec<Bytes>,
    qcs: Vec<QuorumCert>,
    batches: Vec<SignedBatch>,
    shadows: BTreeMap<BlockSubject, Shadow>,
    /// The epoch and round of the last proposal, and the members that get only its shadow.
    split: ((u64, u64), Vec<bft::MemberId>),
}

impl Adversary {
    pub(super) fn new(
        lies: Vec<Lie>,
        signers: BTreeMap<bft::MemberId, Signer<StandInKey>>,
        everyone: Vec<bft::MemberId>,
        mut rng: SplitMix64,
    ) -> Self {
        let shunned = if rng.one_in(3) { u64::MAX } else { rng.below(u64::MAX) };
        Self {
            shunned: if lies.contains(&Lie::Silent) { shunned } else { 0 },
            lies,
            signers,
            everyone,
            rng,
            heard: Vec::new(),
            qcs: Vec::new(),
            batches: Vec::new(),
            shadows: BTreeMap::new(),
            split: ((0, 0), Vec::new()),
        }
    }

    pub(super) fn does(&self, lie: Lie) -> bool {
        self.lies.contains(&lie)
    }

    /// Records a message for liar `id`, and returns whether its engine gets it.
    pub(super) fn hear(
        &mut self,
        id: bft::MemberId,
        quorum: usize,
        bytes: &Bytes,
        out: &mut Sends,
    ) -> bool {
        let Ok(message) = Message::decode(CLUSTER, bytes) else { return false };
        self.heard.push(bytes.clone());
        if let Message::Proposal { proposal } = message {
            self.qcs.push(proposal.block.qc.clone());
            if let Some(signer) = self.signers.get(&id).filter(|_| self.does(Lie::Equivocate)) {
                let subject = proposal.block.subject(signer);
                let vote = Message::Vote { subject, vote: vote(signer, id, subject) };
                tell(&self.everyone, &vote, out);
            }
            self.batches.extend(proposal.block.batches);
        } else if let Message::Vote { subject, vote } = message {
            self.extend_shadow(id, quorum, subject, vote, out);
        } else if let Message::Batch { batch } = message {
            return !self.does(Lie::Censor) || self.signers.contains_key(&batch.origin);
        }
        true
    }

    /// Rewrites a message that the engine of liar `id` sends.
    pub(super) fn say(
        &mut self,
        id: bft::MemberId,
        to: bft::MemberId,
        bytes: &Bytes,
        out: &mut Sends,
    ) {
        let Ok(mut message) = Message::decode(CLUSTER, bytes) else { return };
        if let Message::Proposal { proposal } = &message {
            self.split_proposal(id, proposal, out);
            if self.split.1.contains(&to) {
                return;
            }
        }
        self.falsify(id, &mut message);
        let mut bytes = message.encode(CLUSTER);
        if self.does(Lie::Garble) && self.rng.one_in(6) {
            let mut altered = bytes.to_vec();
            let at = self.rng.index(bytes.len());
            match altered.get_mut(at).filter(|_| !self.rng.one_in(3)) {
                Some(byte) => *byte ^= 1 << self.rng.below(8),
                None => altered.truncate(at),
            }
            bytes = altered.into();
        }
        if self.shunned >> to & 1 == 0 {
            out.push((to, bytes));
        }
    }

    /// Adds the unsolicited messages of liar `id` to `out`.
    pub(super) fn tick(&mut self, id: bft::MemberId, out: &mut Sends) {
        let Some(to) = self.rng.choose(&self.everyone).copied() else { return };
        if self.does(Lie::Replay) {
            out.extend(self.rng.choose(&self.heard).map(|bytes| (to, bytes.clone())));
            let recent = self.heard.iter().rev().nth(self.rng.index(8));
            out.extend(recent.map(|bytes| (to, bytes.clone())));
        }
        let Some(signer) = self.signers.get(&id) else { return };
        if self.does(Lie::Flood) {
            for _ in 0..4 {
                let incarnation = self.rng.below(9);
                let sequence = 2 + self.rng.below(1000);
                let number = BatchNumber { incarnation, sequence };
                let batch = SignedBatch::of_requests(signer, id, number, Vec::new());
                tell(&[to], &Message::Batch { batch }, out);
            }
        }
        // Two invented blocks, certified by the votes for another.
        if let Some(mut qc) = self.qcs.last().filter(|_| self.does(Lie::FalseLog)).cloned() {
            let mut blocks = Vec::new();
            for _ in 0..2 {
                let batches = vec![novel_batch(signer, id, &mut self.rng)];
                let block = Block { round: qc.subject.round + 1, qc: qc.clone(), batches };
                qc.subject = block.subject(signer);
                blocks.push((block, qc.clone()));
            }
            tell(&[to], &Message::Blocks { blocks }, out);
        }
    }

    fn falsify(&mut self, id: bft::MemberId, message: &mut Message) {
        let Some(signer) = self.signers.get(&id) else { return };
        let false_log = self.does(Lie::FalseLog);
        let false_snapshot = self.does(Lie::FalseSnapshot);
        match message {
            Message::Timeout { view, timeout, qc } if self.does(Lie::Fork) => {
                let epoch = qc.subject.epoch;
                let view = *view;
                timeout.high_round = if self.rng.one_in(4) { qc.subject.round + 1 } else { 0 };
                let high_round = timeout.high_round;
                timeout.signature = signer.sign(Statement::Timeout { epoch, view, high_round });
            }
            // The members that have not seen the newest QCs are those that would follow a fork.
            Message::Status { high, commit, .. } if self.does(Lie::Fork) => {
                if let Some(old) = self.qcs.first() {
                    (*high, *commit) = (old.clone(), old.clone());
                }
            }
            Message::Status { high, stable_height, .. } if false_log => {
                high.subject.round += self.rng.below(3);
                *stable_height = self.rng.below(100);
            }
            Message::Blocks { blocks } if false_log => {
                let at = self.rng.index(blocks.len());
                match blocks.get_mut(at).filter(|_| self.rng.one_in(2)) {
                    Some((block, _)) => block.batches.push(novel_batch(signer, id, &mut self.rng)),
                    None => blocks.truncate(at),
                }
            }
            Message::Share { height, digest, share, .. } if false_snapshot => {
                digest.reverse();
                let height = *height;
                let digest = *digest;
                share.signature = signer.sign(Statement::Checkpoint { height, digest });
            }
            Message::Anchor { chain } if false_snapshot => {
                if let Some(cert) = chain.last_mut() {
                    cert.ledger.height += self.rng.below(2);
                    cert.state.bytes += self.rng.below(2);
                }
            }
            Message::Proposal { .. }
            | Message::Vote { .. }
            | Message::Certified { .. }
            | Message::Complaint { .. }
            | Message::Timeout { .. }
            | Message::Batch { .. }
            | Message::Status { .. }
            | Message::Fetch { .. }
            | Message::Blocks { .. }
            | Message::Share { .. }
            | Message::Anchor { .. } => {}
        }
    }

    /// May propose a conflicting block to some members, once for each of the engine's proposals.
    fn split_proposal(&mut self, id: bft::MemberId, proposal: &Proposal, out: &mut Sends) {
        let mut block = proposal.block.clone();
        let epoch = block.qc.subject.epoch;
        let round = block.round;
        if self.split.0 == (epoch, round) {
            return;
        }
        self.split = ((epoch, round), Vec::new());
        self.qcs.push(block.qc.clone());
        self.batches.extend(block.batches.iter().cloned());
        let forks = self.does(Lie::Fork) && proposal.tc.is_some();
        let equivocates = self.does(Lie::Equivocate) && self.rng.one_in(4);
        let repeats = self.does(Lie::Replay) && self.rng.one_in(8);
        if !(forks || equivocates || repeats) {
            return;
        }
        if forks {
            let older =
                |qc: &&QuorumCert| qc.subject.epoch == epoch && qc.subject < block.qc.subject;
            let mut older: Vec<_> = self.qcs.iter().filter(older).collect();
            older.shared_sort_by_key(|qc| qc.subject.round);
            older.dedup_by_key(|qc| qc.subject.round);
            if let Some(qc) = older.iter().rev().nth(self.rng.index(3)) {
                block.qc = (*qc).clone();
            }
        }
        if repeats {
            block.batches.extend(self.rng.choose(&self.batches).cloned());
        }
        let mut audience = self.everyone.clone();
        audience.retain(|_| forks || repeats || self.rng.one_in(2));
        // A member of the audience may get the engine's block as well.
        self.split.1 = audience.iter().copied().filter(|_| !self.rng.one_in(4)).collect();
        let shadow = Shadow { votes: BTreeMap::new(), audience, depth: 1 + self.rng.below(3) };
        self.propose_shadow(id, block, proposal.tc.clone(), shadow, out);
    }

    fn propose_shadow(
        &mut self,
        id: bft::MemberId,
        mut block: Block,
        tc: Option<TimeoutCert>,
        mut shadow: Shadow,
        out: &mut Sends,
    ) {
        let Some(signer) = self.signers.get(&id) else { return };
        block.batches.push(novel_batch(signer, id, &mut self.rng));
        let subject = block.subject(signer);
        let signature = signer.sign(Statement::Proposal { subject });
        let proposal = Proposal { block, tc, signature };
        tell(&shadow.audience, &Message::Proposal { proposal }, out);
        let liars = self.signers.iter();
        shadow.votes = liars.map(|(id, signer)| (*id, vote(signer, *id, subject))).collect();
        self.shadows.insert(subject, shadow);
    }

    /// Counts a vote for a shadow block, and builds on it with a QC or with one vote too few.
    fn extend_shadow(
        &mut self,
        id: bft::MemberId,
        quorum: usize,
        subject: BlockSubject,
        vote: SignedVote,
        out: &mut Sends,
    ) {
        let Some(shadow) = self.shadows.get_mut(&subject) else { return };
        let is_new = shadow.votes.insert(vote.signer, vote).is_none();
        if !is_new || !(quorum - 1..=quorum).contains(&shadow.votes.len()) {
            return;
        }
        let qc = QuorumCert { subject, votes: shadow.votes.values().cloned().collect() };
        let audience = shadow.audience.clone();
        let round = subject.round + 1;
        if let Some(depth) = shadow.depth.checked_sub(1) {
            let next = Shadow { votes: BTreeMap::new(), audience, depth };
            let block = Block { round, qc, batches: Vec::new() };
            self.propose_shadow(id, block, None, next, out);
        } else {
            // Only one member learns the last QC, and commits more than the others.
            let favourite = self.rng.choose(&audience).copied();
            tell(favourite.as_slice(), &Message::Certified { qc }, out);
        }
    }
}

fn tell(receivers: &[bft::MemberId], message: &Message, out: &mut Sends) {
    let bytes = message.encode(CLUSTER);
    out.extend(receivers.iter().map(|to| (*to, bytes.clone())));
}

fn vote(signer: &Signer<StandInKey>, id: bft::MemberId, subject: BlockSubject) -> SignedVote {
    let signature = signer.sign(Statement::Vote { subject, time_ms: 0 });
    SignedVote { signer: id, time_ms: 0, signature }
}

/// A batch that makes a block unique. Its number sometimes lets it execute too.
fn novel_batch(
    signer: &Signer<StandInKey>,
    id: bft::MemberId,
    rng: &mut SplitMix64,
) -> SignedBatch {
    let number = BatchNumber { incarnation: rng.below(3), sequence: 1 };
    let request = Bytes::copy_from_slice(&rng.below(u64::MAX).to_be_bytes());
    SignedBatch::of_requests(signer, id, number, vec![request])
}
