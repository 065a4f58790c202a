//! Members that lag: statuses spread certificates, missing blocks are fetched, and a member that
//! stays below a certified checkpoint asks its host for a snapshot.
//!
//! Nothing here trusts a peer. Blocks come with their QCs and checkpoints with their certificates,
//! and each retry goes to another peer.

use std::collections::BTreeMap;

use quorate_probe::rare;

use super::Engine;
use crate::{
    Crypto, Effect, Hash, Member, MemberId, Refusal,
    limits::CHUNK_BYTES,
    protocol::{
        Block, CheckpointCert, Message, QuorumCert, TimeoutCert, checkpoint::verify_chain,
        codec::Checked,
    },
};

/// A peer's last reported status, and its requests since the last heartbeat.
#[derive(Debug, Clone, Default)]
struct Peer {
    epoch: u64,
    stable_height: u64,
    heard: bool,
    fetches: usize,
    /// The last answer, by the height asked for and its last block, and when it may be sent again.
    answered: Option<((u64, Hash), u64)>,
}

/// A certified checkpoint above this member's height.
#[derive(Debug, Clone)]
struct Behind {
    height: u64,
    /// When to stop hoping for blocks.
    due_ms: u64,
    /// The newest members known, and their epoch.
    members: (u64, Vec<Member>),
}

#[derive(Debug, Clone, Default)]
pub(super) struct CatchUp {
    peers: BTreeMap<MemberId, Peer>,
    /// The peer last asked for blocks and when, while some are missing.
    asked: Option<(MemberId, u64)>,
    behind: Option<Behind>,
    /// The peer last named for a snapshot.
    snapshot_source: MemberId,
}

/// The member after `last` that is not `own`, in a circle.
fn next_peer(members: &[Member], own: MemberId, last: MemberId) -> Option<&Member> {
    let mut others = members.iter().filter(|member| member.id != own);
    others.clone().find(|member| member.id > last).or_else(|| others.next())
}

impl<C: Crypto> Engine<C> {
    pub(super) fn send_status(&mut self) {
        let stable_height = self.checkpoints.stable_height();
        let high = self.epoch.high.clone();
        let commit = self.epoch.commit.clone();
        let tc = self.epoch.tc.clone();
        self.broadcast(&Message::Status { stable_height, high, commit, tc });
        for member in &self.ledger.members {
            self.catch_up.peers.entry(member.id).or_default().heard = true;
        }
        let mut anchors = Vec::new();
        for (id, peer) in &mut self.catch_up.peers {
            peer.fetches = 0;
            let is_behind = peer.epoch < self.ledger.epoch || peer.stable_height < stable_height;
            if std::mem::take(&mut peer.heard) && is_behind && *id != self.config.id {
                let stable = self.checkpoints.stable.iter();
                let stable = stable.filter(|cert| cert.ledger.epoch == self.ledger.epoch);
                let chain = self.checkpoints.endings.iter().chain(stable);
                let chain = chain.filter(|cert| cert.ledger.epoch >= peer.epoch);
                anchors.push((*id, chain.cloned().collect::<Vec<_>>()));
            }
        }
        for (to, chain) in anchors.into_iter().filter(|(_, chain)| !chain.is_empty()) {
            self.send(to, &Message::Anchor { chain });
        }
    }

    pub(super) fn on_status(
        &mut self,
        from: MemberId,
        stable_height: u64,
        [commit, high]: [&QuorumCert; 2],
        tc: Option<&TimeoutCert>,
    ) -> Checked {
        let peer = self.catch_up.peers.entry(from).or_default();
        (peer.epoch, peer.stable_height, peer.heard) = (high.subject.epoch, stable_height, true);
        if high.subject.epoch != self.ledger.epoch {
            return Ok(());
        }
        self.learn_qc(commit)?;
        self.learn_qc(high)?;
        if let Some(tc) = tc.filter(|tc| tc.view >= self.view()) {
            self.verify_tc(tc)?;
            self.on_tc(tc);
        }
        Ok(())
    }

    /// Asks for blocks if the highest QC's is missing: first `hint`, which has just referred to it,
    /// then another member at each heartbeat.
    pub(super) fn fetch_missing(&mut self, hint: MemberId) {
        if !self.misses_blocks() {
            self.catch_up.asked = None;
            return;
        }
        let members = &self.ledger.members;
        let own = self.config.id;
        let peer = match self.catch_up.asked {
            Some((_, at_ms)) if self.elapsed_ms(at_ms) < self.config.heartbeat_ms => None,
            Some((last, _)) => next_peer(members, own, last).map(|member| member.id),
            None if hint != own && self.ledger.has_member(hint) => Some(hint),
            None => next_peer(members, own, own).map(|member| member.id),
        };
        if let Some(peer) = peer {
            self.catch_up.asked = Some((peer, self.now.mono_ms));
            let epoch = self.ledger.epoch;
            let above = self.ledger.height;
            self.send(peer, &Message::Fetch { epoch, above });
        }
    }

