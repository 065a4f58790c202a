//! Proofs: two statements of one member that cannot both be honest.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    chain::{ChainHash, follow},
    codec::{self, EvidenceError},
    keyring::{KeyHolder, Keyring, StatementVerifier},
    statement::{
        Signatory, SignedStatement, StatementBody,
        StatementClaim::{Batch, Vote},
    },
};

/// The first bytes of a file with proofs.
pub const PROOF_MAGIC: &[u8] = b"quorate proof 1\n";

/// The misbehaviour that a proof shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Misdeed {
    /// Votes for two candidates in one term.
    DoubleVote,
    /// Requests for votes in one term that state different logs.
    TwoCandidacies,
    /// A vote for a log that lacks an entry which the voter had applied in an earlier term.
    StaleVote,
    /// A batch in a term in which the signer voted for another member.
    Usurpation,
    /// A leader's term begins elsewhere than its request for votes stated.
    FalseLogClaim,
    /// Two different batches of one term that cover the same index.
    Equivocation,
    /// A batch that does not continue an earlier batch of its term.
    ForkedChain,
    /// Two different hashes for one index.
    RewrittenEntry,
    /// An entry of a later term at a lower index than one that the signer had applied.
    DroppedEntries,
    /// A log that was promised to continue an earlier signed one, and does not.
    AbandonedLog,
}

impl Misdeed {
    /// Completes the sentence "The member …".
    pub fn description(self) -> &'static str {
        match self {
            Self::DoubleVote => "voted for two candidates in one term",
            Self::TwoCandidacies => "asked for votes with two different logs in one term",
            Self::StaleVote => "voted for a log that lacks an entry which it had applied",
            Self::Usurpation => "led a term in which it had voted for another member",
            Self::FalseLogClaim => "was elected with a log that it did not have",
            Self::Equivocation => "signed two different batches for the same entries as leader",
            Self::ForkedChain => "signed a batch that does not continue its earlier one as leader",
            Self::RewrittenEntry => "signed two different logs up to the same index",
            Self::DroppedEntries => "dropped entries that it had applied",
            Self::AbandonedLog => "signed a log that does not continue one that it had signed",
        }
    }

    /// The contradiction between two statements, if they have one.
    pub(crate) fn between(one: &StatementBody, other: &StatementBody) -> Option<Self> {
        (one.by == other.by).then(|| Self::of(one, other).or_else(|| Self::of(other, one)))?
    }

    fn of(one: &StatementBody, other: &StatementBody) -> Option<Self> {
        let me = one.by.member;
        let is_same_term = one.term == other.term;
        let found = match (one.claim.plain(), other.claim.plain()) {
            (Vote { candidate, last, .. }, Vote { candidate: rival, last: stated, .. })
                if is_same_term =>
            {
                let two_logs = (candidate == me && last != stated).then_some(Self::TwoCandidacies);
                if candidate == rival { two_logs } else { Some(Self::DoubleVote) }
            }
            (Vote { candidate, last, .. }, Batch { base, .. }) if is_same_term => {
                let false_log = base.filter(|base| *base != last).map(|_| Self::FalseLogClaim);
                if candidate == me { false_log } else { Some(Self::Usurpation) }
            }
            // Only applied entries are attested, and those are never truncated. An acknowledgement
            // of an entry that is merely stored would prove nothing.
            (Vote { last, .. }, _) => {
                let (applied, _) = other.attests()?;
                (one.term > other.term && last < applied).then_some(Self::StaleVote)
            }
            (Batch { after, index, .. }, Batch { index: end, .. }) if is_same_term => {
                let overlaps = end == index || (after < end && end < index);
                (overlaps && one.claim.plain() != other.claim.plain()).then_some(Self::Equivocation)
            }
            _ => None,
        };
        found.or_else(|| {
            let (at, hash) = one.attests()?;
            let (other_at, other_hash) = other.attests()?;
            if at.index == other_at.index {
                return ((at, hash) != (other_at, other_hash)).then_some(Self::RewrittenEntry);
            }
            (at.index < other_at.index && at.term > other_at.term).then_some(Self::DroppedEntries)
        })
    }
}

