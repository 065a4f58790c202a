//! The keys with which users and administrators sign requests to a Byzantine-safe cluster.

use std::sync::Arc;

use crate::signing::{
    RootAlgorithm, RootKey, RootPublicKey, RootSigned, RootStatement, SignatureSuite, SigningError,
    SigningKey, VerifyingKey, sha256,
    statement::{put_name, take, take_name},
};

/// Binds a signing key to a user. Its kind differs from that of a member's certificate, so no
/// member's key can sign a request.
pub type UserCertificate = RootSigned<UserClaims>;

/// The claims of a [`UserCertificate`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserClaims {
    /// The cluster's `--initial-cluster-token`.
    pub cluster: String,
    /// The user's name.
    pub user: String,
    /// The holder acts as `root`, and may change members, users and roles.
    pub is_administrator: bool,
    /// The user's public key.
    pub key: VerifyingKey,
}

impl RootStatement for UserClaims {
    const KIND: u8 = 16;
    const NAME: &'static str = "user certificate";
    const LABEL: &'static str = "QUORATE USER CERTIFICATE";

    fn encode(&self, out: &mut Vec<u8>) -> Result<(), SigningError> {
        put_name(out, &self.cluster)?;
        put_name(out, &self.user)?;
        out.push(self.is_administrator.into());
        out.extend(self.key.as_bytes());
        Ok(())
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let cluster = take_name(bytes)?;
        let user = take_name(bytes)?;
        let [flag @ (0 | 1)] = take(bytes)? else { return None };
        let key = VerifyingKey::from_bytes(std::mem::take(bytes)).ok()?;
        Some(Self { cluster, user, is_administrator: flag == 1, key })
    }
}

impl RootKey {
    /// Binds a signing key to a user of a cluster.
    pub fn certify_user(&self, claims: UserClaims) -> Result<UserCertificate, SigningError> {
        RootSigned::sign(self, claims)
    }
}

/// A user's key, its certificate, and the root that it trusts.
#[derive(Clone, Debug)]
pub struct UserKeys {
    /// The user's private key.
    pub key: Arc<SigningKey>,
    /// The certificate of that key.
    pub certificate: UserCertificate,
    /// The root that certifies the user and the members.
    pub root: RootPublicKey,
}

impl UserKeys {
    /// Checks that the three belong together.
    ///
    /// # Errors
    /// [`SigningError::Untrusted`], [`SigningError::KeyMismatch`].
    pub fn new(
        key: SigningKey,
        certificate: UserCertificate,
        root: RootPublicKey,
    ) -> Result<Self, SigningError> {
        if certificate.verify(&root)?.key != *key.public_key() {
            return Err(SigningError::KeyMismatch);
        }
        Ok(Self { key: Arc::new(key), certificate, root })
    }

    /// Keys that are not secret, under the root of
    /// [`MemberKeys::for_tests`](crate::signing::MemberKeys::for_tests).
    pub fn for_tests(
        cluster: &str,
        user: &str,
        is_administrator: bool,
    ) -> Result<Self, SigningError> {
        let root = RootKey::from_seed(RootAlgorithm::Ed25519, &[0; 32])?;
        let seed = sha256(&[cluster.as_bytes(), &[1], user.as_bytes()]);
        let key = SigningKey::from_seed(SignatureSuite::Ed25519, &seed)?;
        let certificate = root.certify_user(UserClaims {
            cluster: cluster.to_owned(),
            user: user.to_owned(),
            is_administrator,
            key: key.public_key().clone(),
        })?;
        Self::new(key, certificate, root.public_key().clone())
    }

    /// The claims of the user's own certificate.
    pub fn claims(&self) -> &UserClaims {
        self.certificate.unverified_claims()
    }
}
