//! One member's accountant. This file has its state and its votes; `inbound` checks peers'
//! messages, `attestation` signs batches and acknowledgements, `certificates` adds the rules of
//! certified commits, and `directories` has the members' signed data directories.

mod attestation;
mod certificates;
mod directories;
mod inbound;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use quorate_raft::Message;
use quorate_sorted::SharedSort;

#[cfg(test)]
pub(crate) use self::{
    attestation::{FORK_DIGESTS_MAX, OPEN_BATCHES_MAX},
    directories::DIRECTORY_CLAIMS_MAX,
    inbound::PENDING_BATCHES_MAX,
};
use crate::{
    anomaly::PeerAnomaly,
    bugs::AccountBug,
    chain::{ChainFeed, ChainHash, ChainWindow, LogPosition, sha256},
    codec::EvidenceError,
    continuity::Continuity,
    directory::DirectoryClaim,
    guard::SigningGuard,
    journal::JournalRecord,
    keyring::{KeyHolder, KeyState, Keyring, StatementSigner, StatementVerifier},
    ledger::Ledger,
    packet::Packet,
    proof::{Conviction, Misdeed, MisdeedProof},
    registry::{KeyRegistry, REGISTRY_ROWS_MAX},
    statement::{Signatory, SignedStatement, StatementBody, StatementClaim},
};

/// The most pairs of a peer and a kind that are counted apart. Further peers count as peer 0.
pub(crate) const ANOMALY_COUNTERS_MAX: usize = 1024;

/// The driver's current view of its cluster. It must be read after the last [`Accountant::follow`].
pub trait AccountedCluster {
    /// The term, and its leader if that is known.
    fn leadership(&self) -> (u64, Option<u64>);

    /// Whether this member and directory belong to the cluster, and may have this certified name.
    fn admits(&self, by: Signatory, name: &str) -> bool;

    /// The voters.
    fn voters(&self) -> BTreeSet<u64>;

    /// A member's name, if it is known.
    fn name(&self, member: u64) -> Option<String>;

    /// The directories of the peers that this member has met itself.
    fn met(&self) -> BTreeMap<u64, u64>;
}

/// The effects that the driver must execute, in this order.
#[derive(Clone, Debug, Default)]
pub struct AccountantEffects {
    /// Records for the journal. They may wait unless `must_sync` is set.
    pub records: Vec<JournalRecord>,
    /// All records must be durable before any packet is sent.
    pub must_sync: bool,
    /// Packets for one member, or for all peers.
    pub packets: Vec<(Option<u64>, Vec<u8>)>,
    /// Verified votes and requests for votes for the Raft core, with their senders.
    pub votes: Vec<(u64, Message<()>)>,
    /// Newly proved misdeeds.
    pub alarms: Vec<Conviction>,
}

/// Whether a Raft message travels only as a signed statement. Pre-votes and refusals are not
/// binding.
pub fn needs_signature<E>(message: &Message<E>) -> bool {
    matches!(
        message,
        Message::RequestVote { pre_vote: false, .. }
            | Message::RequestVoteReply { pre_vote: false, granted: true, .. }
    )
}

/// The record of one member.
#[derive(Clone, Debug, Default)]
struct Dossier {
    ledger: Ledger,
    /// The term and the sequence of its last fresh statement.
    seen: (u64, u64),
    /// The term and the log's end in its last request for votes.
    candidacy: (u64, LogPosition),
    /// Its batches that this member's chain has not reached yet.
    pending: VecDeque<SignedStatement>,
    /// Its last batch that differs from this member's chain.
    disputed: Option<SignedStatement>,
    /// The index that it was last behind, and for how many ticks.
    behind: (u64, u64),
}

/// Signs one member's statements, and checks those of its peers.
#[derive(Clone, Debug)]
pub struct Accountant {
    me: Signatory,
    signer: Arc<dyn StatementSigner>,
    keyring: Keyring,
    guard: SigningGuard,
    window: ChainWindow,
    dossiers: BTreeMap<u64, Dossier>,
    /// Batches that match this member's chain and wait for a quorum, oldest first.
    open: VecDeque<(LogPosition, ChainHash)>,
    /// A quorum's statements for the attested entry.
    attested: Vec<SignedStatement>,
    proofs: BTreeMap<(String, Misdeed), (Conviction, MisdeedProof)>,
    counters: BTreeMap<(u64, PeerAnomaly), u64>,
    ticks: u64,
    /// `None` until commits are certified.
    continuity: Option<Continuity>,
    directories: Vec<DirectoryClaim>,
    pub(crate) bug: Option<AccountBug>,
}

