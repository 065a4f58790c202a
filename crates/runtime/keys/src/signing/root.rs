//! The root of trust: a key pair that signs only [`RootStatement`]s.

use std::{fmt, sync::Arc};

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use zeroize::Zeroizing;

use crate::signing::{
    CaEndorsement, EndorsedCa, KeyCertificate, KeyClaims, KeyRevocation, RevokedKey, RootAlgorithm,
    RootSigned, Seed, SigningError, VerifyingKey, derive, framed, pem, random_seed, sha256,
    slh_dsa::SlhDsaKey,
};

const PRIVATE_LABEL: &str = "QUORATE ROOT PRIVATE KEY";
const PUBLIC_LABEL: &str = "QUORATE ROOT PUBLIC KEY";
const CONTEXT: &str = "quorate/root/1";

/// The root's private key. It stays with the operator; no member needs it.
pub struct RootKey {
    seed: Seed,
    pair: Pair,
    public: RootPublicKey,
}

enum Pair {
    Ed25519(Ed25519KeyPair),
    SlhDsa(SlhDsaKey),
}

impl RootKey {
    /// A new key from the system's randomness.
    pub fn generate(algorithm: RootAlgorithm) -> Result<Self, SigningError> {
        Self::from_seed(algorithm, &*random_seed()?)
    }

    /// Derives the key from `seed`. The seed is as secret as the key.
    pub fn from_seed(algorithm: RootAlgorithm, seed: &[u8; 32]) -> Result<Self, SigningError> {
        let component = |name| derive(seed, algorithm.id(), name);
        let (key, pair) = match algorithm {
            RootAlgorithm::Ed25519 => {
                let pair = Ed25519KeyPair::from_seed_unchecked(&*component("ed25519"))
                    .map_err(|_| SigningError::Library("derive a key"))?;
                (pair.public_key().as_ref().to_vec(), Pair::Ed25519(pair))
            }
            RootAlgorithm::SlhDsaSha2_128s => {
                let pair = SlhDsaKey::derive(&["sk.seed", "sk.prf", "pk.seed"].map(component))?;
                (pair.public_key().to_vec(), Pair::SlhDsa(pair))
            }
        };
        let public = RootPublicKey::from_bytes(&[&[algorithm.id()], &*key].concat())?;
        Ok(Self { seed: Seed::new(*seed), pair, public })
    }

    /// Parses the output of [`Self::to_pem`].
    pub fn from_pem(text: &str) -> Result<Self, SigningError> {
        let (id, seed) = pem::decode_seed(PRIVATE_LABEL, text)?;
        let algorithm = RootAlgorithm::from_id(id).ok_or(SigningError::Malformed("private key"))?;
        Self::from_seed(algorithm, &seed)
    }

    /// The content of its file, which is not encrypted.
    pub fn to_pem(&self) -> Zeroizing<String> {
        pem::encode_seed(PRIVATE_LABEL, self.public.algorithm.id(), &self.seed)
    }

    /// The key that verifies its statements.
    pub fn public_key(&self) -> &RootPublicKey {
        &self.public
    }

    /// Binds a signing key to a member of a cluster.
    pub fn certify(&self, claims: KeyClaims) -> Result<KeyCertificate, SigningError> {
        RootSigned::sign(self, claims)
    }

    /// Withdraws a certificate.
    pub fn revoke(&self, revoked: RevokedKey) -> Result<KeyRevocation, SigningError> {
        RootSigned::sign(self, revoked)
    }

    /// Vouches for an X.509 CA.
    pub fn endorse(&self, ca: EndorsedCa) -> Result<CaEndorsement, SigningError> {
        RootSigned::sign(self, ca)
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Result<Vec<u8>, SigningError> {
        let framed = framed(self.public.algorithm.id(), CONTEXT, message);
        let signature = match &self.pair {
            Pair::Ed25519(pair) => pair.try_sign(&framed).ok().map(|it| it.as_ref().to_vec()),
            Pair::SlhDsa(pair) => pair.sign(&framed),
        };
        signature.ok_or(SigningError::Library("sign"))
    }
}

impl fmt::Debug for RootKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RootKey").field("public", &self.public).finish_non_exhaustive()
    }
}

