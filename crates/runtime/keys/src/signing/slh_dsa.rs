//! SLH-DSA-SHA2-128s (FIPS 205): the pure, hedged variant with an empty context string.

use fips205::{
    slh_dsa_sha2_128s::{KG, N, PrivateKey, PublicKey},
    traits::{KeyGen, SerDes, Signer, Verifier},
};

use crate::signing::{Seed, SigningError};

pub(crate) struct SlhDsaKey(PrivateKey);

impl SlhDsaKey {
    /// The key whose `SK.seed`, `SK.prf` and `PK.seed` are the first halves of `seeds`.
    pub(crate) fn derive(seeds: &[Seed; 3]) -> Result<Self, SigningError> {
        let [Some(secret), Some(prf), Some(public)] =
            seeds.each_ref().map(|it| it.first_chunk::<N>())
        else {
            return Err(SigningError::Library("derive a key"));
        };
        Ok(Self(KG::keygen_from_seed(secret, prf, public).1))
    }

    pub(crate) fn public_key(&self) -> [u8; 32] {
        self.0.get_public_key().into_bytes()
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        self.0.try_sign(message, &[], true).ok().map(Vec::from)
    }

    pub(crate) fn verify(key: &[u8; 32], message: &[u8], signature: &[u8]) -> bool {
        let parsed = PublicKey::try_from_bytes(*key).ok().zip(signature.try_into().ok());
        parsed.is_some_and(|(key, signature)| key.verify(message, signature, &[]))
    }
}