impl Accountant {
    /// Recovers from the member's own journal, whose signatures are not checked again. The driver
    /// then replaces the journal with [`Accountant::records`], and saves the records of a first
    /// [`Accountant::follow`] before it applies an entry.
    pub fn recover(
        me: Signatory,
        signer: Arc<dyn StatementSigner>,
        verifier: Arc<dyn StatementVerifier>,
        records: Vec<JournalRecord>,
    ) -> Self {
        let mut keyring = Keyring::new(verifier);
        keyring.learn(signer.certificate());
        let mut accountant = Self {
            me,
            signer,
            keyring,
            guard: SigningGuard::default(),
            window: ChainWindow::default(),
            dossiers: BTreeMap::new(),
            open: VecDeque::new(),
            attested: Vec::new(),
            proofs: BTreeMap::new(),
            counters: BTreeMap::new(),
            ticks: 0,
            continuity: None,
            directories: Vec::new(),
            bug: None,
        };
        for record in records {
            accountant.replay(record);
        }
        accountant
    }

    fn replay(&mut self, record: JournalRecord) {
        match record {
            JournalRecord::Certificate(bytes) => match DirectoryClaim::decode(&bytes) {
                Ok(claim) => self.keep_directory(claim, &mut AccountantEffects::default()),
                Err(_) => drop(self.keyring.learn(&bytes)),
            },
            JournalRecord::Revocation(revocation) => {
                self.keyring.revoke(&revocation);
            }
            JournalRecord::Continuity(continuity) => self.continuity = Some(continuity),
            JournalRecord::Proof(proof) => {
                if let Ok(conviction) = proof.verify(&self.keyring.verifier) {
                    self.convict(conviction, *proof, &mut AccountantEffects::default());
                }
            }
            JournalRecord::Statement(signed) => {
                let by = signed.body.by;
                if by == self.me {
                    self.guard.recall(&signed.body);
                } else if by.member == self.me.member {
                    return;
                }
                // The next statement trims the ledger, when the term and the chain are known.
                self.dossiers.entry(by.member).or_default().ledger.insert(&signed);
            }
        }
    }

    /// Everything that it keeps, as the content of a new journal or for an audit.
    pub fn records(&self) -> Vec<JournalRecord> {
        let claims = self.directories.iter().map(DirectoryClaim::encode);
        let certificates =
            self.keyring.certificates().cloned().chain(claims).map(JournalRecord::Certificate);
        let mut statements: Vec<_> =
            self.dossiers.values().flat_map(|it| it.ledger.all()).collect();
        statements.shared_sort_by_key(|signed| signed.body.sequence);
        let statements = statements.into_iter().cloned().map(JournalRecord::Statement);
        let proofs = self.proofs.values().map(|(_, it)| JournalRecord::Proof(Box::new(it.clone())));
        let revocations = self.keyring.revocations().cloned().map(JournalRecord::Revocation);
        let continuity = self.continuity.map(JournalRecord::Continuity);
        certificates.chain(revocations).chain(continuity).chain(statements).chain(proofs).collect()
    }

    /// Takes the newly applied entries.
    pub fn follow(&mut self, feed: ChainFeed, out: &mut AccountantEffects) {
        let has_restarted = feed.restarts();
        self.window.take(feed);
        if has_restarted && self.certifies() {
            // They may be of another chain.
            self.open.clear();
        }
        self.review_chain(has_restarted, out);
    }

    /// Takes a new state of the key registry.
    pub fn follow_registry(&mut self, registry: &KeyRegistry, out: &mut AccountantEffects) {
        for certificate in &registry.certificates {
            self.learn(certificate, out);
        }
        self.keyring.follow(registry);
        for revocation in &registry.revocations {
            self.revoke(revocation, out);
        }
        if let Some(index) = registry.certifies_from {
            self.begin_certifying(index, out);
        }
    }

    /// Takes a revocation for good, if the root signed it.
    pub fn revoke(&mut self, revocation: &[u8], out: &mut AccountantEffects) {
        if !self.keyring.revoke(revocation) {
            return;
        }
        out.records.push(JournalRecord::Revocation(revocation.to_vec()));
        out.must_sync = true;
        let keyring = &self.keyring;
        let stands = |key: &KeyHolder| keyring.state(key) != KeyState::Revoked;
        if !self.attested.iter().all(|it| keyring.holder(&it.body.key).is_some_and(stands)) {
            self.attested.clear();
        }
    }

    /// A revocation that this member keeps and `registry` lacks, among as many as fit into it.
    pub fn unregistered_revocation(&self, registry: &KeyRegistry) -> Option<&[u8]> {
        let mut kept = self.keyring.revocations().take(REGISTRY_ROWS_MAX);
        kept.find(|it| !registry.revocations.contains(it)).map(Vec::as_slice)
    }

    /// Signs with another key from now on.
    pub fn rotate(&mut self, signer: Arc<dyn StatementSigner>, out: &mut AccountantEffects) {
        self.learn(signer.certificate(), out);
        self.signer = signer;
    }

    fn learn(&mut self, certificate: &[u8], out: &mut AccountantEffects) -> Option<KeyHolder> {
        let (holder, is_new) = self.keyring.learn(certificate)?;
        if is_new {
            out.records.push(JournalRecord::Certificate(certificate.to_vec()));
        }
        Some(holder)
    }

