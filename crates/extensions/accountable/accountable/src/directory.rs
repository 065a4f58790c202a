//! A member's signed claim of its data directory, which members pass on to each other.
//!
//! It lets a member refuse a wiped peer that it has never met. Only the member's own key can make
//! the claim, so a liar can at most replay one from an earlier cluster with the same ids and keys.
//! The claim therefore lists the directories of the peers that its signer had met. Those are
//! random, and a reader that knows one of them otherwise sees that the claim is not of its cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    chain::ChainHash,
    codec::{self, EvidenceError},
    statement::Signatory,
};

/// The first bytes of a claim. The journal stores it as a certificate, which release 0.1.4 skips
/// since it does not verify.
const DIRECTORY_MAGIC: &[u8] = b"quorate directory 1\n";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DirectoryClaim {
    pub(crate) by: Signatory,
    /// The hash of the signing key's certificate.
    pub(crate) key: ChainHash,
    /// The directories of the peers that the signer had met, by member.
    pub(crate) met: BTreeMap<u64, u64>,
    pub(crate) signature: Vec<u8>,
}

impl DirectoryClaim {
    /// The bytes that are signed. Those of a statement begin with 1.
    pub(crate) fn message(&self) -> Vec<u8> {
        codec::encode(&[2], &(self.by, self.key, &self.met))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        codec::encode(DIRECTORY_MAGIC, self)
    }

    /// Does not check the signature.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, EvidenceError> {
        codec::decode(DIRECTORY_MAGIC, bytes, "claim of a data directory")
    }

    /// Whether it contradicts none of the `known` directories.
    pub(crate) fn agrees_with(&self, known: &BTreeMap<u64, u64>) -> bool {
        let mut listed = self.met.iter().chain([(&self.by.member, &self.by.directory)]);
        listed.all(|(member, listed)| known.get(member).is_none_or(|known| known == listed))
    }
}
