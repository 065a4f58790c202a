//! The keys of `quorate-keys` behind the ports of `quorate-accountable`.

use quorate_accountable::{EvidenceError, KeyHolder, StatementSigner, StatementVerifier};
use quorate_keys::signing::{KeyCertificate, KeyClaims, KeyRevocation, MemberKeys, RootPublicKey};

/// The name of a member's journal of statements, beside its log.
pub const JOURNAL_FILE: &str = "statements";

/// The context that separates these signatures from all others of the same key.
const CONTEXT: &str = "quorate/accountable/statement/1";

/// Signs with a member's key.
#[derive(Clone, Debug)]
pub struct MemberSigner(pub MemberKeys);

impl StatementSigner for MemberSigner {
    fn certificate(&self) -> &[u8] {
        self.0.certificate.as_bytes()
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, EvidenceError> {
        self.0.key.sign(CONTEXT, message).map_err(|error| EvidenceError::Signing(error.to_string()))
    }
}

/// Checks certificates and signatures. A revoked key is still certified here: the accountant and
/// the auditor name such keys, so they take the root's revocations themselves.
#[derive(Clone, Debug)]
pub enum RootVerifier {
    /// Accepts every key that this root has certified.
    Offline(RootPublicKey),
    /// Accepts the keys of this member's cluster that its policy allows.
    Member(Box<MemberKeys>),
}

impl RootVerifier {
    /// For an auditor that trusts `root`.
    pub fn offline(root: &RootPublicKey) -> Self {
        Self::Offline(root.without_revocations())
    }

    /// For the member with these keys.
    pub fn member(keys: &MemberKeys) -> Self {
        Self::Member(Box::new(MemberKeys { root: keys.root.without_revocations(), ..keys.clone() }))
    }
}

/// The holder that a certificate names.
pub fn holder_of(claims: &KeyClaims) -> KeyHolder {
    KeyHolder {
        cluster: claims.cluster.clone(),
        name: claims.member.clone(),
        serial: claims.serial,
    }
}

impl StatementVerifier for RootVerifier {
    fn holder(&self, certificate: &[u8]) -> Option<KeyHolder> {
        let certificate = KeyCertificate::from_bytes(certificate).ok()?;
        let claims = match self {
            Self::Offline(root) => certificate.verify(root),
            Self::Member(keys) => keys.admit(&certificate),
        };
        claims.ok().map(holder_of)
    }

    fn revoked(&self, revocation: &[u8]) -> Option<KeyHolder> {
        let root = match self {
            Self::Offline(root) => root,
            Self::Member(keys) => &keys.root,
        };
        let key = KeyRevocation::from_bytes(revocation).ok()?.verify(root).ok()?.clone();
        Some(KeyHolder { cluster: key.cluster, name: key.member, serial: key.serial })
    }

    fn verify(&self, certificate: &[u8], member: u64, message: &[u8], signature: &[u8]) -> bool {
        KeyCertificate::from_bytes(certificate).is_ok_and(|certificate| {
            let claims = certificate.unverified_claims();
            claims.member_id.is_none_or(|id| id == member)
                && claims.key.verify(CONTEXT, message, signature).is_ok()
        })
    }
}