    /// Signs a message of the Raft core that [needs a signature](needs_signature).
    pub fn send_vote<E>(
        &mut self,
        to: u64,
        message: &Message<E>,
        out: &mut AccountantEffects,
    ) -> Result<(), EvidenceError> {
        let term = message.term().0;
        let claim = if let Message::RequestVote { last, transfer, .. } = *message {
            Some(StatementClaim::Vote { candidate: self.me.member, last: last.into(), transfer })
        } else {
            let asked = self.dossiers.get(&to).map(|it| it.candidacy).filter(|it| it.0 == term);
            asked.map(|(_, last)| StatementClaim::Vote { candidate: to, last, transfer: false })
        };
        match claim.map(|claim| self.sign(term, claim, out)).transpose()?.flatten() {
            Some(vote) => {
                self.send(Some(to), Packet { fresh: Some(vote), ..Packet::default() }, out);
            }
            None => self.count(self.me.member, PeerAnomaly::Withheld),
        }
        Ok(())
    }

    /// Signs a claim, unless the guard refuses it.
    fn sign(
        &mut self,
        term: u64,
        claim: StatementClaim,
        out: &mut AccountantEffects,
    ) -> Result<Option<SignedStatement>, EvidenceError> {
        let key = sha256(&[self.signer.certificate()]);
        let sequence = self.guard.sequence.saturating_add(1);
        let claim = self.continuity.map_or(claim, |it| claim.promising(it.since));
        let body = StatementBody { by: self.me, key, term, sequence, claim };
        if !self.guard.allows(&body) || (body.attests().is_some() && !self.is_sound()) {
            return Ok(None);
        }
        let signed = SignedStatement { body, signature: self.signer.sign(&body.message())? };
        self.guard.note(&body);
        let ledger = &mut self.dossiers.entry(self.me.member).or_default().ledger;
        ledger.insert(&signed);
        ledger.trim(u64::MAX, u64::MAX);
        out.records.push(JournalRecord::Statement(signed.clone()));
        out.must_sync = true;
        Ok(Some(signed))
    }

    fn send(&self, to: Option<u64>, packet: Packet, out: &mut AccountantEffects) {
        let certificate = self.signer.certificate().to_vec();
        out.packets.push((to, Packet { certificate, ..packet }.encode()));
    }

    fn convict(&mut self, found: Conviction, proof: MisdeedProof, out: &mut AccountantEffects) {
        let key = (found.name().to_owned(), found.misdeed);
        if self.proofs.get(&key).is_some_and(|(old, _)| old.by == found.by && self.stands(old)) {
            return;
        }
        out.records.push(JournalRecord::Proof(Box::new(proof.clone())));
        out.must_sync = true;
        out.alarms.push(found.clone());
        self.proofs.insert(key, (found, proof));
    }

    fn has_convicted(&self, by: Signatory, misdeed: Misdeed) -> bool {
        self.convictions().any(|it| (it.by, it.misdeed) == (by, misdeed))
    }

    /// A revoked key may have been stolen, so its statements prove nothing about its member.
    fn stands(&self, conviction: &Conviction) -> bool {
        conviction.keys.iter().all(|key| self.keyring.state(key) != KeyState::Revoked)
    }

    /// Counts an anomaly of a peer.
    pub fn count(&mut self, peer: u64, anomaly: PeerAnomaly) {
        self.count_many(peer, anomaly, 1);
    }

    /// Counts several at once.
    pub fn count_many(&mut self, peer: u64, anomaly: PeerAnomaly, count: u64) {
        let has_room = self.counters.len() < ANOMALY_COUNTERS_MAX;
        let peer = if has_room || self.counters.contains_key(&(peer, anomaly)) { peer } else { 0 };
        *self.counters.entry((peer, anomaly)).or_default() += count;
    }

    /// The anomalies since the start, by peer and kind.
    pub fn counters(&self) -> &BTreeMap<(u64, PeerAnomaly), u64> {
        &self.counters
    }

    /// The proved misdeeds, without those of revoked keys.
    pub fn convictions(&self) -> impl Iterator<Item = &Conviction> {
        self.proofs.values().map(|(conviction, _)| conviction).filter(|it| self.stands(it))
    }

    #[cfg(test)]
    pub(crate) fn pending_batches(&self, member: u64) -> usize {
        self.dossiers[&member].pending.len()
    }

    #[cfg(test)]
    pub(crate) fn open_batches(&self) -> usize {
        self.open.len()
    }

    /// The keys of the registry.
    pub fn keys(&self) -> Vec<(KeyHolder, KeyState)> {
        self.keyring.listed()
    }

    /// The state that the registry gives a key.
    pub fn key_state(&self, holder: &KeyHolder) -> KeyState {
        self.keyring.state(holder)
    }

    /// The end of this member's chain.
    pub fn applied_index(&self) -> u64 {
        self.window.head.last.index
    }

    /// The highest index that a quorum is known to have signed with this member's own hash. Under
    /// certified commits, the member serves its log up to there.
    pub fn attested_index(&self) -> u64 {
        self.attested.first().and_then(|it| it.body.attests()).map_or(0, |(at, _)| at.index)
    }
}
