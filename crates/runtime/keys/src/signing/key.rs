//! A member's key pair.

use std::{fmt, sync::Arc};

use aws_lc_rs::signature::{
    ED25519, Ed25519KeyPair, KeyPair, ML_DSA_65, ML_DSA_65_SIGNING, ParsedPublicKey, PqdsaKeyPair,
};
use zeroize::Zeroizing;

use crate::signing::{
    Seed, SignatureSuite, SigningError,
    algorithm::{ED25519_KEY_BYTES, ED25519_SIGNATURE_BYTES, ML_DSA_65_KEY_BYTES},
    derive, framed, pem, random_seed, sha256,
};

const LABEL: &str = "QUORATE SIGNING PRIVATE KEY";

/// A member's private key.
pub struct SigningKey {
    seed: Seed,
    ed25519: Ed25519KeyPair,
    ml_dsa: Option<PqdsaKeyPair>,
    public: VerifyingKey,
}

impl SigningKey {
    /// A new key from the system's randomness.
    pub fn generate(suite: SignatureSuite) -> Result<Self, SigningError> {
        Self::from_seed(suite, &*random_seed()?)
    }

    /// Derives the key from `seed`. The seed is as secret as the key.
    pub fn from_seed(suite: SignatureSuite, seed: &[u8; 32]) -> Result<Self, SigningError> {
        let failed = |_| SigningError::Library("derive a key");
        let ed25519 = Ed25519KeyPair::from_seed_unchecked(&*derive(seed, suite.id(), "ed25519"))
            .map_err(failed)?;
        let ml_dsa =
            || PqdsaKeyPair::from_seed(&ML_DSA_65_SIGNING, &*derive(seed, suite.id(), "ml-dsa-65"));
        let ml_dsa = suite.is_post_quantum().then(ml_dsa).transpose().map_err(failed)?;
        let second: &[u8] = ml_dsa.as_ref().map_or(&[], |pair| pair.public_key().as_ref());
        let public = [&[suite.id()], ed25519.public_key().as_ref(), second].concat();
        let public = VerifyingKey::from_bytes(&public)?;
        Ok(Self { seed: Seed::new(*seed), ed25519, ml_dsa, public })
    }

    /// Parses the output of [`Self::to_pem`].
    pub fn from_pem(text: &str) -> Result<Self, SigningError> {
        let (id, seed) = pem::decode_seed(LABEL, text)?;
        let suite = SignatureSuite::from_id(id).ok_or(SigningError::Malformed("private key"))?;
        Self::from_seed(suite, &seed)
    }

    /// The content of its file, which is not encrypted.
    pub fn to_pem(&self) -> Zeroizing<String> {
        pem::encode_seed(LABEL, self.suite().id(), &self.seed)
    }

    /// The key's signature suite.
    pub fn suite(&self) -> SignatureSuite {
        self.public.suite()
    }

    /// The key that verifies its signatures.
    pub fn public_key(&self) -> &VerifyingKey {
        &self.public
    }

    /// Signs `message` under `context`, which names the kind of statement. ML-DSA is randomised,
    /// so two signatures of one message may differ.
    pub fn sign(&self, context: &str, message: &[u8]) -> Result<Vec<u8>, SigningError> {
        let failed = |_| SigningError::Library("sign");
        let framed = framed(self.suite().id(), context, message);
        let mut signature = vec![0; self.suite().signature_bytes()];
        let (first, second) = signature.split_at_mut(ED25519_SIGNATURE_BYTES);
        first.copy_from_slice(self.ed25519.try_sign(&framed).map_err(failed)?.as_ref());
        if let Some(ml_dsa) = &self.ml_dsa {
            ml_dsa.sign(&framed, second).map_err(failed)?;
        }
        Ok(signature)
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SigningKey").field("public", &self.public).finish_non_exhaustive()
    }
}

/// A member's public key. Clones share it.
#[derive(Clone)]
pub struct VerifyingKey(Arc<Parsed>);

struct Parsed {
    suite: SignatureSuite,
    bytes: Vec<u8>,
    ed25519: ParsedPublicKey,
    ml_dsa: Option<ParsedPublicKey>,
}

impl VerifyingKey {
    /// Parses the output of [`Self::as_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, SigningError> {
        let parse = || {
            let (id, keys) = bytes.split_first()?;
            let suite = SignatureSuite::from_id(*id)?;
            let (first, second) = keys.split_at_checked(ED25519_KEY_BYTES)?;
            let ml_dsa = match (suite, second.len()) {
                (SignatureSuite::Ed25519, 0) => None,
                (SignatureSuite::Ed25519MlDsa65, ML_DSA_65_KEY_BYTES) => {
                    Some(ParsedPublicKey::new(&ML_DSA_65, second).ok()?)
                }
                _ => return None,
            };
            let ed25519 = ParsedPublicKey::new(&ED25519, first).ok()?;
            Some(Self(Arc::new(Parsed { suite, bytes: bytes.to_vec(), ed25519, ml_dsa })))
        };
        parse().ok_or(SigningError::Malformed("public key"))
    }

    /// The suite's id and the component keys.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0.bytes
    }

    /// The signature suite of the key's owner.
    pub fn suite(&self) -> SignatureSuite {
        self.0.suite
    }

    /// The SHA-256 of its bytes.
    pub fn fingerprint(&self) -> [u8; 32] {
        sha256(&[self.as_bytes()])
    }

    /// Checks every part of a signature.
    ///
    /// # Errors
    /// [`SigningError::BadSignature`].
    pub fn verify(
        &self,
        context: &str,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), SigningError> {
        let Parsed { suite, ed25519, ml_dsa, .. } = &*self.0;
        if signature.len() != suite.signature_bytes() {
            return Err(SigningError::BadSignature);
        }
        let framed = framed(suite.id(), context, message);
        let (first, second) = signature.split_at(ED25519_SIGNATURE_BYTES);
        ed25519
            .verify_sig(&framed, first)
            .and_then(|()| ml_dsa.as_ref().map_or(Ok(()), |key| key.verify_sig(&framed, second)))
            .map_err(|_| SigningError::BadSignature)
    }
}

impl PartialEq for VerifyingKey {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for VerifyingKey {}

impl fmt::Debug for VerifyingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", self.suite())?;
        self.fingerprint().iter().take(4).try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}
