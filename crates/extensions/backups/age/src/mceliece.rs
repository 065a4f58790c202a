//! The KEM Classic `McEliece`, with the parameters `mceliece460896f`.

use std::{io, thread};

use classic_mceliece_rust::{self as kem, CRYPTO_CIPHERTEXTBYTES};
pub(crate) use classic_mceliece_rust::{
    CRYPTO_PUBLICKEYBYTES as PUBLIC_BYTES, CRYPTO_SECRETKEYBYTES as PRIVATE_BYTES,
};
use zeroize::Zeroizing;

use crate::{
    coins::Coins,
    error::{Error, Result},
    kdf::Secret,
};

/// Key generation keeps a matrix on the stack.
const KEYGEN_STACK_BYTES: usize = 16 << 20;

/// The public key and the private key.
pub(crate) fn generate() -> Result<(Vec<u8>, Zeroizing<Vec<u8>>)> {
    let mut coins = Coins::draw()?;
    let generator = thread::Builder::new().stack_size(KEYGEN_STACK_BYTES).spawn(move || {
        let (public, private) = kem::keypair_boxed(&mut coins);
        (public.as_array().to_vec(), private.as_array().to_vec().into())
    })?;
    Ok(generator.join().map_err(|_| io::Error::other("generating a McEliece key failed"))?)
}

/// A ciphertext for `public`, and the secret in it.
pub(crate) fn encapsulate(public: &[u8]) -> Result<(Vec<u8>, Secret)> {
    let public = kem::PublicKey::from(boxed::<PUBLIC_BYTES>(public)?);
    let (ciphertext, shared) = kem::encapsulate_boxed(&public, &mut Coins::draw()?);
    Ok((ciphertext.as_array().to_vec(), Zeroizing::new(*shared.as_array())))
}

pub(crate) fn decapsulate(private: &[u8], ciphertext: &[u8]) -> Result<Secret> {
    let ciphertext = <[u8; CRYPTO_CIPHERTEXTBYTES]>::try_from(ciphertext);
    let ciphertext = ciphertext.map_err(|_| Error::Header("a ciphertext has a wrong length"))?;
    let private = kem::SecretKey::from(boxed::<PRIVATE_BYTES>(private)?);
    Ok(Zeroizing::new(*kem::decapsulate_boxed(&ciphertext.into(), &private).as_array()))
}

fn boxed<const N: usize>(key: &[u8]) -> Result<Box<[u8; N]>> {
    Box::<[u8]>::from(key).try_into().map_err(|_| Error::Cryptography)
}
