//! Batches, acknowledgements, the attested index and receipts.

use std::collections::BTreeSet;

use super::{Accountant, AccountantEffects, AccountedCluster};
use crate::{
    anomaly::PeerAnomaly,
    bugs::AccountBug,
    chain::{ChainHash, LogPosition},
    codec::EvidenceError,
    keyring::KeyState,
    packet::{Packet, RELAYED_STATEMENTS_MAX},
    proof::MisdeedProof,
    receipt::WriteReceipt,
    statement::{SignedStatement, StatementClaim},
};

/// At this interval in ticks, a member gossips the latest statements, and one of its proofs.
const GOSSIP_TICKS: u64 = 10;
/// After this many ticks a missing signature is counted.
const LATE_TICKS: u64 = 50;
/// The most batches that wait for a quorum.
pub(crate) const OPEN_BATCHES_MAX: usize = 64;
/// The longest path in a proof of a forked chain, so that it fits into a packet.
pub(crate) const FORK_DIGESTS_MAX: usize = 16_384;

impl Accountant {
    /// Does the periodic work: a leader signs the entries that it has applied since its last batch.
    pub fn tick(
        &mut self,
        cluster: &dyn AccountedCluster,
        out: &mut AccountantEffects,
    ) -> Result<(), EvidenceError> {
        self.ticks += 1;
        self.sign_batch(cluster, out)?;
        self.acknowledge(cluster, out)?;
        self.count_lateness(cluster);
        if self.ticks.is_multiple_of(GOSSIP_TICKS) {
            if self.certifies() {
                self.prove_abandoned_logs(out);
            }
            self.gossip(cluster, out);
        }
        Ok(())
    }

    /// Under certified commits, signs a leader's next batch as soon as the last one has its
    /// certificate. So the batches grow with the load, and their number does not.
    pub fn sign_next_batch(
        &mut self,
        cluster: &dyn AccountedCluster,
        out: &mut AccountantEffects,
    ) -> Result<(), EvidenceError> {
        if self.certifies() && self.open.is_empty() {
            self.sign_batch(cluster, out)?;
            self.tally(cluster, out);
        }
        Ok(())
    }

    fn sign_batch(
        &mut self,
        cluster: &dyn AccountedCluster,
        out: &mut AccountantEffects,
    ) -> Result<(), EvidenceError> {
        let head = self.window.head;
        let previous = self.last_signed();
        if cluster.leadership() != (head.last.term, Some(self.me.member)) {
            return Ok(());
        }
        let after = if previous.term == head.last.term { previous.index } else { 0 };
        let index = head.last.index;
        let claim = StatementClaim::Batch { after, index, hash: head.hash, base: head.base };
        if let Some(batch) = self.sign(head.last.term, claim, out)? {
            self.await_quorum((head.last, head.hash));
            let votes = self.own_election().filter(|_| after == 0);
            let relayed = votes.take(RELAYED_STATEMENTS_MAX).cloned().collect();
            self.send(None, Packet { fresh: Some(batch), relayed, ..Packet::default() }, out);
        }
        Ok(())
    }

    /// This member's certificate as the leader of its last entry's term.
    fn own_election(&self) -> impl Iterator<Item = &SignedStatement> {
        let head = self.window.head;
        self.votes_for(self.me.member, head.last.term, head.base).filter(|_| self.certifies())
    }

    fn gossip(&self, cluster: &dyn AccountedCluster, out: &mut AccountantEffects) {
        let is_member = |signed: &&SignedStatement| {
            let holder = self.keyring.holder(&signed.body.key);
            holder.is_some_and(|holder| cluster.admits(signed.body.by, &holder.name))
        };
        // A liar chooses its latest statement, and not the one that a certificate holds.
        let commit = self.attested.iter().filter(|_| self.certifies());
        let latest = self.dossiers.values().flat_map(|it| it.ledger.latest());
        let statements = commit.chain(self.own_election()).chain(latest).filter(is_member);
        let relayed = statements.take(RELAYED_STATEMENTS_MAX).cloned().collect();
        let turn = (self.ticks / GOSSIP_TICKS).checked_rem(self.proofs.len() as u64);
        let proof = turn.and_then(|turn| self.proofs.values().nth(usize::try_from(turn).ok()?));
        let proof = proof.map(|(_, proof)| proof.clone());
        self.send(None, Packet { relayed, proof, ..Packet::default() }, out);
    }

    /// Compares waiting batches with this member's chain, and acknowledges the leader's.
    pub fn acknowledge(
        &mut self,
        cluster: &dyn AccountedCluster,
        out: &mut AccountantEffects,
    ) -> Result<(), EvidenceError> {
        // A peer may have shown this member a statement of an earlier process.
        self.review_chain(false, out);
        let head = self.window.head;
        let is_reached = |it: &SignedStatement| {
            it.body.attests().is_some_and(|it| it.0.index <= head.last.index)
        };
        let mut reached = Vec::new();
        for dossier in self.dossiers.values_mut() {
            reached.extend(dossier.pending.iter().filter(|it| is_reached(it)).cloned());
            dossier.pending.retain(|it| !is_reached(it));
        }
        for batch in reached {
            let StatementClaim::Batch { index, hash, base, .. } = batch.body.claim.plain() else {
                continue;
            };
            let Some(own) = self.window.hash_at(index) else { continue };
            let term = batch.body.term;
            let signer = batch.body.by.member;
            if own != hash || (term == head.last.term && base != head.base) {
                let disputed = &mut self.dossiers.entry(signer).or_default().disputed;
                if disputed.replace(batch.clone()) != Some(batch) {
                    self.count(signer, PeerAnomaly::Diverged);
                }
            } else if cluster.leadership() == (term, Some(signer)) && term == head.last.term {
                self.await_quorum((LogPosition { term, index }, hash));
                if !self.is_elected(signer, &cluster.voters()) {
                    self.count(signer, PeerAnomaly::Unelected);
                } else if let Some(ack) =
                    self.sign(term, StatementClaim::Ack { index, hash }, out)?
                {
                    let packet =
                        Packet { fresh: Some(ack), relayed: vec![batch], ..Packet::default() };
                    self.send(None, packet, out);
                }
            }
        }
        self.prove_forks(out);
        self.tally(cluster, out);
        Ok(())
    }

