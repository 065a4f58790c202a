//! The offline audit: compares the journals of several members, and trusts none of them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    chain::ChainHash,
    codec::EvidenceError,
    journal::{AUDITED_RECORDS_MAX, JournalRecord, read_up_to},
    keyring::{KeyState, Keyring, StatementVerifier},
    ledger::Ledger,
    proof::{Conviction, Misdeed, MisdeedProof},
    statement::{Signatory, SignedStatement},
};

/// The result of an audit.
#[derive(Clone, Debug, Default)]
pub struct AuditFindings {
    /// One proof for each member and kind of misdeed.
    pub proofs: Vec<(Conviction, MisdeedProof)>,
    /// The number of distinct valid statements.
    pub statements: usize,
    /// The number of statements and proofs that failed their check.
    pub invalid: usize,
    /// The number of valid statements that were not compared, since their signer has too many.
    pub skipped: usize,
    /// The number of statements and proofs that were left out, since their keys are revoked.
    pub revoked: usize,
    /// The names of the members whose statements were seen.
    pub signers: BTreeSet<String>,
    /// The lowest index for which members of one cluster signed different hashes.
    pub fork: Option<u64>,
}

/// The most statements of one certified name that an audit compares.
pub(crate) const AUDITED_STATEMENTS_MAX: usize = 1 << 16;

/// An audit that takes one journal after the other, and keeps only statements whose keys the root
/// has certified.
#[derive(Debug)]
pub struct Auditor {
    keyring: Keyring,
    findings: AuditFindings,
    proofs: BTreeMap<(String, Misdeed), (Conviction, MisdeedProof)>,
    ledgers: BTreeMap<(String, String, Signatory), Ledger>,
    hashes: BTreeMap<(u64, u64), ChainHash>,
    /// The number of statements compared for each name, up to `statements_max`.
    compared: BTreeMap<String, usize>,
    pub(crate) statements_max: usize,
}

impl Auditor {
    /// An audit that has read nothing.
    pub fn new(verifier: &Arc<dyn StatementVerifier>) -> Self {
        Self {
            keyring: Keyring::new(Arc::clone(verifier)),
            findings: AuditFindings::default(),
            proofs: BTreeMap::new(),
            ledgers: BTreeMap::new(),
            hashes: BTreeMap::new(),
            compared: BTreeMap::new(),
            statements_max: AUDITED_STATEMENTS_MAX,
        }
    }

    /// Leaves out all that the key of this revocation has signed. Call it before any journal.
    pub fn revoke(&mut self, revocation: &[u8]) {
        self.keyring.revoke(revocation);
    }

    /// Takes the bytes of a journal.
    ///
    /// # Errors
    /// It is damaged or too large; nothing of it was taken.
    pub fn read(&mut self, journal: &[u8]) -> Result<(), EvidenceError> {
        self.take(&read_up_to(journal, AUDITED_RECORDS_MAX)?);
        Ok(())
    }

    pub(crate) fn take(&mut self, records: &[JournalRecord]) {
        for record in records {
            let is_valid = match record {
                JournalRecord::Certificate(certificate) => {
                    self.keyring.learn(certificate);
                    true
                }
                JournalRecord::Revocation(_) | JournalRecord::Continuity(_) => true,
                JournalRecord::Proof(proof) => self.keep((**proof).clone()),
                JournalRecord::Statement(signed) => self.compare(signed),
            };
            self.findings.invalid += usize::from(!is_valid);
        }
    }

    fn keep(&mut self, proof: MisdeedProof) -> bool {
        let Ok(conviction) = proof.verify(&self.keyring.verifier) else { return false };
        if conviction.keys.iter().any(|key| self.keyring.state(key) == KeyState::Revoked) {
            self.findings.revoked += 1;
            return true;
        }
        let key = (conviction.name().to_owned(), conviction.misdeed);
        self.proofs.entry(key).or_insert((conviction, proof));
        true
    }

    fn compare(&mut self, signed: &SignedStatement) -> bool {
        let Ok(holder) = self.keyring.verify(signed) else { return false };
        if self.keyring.state(&holder) == KeyState::Revoked {
            self.findings.revoked += 1;
            return true;
        }
        let body = &signed.body;
        let name = holder.name;
        let signer = (holder.cluster, name.clone(), body.by);
        if self.ledgers.get(&signer).is_some_and(|ledger| ledger.holds(body)) {
            return true;
        }
        let compared = self.compared.entry(name.clone()).or_default();
        if *compared >= self.statements_max {
            self.findings.skipped += 1;
            return true;
        }
        *compared += 1;
        let ledger = self.ledgers.entry(signer).or_default();
        let contradictions = ledger.contradictions(body);
        self.findings.statements += usize::from(ledger.insert(signed));
        for (misdeed, old) in contradictions {
            if !self.proofs.contains_key(&(name.clone(), misdeed)) {
                self.keep(MisdeedProof::new([old, signed.clone()], &self.keyring));
            }
        }
        self.findings.signers.insert(name);
        if let Some((at, hash)) = body.attests()
            && *self.hashes.entry((body.by.cluster, at.index)).or_insert(hash) != hash
        {
            self.findings.fork = Some(self.findings.fork.map_or(at.index, |it| it.min(at.index)));
        }
        true
    }

    /// Returns the findings from all journals.
    pub fn finish(self) -> AuditFindings {
        AuditFindings { proofs: self.proofs.into_values().collect(), ..self.findings }
    }
}

/// Audits the records of any number of journals.
pub fn audit(records: &[JournalRecord], verifier: &Arc<dyn StatementVerifier>) -> AuditFindings {
    let mut auditor = Auditor::new(verifier);
    auditor.take(records);
    auditor.finish()
}