/// The root's public key, with the revocations in its file: all that an auditor has to trust.
/// [`RootSigned::verify`] refuses a revoked certificate, so no verifier can forget them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RootPublicKey {
    algorithm: RootAlgorithm,
    /// The algorithm's id, then the key, which has 32 bytes in both algorithms.
    bytes: [u8; 33],
    /// Each is verified.
    revocations: Arc<[KeyRevocation]>,
    /// The fingerprints of the keys in the revoked certificates that its file has.
    revoked_keys: Arc<[[u8; 32]]>,
}

impl RootPublicKey {
    /// Parses the output of [`Self::as_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, SigningError> {
        let algorithm = bytes.first().and_then(|id| RootAlgorithm::from_id(*id));
        let parts = algorithm.zip(bytes.try_into().ok());
        let (algorithm, bytes) = parts.ok_or(SigningError::Malformed("root public key"))?;
        Ok(Self { algorithm, bytes, revocations: Arc::default(), revoked_keys: Arc::default() })
    }

    /// The algorithm's id and the key.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Parses the root's file: the key, its revocations, and the certificates that those revoke.
    ///
    /// # Errors
    /// A section is malformed, or this root has not signed it.
    pub fn from_pem(text: &str) -> Result<Self, SigningError> {
        let bare = Self::from_bytes(&pem::decode(PUBLIC_LABEL, text)?)?;
        let revocations = KeyRevocation::all_from_pem(text)?;
        revocations.iter().try_for_each(|it| it.verify(&bare).map(drop))?;
        let root = Self { revocations: revocations.into(), ..bare.clone() };
        let mut revoked_keys = Vec::new();
        for certificate in KeyCertificate::all_from_pem(text)? {
            if root.revokes(certificate.unverified_claims()) {
                revoked_keys.push(certificate.verify(&bare)?.key.fingerprint());
            }
        }
        Ok(Self { revoked_keys: revoked_keys.into(), ..root })
    }

    /// The revocations in its file.
    pub fn revocations(&self) -> &[KeyRevocation] {
        &self.revocations
    }

    /// Whether one of them covers the certificate with these claims.
    pub fn revokes(&self, claims: &KeyClaims) -> bool {
        self.revocations.iter().any(|it| it.unverified_claims().covers(claims))
    }

    /// Whether `key` is that of a revoked certificate in its file. This is for signatures that come
    /// without a certificate.
    pub fn revokes_key(&self, key: &VerifyingKey) -> bool {
        self.revoked_keys.contains(&key.fingerprint())
    }

    /// The key alone, for a verifier that treats revoked keys in a way of its own.
    #[must_use]
    pub fn without_revocations(&self) -> Self {
        Self { revocations: Arc::default(), revoked_keys: Arc::default(), ..self.clone() }
    }

    /// The root without the revocation of the certificate with these claims.
    pub(super) fn sparing(self, claims: &KeyClaims) -> Self {
        let others = self.revocations.iter().filter(|it| !it.unverified_claims().covers(claims));
        Self { revocations: others.cloned().collect(), ..self }
    }

    /// The key's section of its file.
    pub fn to_pem(&self) -> String {
        pem::encode(PUBLIC_LABEL, &self.bytes)
    }

    /// The root's signature algorithm.
    pub fn algorithm(&self) -> RootAlgorithm {
        self.algorithm
    }

    /// The SHA-256 of its bytes.
    pub fn fingerprint(&self) -> [u8; 32] {
        sha256(&[&self.bytes])
    }

    pub(crate) fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        let [id, key @ ..] = &self.bytes;
        let framed = framed(*id, CONTEXT, message);
        match self.algorithm {
            RootAlgorithm::Ed25519 => {
                UnparsedPublicKey::new(&ED25519, key).verify(&framed, signature).is_ok()
            }
            RootAlgorithm::SlhDsaSha2_128s => SlhDsaKey::verify(key, &framed, signature),
        }
    }
}