/// A self-contained proof against one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MisdeedProof {
    /// The two statements.
    pub statements: [SignedStatement; 2],
    /// The certificates of their keys.
    pub certificates: Vec<Vec<u8>>,
    /// For a forked chain: another hash at the first batch's index, and the digests that lead from
    /// it to the second batch's hash.
    pub fork: Option<(ChainHash, Vec<ChainHash>)>,
}

/// The result of a valid proof.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conviction {
    /// The holders of the two statements' keys: one member, perhaps before and after a rotation.
    pub keys: [KeyHolder; 2],
    /// The ids that the statements give. Only the name in `keys` is certified.
    pub by: Signatory,
    /// The later of the statements' terms.
    pub term: u64,
    /// The member's misbehaviour.
    pub misdeed: Misdeed,
}

impl Conviction {
    /// The certified name of the member.
    pub fn name(&self) -> &str {
        &self.keys[0].name
    }
}

impl MisdeedProof {
    pub(crate) fn new(statements: [SignedStatement; 2], keyring: &Keyring) -> Self {
        Self { certificates: keyring.certificates_of(&statements), statements, fork: None }
    }

    /// Checks the proof with nothing but the root's public key.
    pub fn verify(
        &self,
        verifier: &Arc<dyn StatementVerifier>,
    ) -> Result<Conviction, EvidenceError> {
        if self.certificates.len() > self.statements.len() {
            return Err(EvidenceError::Malformed("proof"));
        }
        let mut keyring = Keyring::new(Arc::clone(verifier));
        for certificate in &self.certificates {
            keyring.learn(certificate).ok_or(EvidenceError::Uncertified)?;
        }
        let [one, other] = &self.statements;
        let keys = [keyring.verify(one)?, keyring.verify(other)?];
        let one = &one.body;
        let other = &other.body;
        if !keys[0].is_same_member(&keys[1]) || one.by != other.by {
            return Err(EvidenceError::DifferentSigners);
        }
        let misdeed = match &self.fork {
            None => Misdeed::between(one, other),
            Some((hash, digests)) => forked(one, other, *hash, digests),
        };
        let misdeed = misdeed.ok_or(EvidenceError::Consistent)?;
        Ok(Conviction { keys, by: one.by, term: one.term.max(other.term), misdeed })
    }

    /// A file with these proofs.
    pub fn encode_file(proofs: &[Self]) -> Vec<u8> {
        codec::encode(PROOF_MAGIC, &proofs)
    }

    /// Reads a file with at least one proof.
    pub fn decode_file(bytes: &[u8]) -> Result<Vec<Self>, EvidenceError> {
        let proofs: Vec<Self> = codec::decode(PROOF_MAGIC, bytes, "proof")?;
        if proofs.is_empty() { Err(EvidenceError::Malformed("proof")) } else { Ok(proofs) }
    }
}

/// A member may get a snapshot with a hash that it cannot check. So two attestations must form one
/// chain only if they are batches of one term, or if the later one promises it.
fn forked(
    earlier: &StatementBody,
    later: &StatementBody,
    hash: ChainHash,
    digests: &[ChainHash],
) -> Option<Misdeed> {
    let (from, signed) = earlier.attests()?;
    let (to, end) = later.attests()?;
    let is_one_term = earlier.is_batch() && later.is_batch() && from.term == to.term;
    let spans = to.index.checked_sub(from.index) == Some(digests.len() as u64);
    let is_promised = later.claim.since().is_some_and(|since| since < from.index);
    let misdeed = is_promised.then_some(Misdeed::AbandonedLog);
    let misdeed = misdeed.or(is_one_term.then_some(Misdeed::ForkedChain));
    misdeed.filter(|_| spans && hash != signed && follow(hash, digests) == end)
}
