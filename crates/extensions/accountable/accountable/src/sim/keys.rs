//! Simulated keys. They give no security: a signature is a hash of the certificate and the message.

use std::sync::Arc;

use crate::{
    chain::sha256,
    codec::EvidenceError,
    keyring::{KeyHolder, StatementSigner, StatementVerifier},
    statement::{SignedStatement, StatementBody},
};

/// A certificate: the member's number and the key's serial. It also serves as its revocation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SimKey(pub(crate) [u8; 2]);

impl SimKey {
    pub(crate) fn of(member: u64) -> Self {
        Self([member.to_le_bytes()[0], 1])
    }

    pub(crate) fn root() -> Arc<dyn StatementVerifier> {
        Arc::new(Self([0, 0]))
    }

    /// Signs without a guard, as a liar does.
    pub(crate) fn forge(self, body: StatementBody) -> SignedStatement {
        let body = StatementBody { key: sha256(&[&self.0]), ..body };
        SignedStatement { body, signature: sha256(&[&self.0, &body.message()]).to_vec() }
    }
}

pub(crate) fn name(member: u64) -> String {
    format!("m{member}")
}

impl StatementSigner for SimKey {
    fn certificate(&self) -> &[u8] {
        &self.0
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, EvidenceError> {
        Ok(sha256(&[&self.0, message]).to_vec())
    }
}

impl StatementVerifier for SimKey {
    fn holder(&self, certificate: &[u8]) -> Option<KeyHolder> {
        let [member, serial] = <[u8; 2]>::try_from(certificate).ok()?.map(u64::from);
        Some(KeyHolder { cluster: "sim".to_owned(), name: name(member), serial })
    }

    fn revoked(&self, revocation: &[u8]) -> Option<KeyHolder> {
        self.holder(revocation)
    }

    fn verify(&self, certificate: &[u8], _: u64, message: &[u8], signature: &[u8]) -> bool {
        sha256(&[certificate, message]) == signature
    }
}
