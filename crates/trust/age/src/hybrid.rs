//! The KEM MLKEM768-X25519, also called X-Wing: secure while either of its parts is.
//!
//! Source: draft-connolly-cfrg-xwing-kem, section 5.

use aws_lc_rs::{
    agreement::{self, PrivateKey, UnparsedPublicKey, X25519},
    kem::{DecapsulationKey, EncapsulationKey, ML_KEM_768},
};
use ml_kem::{EncodedSizeUser, KemCore, MlKem768};
use sha3::{
    Digest, Sha3_256, Shake256,
    digest::{ExtendableOutput, XofReader},
};
use zeroize::{Zeroize, Zeroizing};

use crate::{
    error::{Error, Result},
    kdf::{Secret, random},
};

pub(crate) const PUBLIC_BYTES: usize = 1184 + 32;
const CIPHERTEXT_BYTES: usize = 1088 + 32;
const LABEL: &[u8] = br"\.//^\";

/// A ciphertext for `public`, and the secret in it.
pub(crate) fn encapsulate(public: &[u8]) -> Result<(Vec<u8>, Secret)> {
    let (lattice, curve) = public.split_last_chunk::<32>().ok_or(Error::Cryptography)?;
    let (ciphertext, shared) = EncapsulationKey::new(&ML_KEM_768, lattice)?.encapsulate()?;
    let ephemeral = PrivateKey::from_private_key(&X25519, &*random::<32>()?)?;
    let share = ephemeral.compute_public_key()?;
    let agreed = agree(&ephemeral, curve, Error::Cryptography)?;
    let secret = combine([shared.as_ref(), &agreed, share.as_ref(), curve]);
    Ok(([ciphertext.as_ref(), share.as_ref()].concat(), secret))
}

pub(crate) struct HybridPrivateKey {
    lattice: DecapsulationKey,
    curve: PrivateKey,
    pub(crate) public: Vec<u8>,
}

impl HybridPrivateKey {
    pub(crate) fn from_seed(seed: &[u8; 32]) -> Result<Self> {
        let mut shake = Shake256::default();
        sha3::digest::Update::update(&mut shake, seed);
        let mut stream = shake.finalize_xof();
        let [d, z, scalar] = [(); 3].map(|()| {
            let mut part = Zeroizing::new([0; 32]);
            stream.read(&mut *part);
            part
        });
        // AWS-LC takes only the expanded form of a key.
        let (private, public) = MlKem768::generate_deterministic(&(*d).into(), &(*z).into());
        let mut expanded = private.as_bytes();
        let lattice = DecapsulationKey::new(&ML_KEM_768, &expanded);
        expanded.as_mut_slice().zeroize();
        let curve = PrivateKey::from_private_key(&X25519, &*scalar)?;
        let public = [public.as_bytes().as_slice(), curve.compute_public_key()?.as_ref()].concat();
        Ok(Self { lattice: lattice?, curve, public })
    }

    pub(crate) fn decapsulate(&self, ciphertext: &[u8]) -> Result<Secret> {
        let parts = ciphertext.split_last_chunk().filter(|_| ciphertext.len() == CIPHERTEXT_BYTES);
        let (lattice, share) = parts.ok_or(Error::Header("a ciphertext has a wrong length"))?;
        let shared = self.lattice.decapsulate(lattice.into())?;
        let agreed = agree(&self.curve, share, Error::Header("an X25519 share is of low order"))?;
        let own = self.curve.compute_public_key()?;
        Ok(combine([shared.as_ref(), &agreed, share, own.as_ref()]))
    }
}

fn agree(own: &PrivateKey, other: &[u8; 32], error: Error) -> Result<Zeroizing<Vec<u8>>> {
    let other = UnparsedPublicKey::new(&X25519, other);
    agreement::agree(own, other, error, |secret| Ok(secret.to_vec().into()))
}

fn combine(parts: [&[u8]; 4]) -> Secret {
    let hash = parts.into_iter().fold(Sha3_256::new(), Digest::chain_update);
    Zeroizing::new(hash.chain_update(LABEL).finalize().into())
}
