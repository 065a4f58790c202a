//! Random keys, and keys that follow from others by HKDF-SHA-256.

use aws_lc_rs::{
    aead::{CHACHA20_POLY1305, LessSafeKey, UnboundKey},
    hkdf,
};
use zeroize::Zeroizing;

use crate::error::Result;

/// The secret of one file, which each stanza wraps.
pub(crate) type FileKey = Zeroizing<[u8; 16]>;
pub(crate) type Secret = Zeroizing<[u8; 32]>;

struct Length(usize);

impl hkdf::KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

pub(crate) fn random<const N: usize>() -> Result<Zeroizing<[u8; N]>> {
    let mut bytes = Zeroizing::new([0; N]);
    quorate_keys::entropy::fill(&mut *bytes)?;
    Ok(bytes)
}

pub(crate) fn derive<const N: usize>(
    salt: &[u8],
    secret: &[u8],
    info: &[&[u8]],
) -> Result<Zeroizing<[u8; N]>> {
    let mut derived = Zeroizing::new([0; N]);
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(secret);
    extracted.expand(info, Length(N))?.fill(&mut *derived)?;
    Ok(derived)
}

pub(crate) fn aead_key(key: &Secret) -> Result<LessSafeKey> {
    Ok(LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &**key)?))
}
