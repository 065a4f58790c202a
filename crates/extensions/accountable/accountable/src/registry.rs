//! The key registry, which is replicated state. Its first change fixes the cluster's mode.
//!
//! It holds certificates and revocations as bytes. Both carry the root's signature, and each member
//! checks that before it uses them. A liar can fill the registry with other bytes, so a full list
//! drops its oldest row, and the members re-add the rows that are missing.

use serde::{Deserialize, Serialize};

use crate::codec::{self, EvidenceError};

/// The most certificates, and the most revocations.
pub(crate) const REGISTRY_ROWS_MAX: usize = 128;
/// The largest certificate or revocation.
pub(crate) const CERTIFICATE_BYTES_MAX: usize = 16 << 10;

/// A command of the log that changes the registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegistryChange {
    /// Adds a certificate, which retires the member's keys with lower serial numbers.
    Register(Vec<u8>),
    /// Adds a revocation.
    Revoke(Vec<u8>),
    /// Switches certified commits on, for good. From feature level 5 on.
    CertifyCommits,
}

impl RegistryChange {
    /// Its form in the log.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(&[1], self)
    }

    /// Reads its form in the log.
    pub fn decode(bytes: &[u8]) -> Result<Self, EvidenceError> {
        codec::decode(&[1], bytes, "change of the key registry")
    }
}

/// The members' certificates and the revocations, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRegistry {
    /// When it is full, the oldest one goes; a member that still uses it registers it again.
    pub certificates: Vec<Vec<u8>>,
    /// When it is full, the oldest one goes; members keep it in their journals and add it again.
    pub revocations: Vec<Vec<u8>>,
    /// The index of the entry that switched certified commits on.
    #[serde(skip)]
    pub certifies_from: Option<u64>,
}

impl KeyRegistry {
    /// Applies the change in the entry at `index`. A repeated or oversized one has no effect.
    pub fn apply(&mut self, index: u64, change: RegistryChange) {
        let (rows, row) = match change {
            RegistryChange::Register(row) => (&mut self.certificates, row),
            RegistryChange::Revoke(row) => (&mut self.revocations, row),
            RegistryChange::CertifyCommits => {
                self.certifies_from.get_or_insert(index);
                return;
            }
        };
        if row.len() > CERTIFICATE_BYTES_MAX || rows.contains(&row) {
            return;
        }
        if rows.len() >= REGISTRY_ROWS_MAX {
            rows.remove(0);
        }
        rows.push(row);
    }

    /// Its stored form: version 1, which release 0.1.4 reads, until commits are certified.
    pub fn encode(&self) -> Vec<u8> {
        match self.certifies_from {
            None => codec::encode(&[1], self),
            Some(index) => codec::encode(&[2], &(self, index)),
        }
    }

    /// Reads its stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, EvidenceError> {
        if bytes.first() != Some(&2) {
            return codec::decode(&[1], bytes, "key registry");
        }
        let (registry, index): (Self, u64) = codec::decode(&[2], bytes, "key registry")?;
        Ok(Self { certifies_from: Some(index), ..registry })
    }
}
