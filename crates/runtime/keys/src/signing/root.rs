//! The root of trust: a key pair that signs only [`RootStatement`]s.

use std::fmt;

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use zeroize::Zeroizing;

use crate::signing::{
    CaEndorsement, EndorsedCa, KeyCertificate, KeyClaims, KeyRevocation, RevokedKey, RootAlgorithm,
    RootSigned, Seed, SigningError, derive, framed, pem, random_seed, sha256, slh_dsa::SlhDsaKey,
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

/// The root's public key: all that an auditor has to trust.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RootPublicKey {
    algorithm: RootAlgorithm,
    /// The algorithm's id, then the key, which has 32 bytes in both algorithms.
    bytes: [u8; 33],
}

impl RootPublicKey {
    /// Parses the output of [`Self::as_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, SigningError> {
        let algorithm = bytes.first().and_then(|id| RootAlgorithm::from_id(*id));
        let parts = algorithm.zip(bytes.try_into().ok());
        let (algorithm, bytes) = parts.ok_or(SigningError::Malformed("root public key"))?;
        Ok(Self { algorithm, bytes })
    }

    /// The algorithm's id and the key.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Parses the output of [`Self::to_pem`].
    pub fn from_pem(text: &str) -> Result<Self, SigningError> {
        Self::from_bytes(&pem::decode(PUBLIC_LABEL, text)?)
    }

    /// The content of its file.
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
