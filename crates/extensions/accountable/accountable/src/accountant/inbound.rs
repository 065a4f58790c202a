//! Checks the packets of peers. The first bad statement ends a packet, which bounds its cost.

use quorate_raft::{EntryId, Index, Message, Term};

use super::{Accountant, AccountantEffects, AccountedCluster};
use crate::{
    anomaly::PeerAnomaly,
    codec::EvidenceError,
    journal::JournalRecord,
    keyring::KeyState,
    packet::{DirectoryPacket, Packet},
    proof::MisdeedProof,
    statement::{SignedStatement, StatementBody, StatementClaim},
};

/// The most batches of one member that wait for this member's chain.
pub(crate) const PENDING_BATCHES_MAX: usize = 16;

impl Accountant {
    /// Takes a packet from the peer that the transport knows as `from`. Call
    /// [`Accountant::acknowledge`] afterwards.
    pub fn receive(
        &mut self,
        from: u64,
        packet: &[u8],
        cluster: &dyn AccountedCluster,
        out: &mut AccountantEffects,
    ) {
        let taken = match DirectoryPacket::decode(packet) {
            Some(claim) => claim.and_then(|it| self.take_directory(it, cluster, out)),
            None => Packet::decode(packet).and_then(|it| self.take(from, it, cluster, out)),
        };
        if let Err(anomaly) = taken {
            self.count(from, anomaly);
        }
    }

    fn take(
        &mut self,
        from: u64,
        packet: Packet,
        cluster: &dyn AccountedCluster,
        out: &mut AccountantEffects,
    ) -> Result<(), PeerAnomaly> {
        self.learn(&packet.certificate, out).ok_or(PeerAnomaly::Forged)?;
        if let Some(fresh) = &packet.fresh {
            self.take_fresh(from, fresh, cluster, out)?;
        }
        for signed in &packet.relayed {
            // This member may not know a new key or member yet.
            if self.keyring.holder(&signed.body.key).is_some() {
                match self.check(signed, cluster) {
                    Ok(KeyState::Revoked) | Err(PeerAnomaly::Forged) => {}
                    Ok(_) => self.file(signed, cluster, out),
                    Err(anomaly) => return Err(anomaly),
                }
            }
        }
        packet.proof.map_or(Ok(()), |proof| self.take_proof(proof, cluster, out))
    }

    fn check(
        &mut self,
        signed: &SignedStatement,
        cluster: &dyn AccountedCluster,
    ) -> Result<KeyState, PeerAnomaly> {
        if signed.body.by.cluster != self.me.cluster {
            return Err(PeerAnomaly::WrongCluster);
        }
        let holder = self.keyring.verify(signed).map_err(|error| anomaly(&error))?;
        if !cluster.admits(signed.body.by, &holder.name) {
            return Err(PeerAnomaly::Forged);
        }
        Ok(self.keyring.state(&holder))
    }

    fn take_fresh(
        &mut self,
        from: u64,
        signed: &SignedStatement,
        cluster: &dyn AccountedCluster,
        out: &mut AccountantEffects,
    ) -> Result<(), PeerAnomaly> {
        let body = &signed.body;
        if self.check(signed, cluster)? != KeyState::Current {
            return Err(PeerAnomaly::RevokedKey);
        }
        if body.by.member != from {
            return Err(PeerAnomaly::Forged);
        }
        // Also a repeated sequence number may come with a contradiction.
        self.file(signed, cluster, out);
        let dossier = self.dossiers.entry(from).or_default();
        if (body.term, body.sequence) <= dossier.seen {
            return Err(PeerAnomaly::Replayed);
        }
        dossier.seen = (body.term, body.sequence);
        self.take_vote(body, cluster, out);
        Ok(())
    }

    fn take_vote(
        &mut self,
        body: &StatementBody,
        cluster: &dyn AccountedCluster,
        out: &mut AccountantEffects,
    ) {
        let StatementClaim::Vote { candidate, last, transfer } = body.claim else { return };
        let from = body.by.member;
        let term = Term(body.term);
        if candidate == self.me.member {
            out.votes
                .push((from, Message::RequestVoteReply { term, pre_vote: false, granted: true }));
        } else if candidate == from {
            self.dossiers.entry(from).or_default().candidacy = (body.term, last);
            let attested = self.attested.first().and_then(|it| it.body.attests());
            if attested.is_some_and(|(at, _)| last < at) {
                self.count(from, PeerAnomaly::StaleCandidacy);
            }
            if !transfer && cluster.leadership().1.is_some() {
                self.count(from, PeerAnomaly::EarlyCandidacy);
            }
            let last = EntryId { term: Term(last.term), index: Index(last.index) };
            out.votes.push((from, Message::RequestVote { term, pre_vote: false, last, transfer }));
        }
    }

    /// Compares a verified statement with its signer's others, and keeps it.
    fn file(
        &mut self,
        signed: &SignedStatement,
        cluster: &dyn AccountedCluster,
        out: &mut AccountantEffects,
    ) {
        let body = &signed.body;
        if body.by == self.me {
            self.guard.recall(body);
        }
        let dossier = self.dossiers.entry(body.by.member).or_default();
        let contradictions = dossier.ledger.contradictions(body);
        let is_new = dossier.ledger.insert(signed);
        if body.by == self.me {
            // The guard is recovered from this member's last statements.
            dossier.ledger.trim(u64::MAX, u64::MAX);
        } else {
            dossier.ledger.trim(cluster.leadership().0, self.window.head.last.index);
        }
        if is_new {
            out.records.push(JournalRecord::Statement(signed.clone()));
        }
        // After a restart, a batch of the journal still needs its quorum counted.
        let is_open = body.attests().is_some_and(|(at, _)| at.index >= self.window.head.last.index);
        if body.is_batch() && (is_new || is_open) && !dossier.pending.contains(signed) {
            // The oldest stay: a lagging member reaches those first.
            dossier.pending.truncate(PENDING_BATCHES_MAX - 1);
            dossier.pending.push_back(signed.clone());
        }
        for (misdeed, old) in contradictions {
            // A proof is costly to check, and a liar can repeat its misdeed at will.
            if !self.has_convicted(body.by, misdeed) {
                self.prove(MisdeedProof::new([old, signed.clone()], &self.keyring), out);
            }
        }
    }

    pub(super) fn prove(&mut self, proof: MisdeedProof, out: &mut AccountantEffects) {
        if let Some(conviction) =
            proof.verify(&self.keyring.verifier).ok().filter(|it| self.stands(it))
        {
            self.convict(conviction, proof, out);
        }
    }

    fn take_proof(
        &mut self,
        proof: MisdeedProof,
        cluster: &dyn AccountedCluster,
        out: &mut AccountantEffects,
    ) -> Result<(), PeerAnomaly> {
        let found = proof.verify(&self.keyring.verifier).map_err(|error| anomaly(&error))?;
        if found.by.cluster != self.me.cluster {
            return Err(PeerAnomaly::WrongCluster);
        }
        if self.stands(&found) && cluster.admits(found.by, found.name()) {
            self.convict(found, proof, out);
        }
        Ok(())
    }
}

fn anomaly(error: &EvidenceError) -> PeerAnomaly {
    if *error == EvidenceError::Signature { PeerAnomaly::Altered } else { PeerAnomaly::Forged }
}
