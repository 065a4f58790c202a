//! One member's signing key, and the keys that it accepts.

use std::sync::Arc;

use crate::signing::{
    KeyCertificate, KeyClaims, KeyRevocation, RootAlgorithm, RootKey, RootPublicKey,
    SignatureSuite, SigningError, SigningKey, sha256,
};

/// A member's key, its certificate, and the root that it trusts.
#[derive(Clone, Debug)]
pub struct MemberKeys {
    /// The member's private key.
    pub key: Arc<SigningKey>,
    /// The certificate of that key.
    pub certificate: KeyCertificate,
    /// The root that certifies all members.
    pub root: RootPublicKey,
    /// Keys that are Ed25519 only are refused.
    pub requires_post_quantum: bool,
    /// The root's file revokes this very key, and `root` lacks that revocation. A thief would not
    /// read the file, so only the other verifiers' refusal protects anybody.
    pub is_revoked: bool,
}

impl MemberKeys {
    /// Checks that the three belong together.
    ///
    /// # Errors
    /// [`SigningError::KeyMismatch`], and those of [`Self::admit`].
    pub fn new(
        key: SigningKey,
        certificate: KeyCertificate,
        root: RootPublicKey,
        requires_post_quantum: bool,
    ) -> Result<Self, SigningError> {
        let is_revoked = root.revokes(certificate.unverified_claims());
        let root = root.sparing(certificate.unverified_claims());
        let keys =
            Self { key: Arc::new(key), certificate, root, requires_post_quantum, is_revoked };
        if keys.admit(&keys.certificate)?.key != *keys.key.public_key() {
            return Err(SigningError::KeyMismatch);
        }
        Ok(keys)
    }

    /// Keys for tests and simulators, derived from the names and thus not secret. Their root is the
    /// Ed25519 key of a seed of zeros.
    pub fn for_tests(
        cluster: &str,
        member: &str,
        suite: SignatureSuite,
    ) -> Result<Self, SigningError> {
        let root = RootKey::from_seed(RootAlgorithm::Ed25519, &[0; 32])?;
        let seed = sha256(&[cluster.as_bytes(), &[0], member.as_bytes()]);
        let key = SigningKey::from_seed(suite, &seed)?;
        let certificate = root.certify(KeyClaims {
            cluster: cluster.to_owned(),
            member: member.to_owned(),
            member_id: None,
            serial: 1,
            key: key.public_key().clone(),
        })?;
        Self::new(key, certificate, root.public_key().clone(), false)
    }

    /// The claims of the member's own certificate.
    pub fn claims(&self) -> &KeyClaims {
        self.certificate.unverified_claims()
    }

    /// Whether both its signatures and the root's are post-quantum.
    pub fn is_post_quantum(&self) -> bool {
        self.key.suite().is_post_quantum() && self.root.algorithm().is_post_quantum()
    }

    /// The revocations in the root's file that are for this member's cluster.
    pub fn revocations(&self) -> impl Iterator<Item = &KeyRevocation> {
        let all = self.root.revocations().iter();
        all.filter(|it| it.unverified_claims().cluster == self.claims().cluster)
    }

    /// Checks another member's certificate. Revocations that the root's file lacks are the caller's
    /// to check.
    ///
    /// # Errors
    /// [`SigningError::Untrusted`], [`SigningError::Revoked`], [`SigningError::WrongCluster`],
    /// [`SigningError::NotPostQuantum`].
    pub fn admit<'a>(&self, other: &'a KeyCertificate) -> Result<&'a KeyClaims, SigningError> {
        let claims = other.verify(&self.root)?;
        let expected = &self.claims().cluster;
        if claims.cluster != *expected {
            let found = claims.cluster.clone();
            let expected = expected.clone();
            return Err(SigningError::WrongCluster { found, expected });
        }
        if self.requires_post_quantum && !claims.key.suite().is_post_quantum() {
            return Err(SigningError::NotPostQuantum("signing key"));
        }
        Ok(claims)
    }
}
