//! The ports for signing and verifying, and the cache of verification results.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt::Debug,
    sync::Arc,
};

use crate::{
    chain::{ChainHash, sha256},
    codec::EvidenceError,
    registry::{CERTIFICATE_BYTES_MAX, KeyRegistry},
    statement::SignedStatement,
};

/// The most verified signatures that are remembered.
pub(crate) const VERIFIED_SIGNATURES_MAX: usize = 4096;

/// A member's private key.
pub trait StatementSigner: Debug + Send + Sync {
    /// The root's certificate for the key.
    fn certificate(&self) -> &[u8];

    /// Signs `message`.
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, EvidenceError>;
}

/// The root's public key, and the signature algorithms.
pub trait StatementVerifier: Debug + Send + Sync {
    /// The holder of a certificate, if the root signed it.
    fn holder(&self, certificate: &[u8]) -> Option<KeyHolder>;

    /// The key that a revocation names, if the root signed it.
    fn revoked(&self, revocation: &[u8]) -> Option<KeyHolder>;

    /// Whether the key of a certificate that [`holder`](Self::holder) accepts signed `message`.
    /// A certificate that names a member's id must name `member`.
    fn verify(&self, certificate: &[u8], member: u64, message: &[u8], signature: &[u8]) -> bool;
}

/// The root's certified claims about a key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyHolder {
    /// The cluster's token.
    pub cluster: String,
    /// The member's name.
    pub name: String,
    /// Rises with each rotation.
    pub serial: u64,
}

impl KeyHolder {
    pub(crate) fn is_same_member(&self, other: &Self) -> bool {
        (&self.cluster, &self.name) == (&other.cluster, &other.name)
    }
}

/// A key's state in the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// It may sign.
    Current,
    /// A newer key replaced it. Its earlier statements remain evidence.
    Retired,
    /// The root revoked it. Its statements count for nothing.
    Revoked,
}

/// Certified keys, by the hash of their certificates. Only the root can make it grow.
#[derive(Clone, Debug)]
pub(crate) struct Keyring {
    pub(crate) verifier: Arc<dyn StatementVerifier>,
    keys: BTreeMap<ChainHash, (KeyHolder, Vec<u8>)>,
    registered: BTreeSet<KeyHolder>,
    revoked: BTreeMap<KeyHolder, Vec<u8>>,
    verified: BTreeSet<ChainHash>,
    verified_order: VecDeque<ChainHash>,
}

impl Keyring {
    pub(crate) fn new(verifier: Arc<dyn StatementVerifier>) -> Self {
        Self {
            verifier,
            keys: BTreeMap::new(),
            registered: BTreeSet::new(),
            revoked: BTreeMap::new(),
            verified: BTreeSet::new(),
            verified_order: VecDeque::new(),
        }
    }

    /// Adds a certificate if the root signed it. Returns its holder, and whether it is new.
    pub(crate) fn learn(&mut self, certificate: &[u8]) -> Option<(KeyHolder, bool)> {
        let key = sha256(&[certificate]);
        if let Some(holder) = self.holder(&key) {
            return Some((holder.clone(), false));
        }
        let fits = certificate.len() <= CERTIFICATE_BYTES_MAX;
        let holder = fits.then(|| self.verifier.holder(certificate))??;
        self.keys.insert(key, (holder.clone(), certificate.to_vec()));
        Some((holder, true))
    }

    /// Takes the registry's rotations. Its certificates must be learnt before.
    pub(crate) fn follow(&mut self, registry: &KeyRegistry) {
        for certificate in &registry.certificates {
            self.registered.extend(self.holder(&sha256(&[certificate])).cloned());
        }
    }

    /// Adds a revocation if the root signed it. Returns whether its key was not revoked before.
    pub(crate) fn revoke(&mut self, revocation: &[u8]) -> bool {
        if self.revocations().any(|known| known == revocation) {
            return false;
        }
        let holder = self.verifier.revoked(revocation).filter(|it| !self.revoked.contains_key(it));
        holder.map(|holder| self.revoked.insert(holder, revocation.to_vec())).is_some()
    }

    pub(crate) fn revocations(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.revoked.values()
    }

    pub(crate) fn holder(&self, key: &ChainHash) -> Option<&KeyHolder> {
        self.keys.get(key).map(|(holder, _)| holder)
    }

    pub(crate) fn certificate(&self, key: &ChainHash) -> Option<&[u8]> {
        self.keys.get(key).map(|(_, certificate)| certificate.as_slice())
    }

    pub(crate) fn certificates(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.keys.values().map(|(_, certificate)| certificate)
    }

    /// The certificates that these statements need, each once.
    pub(crate) fn certificates_of<'a>(
        &self,
        statements: impl IntoIterator<Item = &'a SignedStatement>,
    ) -> Vec<Vec<u8>> {
        let keys: BTreeSet<_> = statements.into_iter().map(|signed| signed.body.key).collect();
        keys.iter().filter_map(|key| Some(self.keys.get(key)?.1.clone())).collect()
    }

    pub(crate) fn state(&self, holder: &KeyHolder) -> KeyState {
        let replaces = |it: &KeyHolder| it.is_same_member(holder) && it.serial > holder.serial;
        if self.revoked.contains_key(holder) {
            KeyState::Revoked
        } else if self.registered.iter().any(replaces) {
            KeyState::Retired
        } else {
            KeyState::Current
        }
    }

    pub(crate) fn listed(&self) -> Vec<(KeyHolder, KeyState)> {
        let all: BTreeSet<_> = self.registered.iter().chain(self.revoked.keys()).collect();
        all.into_iter().map(|holder| (holder.clone(), self.state(holder))).collect()
    }

    /// Checks a statement's signature, unless that was done recently, and returns its signer.
    pub(crate) fn verify(&mut self, signed: &SignedStatement) -> Result<KeyHolder, EvidenceError> {
        let body = &signed.body;
        self.verify_message(&body.key, body.by.member, &body.message(), &signed.signature)
    }

    /// The same for any message that `member` has signed with the certificate of hash `key`.
    pub(crate) fn verify_message(
        &mut self,
        key: &ChainHash,
        member: u64,
        message: &[u8],
        signature: &[u8],
    ) -> Result<KeyHolder, EvidenceError> {
        let (holder, certificate) = self.keys.get(key).ok_or(EvidenceError::Uncertified)?;
        // The message holds `key` and `member`.
        let id = sha256(&[&message.len().to_be_bytes(), message, signature]);
        if !self.verified.contains(&id) {
            if !self.verifier.verify(certificate, member, message, signature) {
                return Err(EvidenceError::Signature);
            }
            if self.verified.len() == VERIFIED_SIGNATURES_MAX
                && let Some(oldest) = self.verified_order.pop_front()
            {
                self.verified.remove(&oldest);
            }
            self.verified.insert(id);
            self.verified_order.push_back(id);
        }
        Ok(holder.clone())
    }
}