    fn await_quorum(&mut self, batch: (LogPosition, ChainHash)) {
        if batch.0.index > self.attested_index() && !self.open.contains(&batch) {
            if self.open.len() == OPEN_BATCHES_MAX {
                self.open.pop_front();
            }
            self.open.push_back(batch);
        }
    }

    fn tally(&mut self, cluster: &dyn AccountedCluster, out: &mut AccountantEffects) {
        if self.open.is_empty() || !self.is_sound() {
            return;
        }
        let voters = cluster.voters();
        let majority = voters.len() / 2 + usize::from(!AccountBug::CountsMinority.is(self.bug));
        let quorum = self.open.iter().rev().find_map(|batch| {
            let mut names = BTreeSet::new();
            let statement = |voter| {
                let signed =
                    self.dossiers.get(voter)?.ledger.attestations_from(batch.0.index).next()?;
                let holder = self.keyring.holder(&signed.body.key)?;
                let counts = signed.body.attests() == Some(*batch)
                    && self.binds_its_signer(&signed.body)
                    && self.keyring.state(holder) != KeyState::Revoked;
                (counts && names.insert(&holder.name)).then_some(signed)
            };
            let statements: Vec<_> = voters.iter().filter_map(statement).collect();
            (statements.len() >= majority)
                .then(|| (*batch, statements.into_iter().cloned().collect()))
        });
        if let Some(((end, hash), quorum)) = quorum {
            self.attested = quorum;
            self.open.retain(|(at, _)| at.index > end.index);
            self.update_continuity(out, |continuity, _| continuity.certify(end.index, hash));
        }
    }

    /// A batch that differs from this member's chain, and a later one of its term that matches.
    fn prove_forks(&mut self, out: &mut AccountantEffects) {
        let mut proofs = Vec::new();
        for dossier in self.dossiers.values_mut() {
            let Some(disputed) = &dossier.disputed else { continue };
            let Some((from, hash)) = disputed.body.attests() else { continue };
            let Some(own) = self.window.hash_at(from.index).filter(|own| *own != hash) else {
                continue;
            };
            let path = dossier.ledger.attestations_from(from.index).find_map(|later| {
                let (to, end) = later.body.attests().filter(|_| later.body.is_batch())?;
                let matches = to.term == from.term && self.window.hash_at(to.index) == Some(end);
                Some((later, matches.then(|| self.window.digests(from.index, to.index))??))
            });
            if let Some((later, digests)) = path {
                let proof = MisdeedProof::new([disputed.clone(), later.clone()], &self.keyring);
                if digests.len() <= FORK_DIGESTS_MAX {
                    proofs.push(MisdeedProof { fork: Some((own, digests)), ..proof });
                }
                dossier.disputed = None;
            }
        }
        for proof in proofs {
            self.prove(proof, out);
        }
    }

    fn count_lateness(&mut self, cluster: &dyn AccountedCluster) {
        let (Some(leader), attested) = (cluster.leadership().1, self.attested_index()) else {
            return;
        };
        for voter in cluster
            .voters()
            .into_iter()
            .filter(|voter| *voter != self.me.member)
            .collect::<Vec<_>>()
        {
            let (due, anomaly) = if voter == leader {
                (self.window.head.last.index, PeerAnomaly::LateBatch)
            } else {
                (attested, PeerAnomaly::LateAck)
            };
            let dossier = self.dossiers.entry(voter).or_default();
            let (index, ticks) = dossier.behind;
            let has_signed = index == 0 || dossier.ledger.attestations_from(index).next().is_some();
            dossier.behind = if has_signed { (due, 0) } else { (index, ticks + 1) };
            if dossier.behind.1 == LATE_TICKS {
                self.count(voter, anomaly);
            }
        }
    }

    /// Begins the receipt for the write that made `revision`, if its entry is still kept.
    pub fn begin_receipt(&self, revision: i64) -> Option<WriteReceipt> {
        let (at, content) = self.window.write(revision)?;
        Some(WriteReceipt {
            at,
            content: content.to_vec(),
            before: self.window.hash_at(at.index.checked_sub(1)?)?,
            digests: Vec::new(),
            statements: Vec::new(),
            certificates: Vec::new(),
        })
    }

    /// Adds the path and the signatures. Returns `false` if the entry is not attested yet, or has
    /// left the window.
    pub fn finish_receipt(&self, receipt: &mut WriteReceipt) -> bool {
        let Some(digests) = self.window.digests(receipt.at.index, self.attested_index()) else {
            return false;
        };
        receipt.digests = digests;
        receipt.statements.clone_from(&self.attested);
        receipt.certificates = self.keyring.certificates_of(&self.attested);
        true
    }
}
