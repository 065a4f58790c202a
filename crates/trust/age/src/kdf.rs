//! Keys that follow from others: HKDF-SHA-256, and the key schedule of HPKE.

use aws_lc_rs::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey},
    hkdf, hmac,
};
use zeroize::Zeroizing;

use crate::error::{Error, Result};

/// The KEM MLKEM768-X25519, the KDF HKDF-SHA256 and the AEAD `ChaCha20Poly1305`.
const HPKE_SUITE: &[u8] = b"HPKE\x64\x7a\x00\x01\x00\x03";
const HPKE_VERSION: &[u8] = b"HPKE-v1";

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

/// An HPKE context for one message.
pub(crate) struct Hpke {
    key: LessSafeKey,
    nonce: [u8; 12],
}

impl Hpke {
    /// RFC 9180 5.1: `mode_psk` with a secret and its id, and `mode_base` without.
    pub(crate) fn new(shared: &Secret, info: &str, psk: Option<(&[u8], &[u8])>) -> Result<Self> {
        let labelled = |label: &[u8], it: &[u8]| [HPKE_VERSION, HPKE_SUITE, label, it].concat();
        // HKDF-Extract is HMAC, and an empty salt is one of zeros.
        let unsalted = hmac::Key::new(hmac::HMAC_SHA256, &[0; 32]);
        let hash = |label: &[u8], it: &[u8]| hmac::sign(&unsalted, &labelled(label, it));
        let (mode, (psk, psk_id)) = ([u8::from(psk.is_some())], psk.unwrap_or_default());
        let (psk_id, info) = (hash(b"psk_id_hash", psk_id), hash(b"info_hash", info.as_bytes()));
        let context = [&mode, psk_id.as_ref(), info.as_ref()].concat();
        let secret = Zeroizing::new(labelled(b"secret", psk));
        let key = derive(&**shared, &secret, &[&[0, 32], &labelled(b"key", &context)])?;
        let nonce = derive(&**shared, &secret, &[&[0, 12], &labelled(b"base_nonce", &context)])?;
        Ok(Self { key: aead_key(&key)?, nonce: *nonce })
    }

    pub(crate) fn wrap(self, file_key: &FileKey) -> Result<Vec<u8>> {
        let (nonce, mut body) = (Nonce::assume_unique_for_key(self.nonce), Vec::with_capacity(32));
        body.extend_from_slice(&**file_key);
        self.key.seal_in_place_append_tag(nonce, Aad::empty(), &mut body)?;
        Ok(body)
    }

    /// `None`: it was wrapped for another key.
    pub(crate) fn open(self, body: &[u8]) -> Result<Option<FileKey>> {
        let body = <[u8; 32]>::try_from(body).map(Zeroizing::new);
        let mut body = body.map_err(|_| Error::Header("a wrapped key has a wrong length"))?;
        let nonce = Nonce::assume_unique_for_key(self.nonce);
        let opened = self.key.open_in_place(nonce, Aad::empty(), &mut *body);
        Ok(opened.ok().and_then(|key| key.first_chunk().copied()).map(Zeroizing::new))
    }
}