    pub(super) fn on_fetch(&mut self, from: MemberId, epoch: u64, above: u64) -> Checked {
        self.check_epoch(epoch)?;
        Refusal::Stranger.unless(self.ledger.has_member(from))?;
        let peer = self.catch_up.peers.entry(from).or_default();
        rare!("peer asks for blocks too often", peer.fetches >= self.config.fetches_max);
        Refusal::Flood.unless(peer.fetches < self.config.fetches_max)?;
        peer.fetches += 1;
        let mut blocks = Vec::new();
        let mut bytes = 0;
        for held in self.epoch.tree.chain_above(above).take(self.config.chunk_blocks) {
            let is_next = held.subject.height - 1 == above + blocks.len() as u64;
            let Some(cert) = held.cert.as_ref().filter(|_| is_next && bytes < CHUNK_BYTES) else {
                break;
            };
            let votes = cert.votes.iter().chain(&held.block.qc.votes);
            bytes += held.block.bytes() + votes.map(|vote| vote.signature.len()).sum::<usize>();
            blocks.push((held.block.clone(), cert.clone()));
            rare!("answer with blocks is full", blocks.len() == self.config.chunk_blocks);
        }
        let Some((_, last)) = blocks.last() else { return Ok(()) };
        let which = (above, last.subject.hash);
        let at_ms = self.repeat_at_ms(bytes);
        let answered = &mut self.catch_up.peers.entry(from).or_default().answered;
        if answered.is_none_or(|(last, at_ms)| last != which || self.now.mono_ms >= at_ms) {
            *answered = Some((which, at_ms));
            self.send(from, &Message::Blocks { blocks });
        }
        Ok(())
    }

    pub(super) fn on_blocks(
        &mut self,
        from: MemberId,
        blocks: Vec<(Block, QuorumCert)>,
    ) -> Checked {
        let mut above = None;
        let mut is_news = false;
        for (block, cert) in blocks {
            self.check_epoch(cert.subject.epoch)?;
            let subject = cert.subject;
            if subject.height > self.ledger.height && !self.epoch.tree.holds(&subject.hash) {
                if !self.epoch.tree.holds(&subject.parent) {
                    break;
                }
                // Honest members voted for it, so its batches and its own QC need no check.
                Refusal::BadSignature.unless(block.subject(&self.signer) == subject)?;
                self.verify_qc(&cert)?;
                self.store(subject, block, Some(&cert));
                is_news = true;
            }
            above = Some(subject.height);
        }
        if let Some((subject, proposal)) = self.epoch.orphan.take() {
            self.accept(subject, proposal);
        }
        let was_asked = self.catch_up.asked.is_some_and(|(peer, _)| peer == from);
        if let Some(above) = above.filter(|_| (is_news || was_asked) && self.misses_blocks()) {
            self.send(from, &Message::Fetch { epoch: self.ledger.epoch, above });
        }
        Ok(())
    }

    pub(super) fn on_anchor(&mut self, mut chain: Vec<CheckpointCert>) -> Checked {
        chain.retain(|cert| cert.ledger.epoch >= self.ledger.epoch);
        let stable_height = self.checkpoints.stable_height();
        let Some(last) = chain.last().filter(|last| last.ledger.height > stable_height) else {
            return Ok(());
        };
        verify_chain(&self.signer, self.ledger.epoch, &self.ledger.members, &chain)?;
        let height = last.ledger.height;
        let (epoch, members) = last.ledger.successors();
        let members = (epoch, members.to_vec());
        for cert in chain {
            if cert.ledger.epoch == self.ledger.epoch {
                self.adopt(cert);
            }
        }
        if height > self.ledger.height {
            // No member serves the blocks of an epoch that has ended.
            let wait_ms = if epoch > self.ledger.epoch { 0 } else { self.config.timeout_ms };
            let due_ms = self.now.mono_ms.saturating_add(wait_ms);
            match &mut self.catch_up.behind {
                Some(behind) if behind.members.0 < epoch => behind.members = members,
                Some(_) => {}
                None => self.catch_up.behind = Some(Behind { height, due_ms, members }),
            }
        }
        Ok(())
    }

    pub(super) fn ask_for_snapshot(&mut self) {
        let catch_up = &mut self.catch_up;
        catch_up.behind.take_if(|behind| behind.height <= self.ledger.height);
        let Some(behind) = &mut catch_up.behind else { return };
        let from = next_peer(&behind.members.1, self.config.id, catch_up.snapshot_source);
        if let Some(from) = from.filter(|_| self.now.mono_ms >= behind.due_ms).cloned() {
            behind.due_ms = self.now.mono_ms.saturating_add(2 * self.config.timeout_ms);
            catch_up.snapshot_source = from.id;
            self.out.push(Effect::NeedSnapshot { from });
        }
    }

    fn misses_blocks(&self) -> bool {
        let high = &self.epoch.high.subject;
        self.takes_part() && high.height > self.ledger.height && !self.epoch.tree.holds(&high.hash)
    }
}
