//! Receipts: an entry, its path to an attested hash, and the signatures over that hash.

use std::{collections::BTreeMap, sync::Arc};

use quorate_raft::EntryKind;
use serde::{Deserialize, Serialize};

use crate::{
    chain::{ChainHash, LogPosition, entry_digest, follow},
    codec::{self, EvidenceError},
    keyring::{Keyring, StatementVerifier},
    statement::SignedStatement,
};

/// The first bytes of a file with a receipt.
pub const RECEIPT_MAGIC: &[u8] = b"quorate receipt 1\n";

/// Shows that a write is in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteReceipt {
    /// The write's entry.
    pub at: LogPosition,
    /// The entry's content.
    pub content: Vec<u8>,
    /// The chain's hash before the entry.
    pub before: ChainHash,
    /// The digests of the entries after it, up to the signed one.
    pub digests: Vec<ChainHash>,
    /// The leader's batch and the acknowledgements. Empty until the entry is attested.
    pub statements: Vec<SignedStatement>,
    /// The certificates of their keys.
    pub certificates: Vec<Vec<u8>>,
}

impl WriteReceipt {
    /// Checks the receipt with nothing but the root's public key. Returns the cluster's token and
    /// the signers' names with their keys' serials; the caller decides whether they are enough.
    pub fn verify(
        &self,
        verifier: &Arc<dyn StatementVerifier>,
    ) -> Result<(String, BTreeMap<String, u64>), EvidenceError> {
        let mut keyring = Keyring::new(Arc::clone(verifier));
        for certificate in &self.certificates {
            keyring.learn(certificate).ok_or(EvidenceError::Uncertified)?;
        }
        let own = follow(self.before, &[entry_digest(self.at, EntryKind::Normal, &self.content)]);
        let end =
            (self.at.index.checked_add(self.digests.len() as u64), follow(own, &self.digests));
        let first = self.statements.first().ok_or(EvidenceError::Malformed("receipt"))?;
        let cluster = keyring.verify(first)?.cluster;
        let mut names = BTreeMap::new();
        for signed in &self.statements {
            let holder = keyring.verify(signed)?;
            let attests = signed.body.attests().map(|(at, hash)| (Some(at.index), hash));
            let is_of_cluster =
                holder.cluster == cluster && signed.body.by.cluster == first.body.by.cluster;
            if attests != Some(end) || !is_of_cluster {
                return Err(EvidenceError::NotInChain);
            }
            names.insert(holder.name, holder.serial);
        }
        Ok((cluster, names))
    }

    /// A file with this receipt.
    pub fn encode_file(&self) -> Vec<u8> {
        codec::encode(RECEIPT_MAGIC, self)
    }

    /// Reads such a file.
    pub fn decode_file(bytes: &[u8]) -> Result<Self, EvidenceError> {
        codec::decode(RECEIPT_MAGIC, bytes, "receipt")
    }
}
