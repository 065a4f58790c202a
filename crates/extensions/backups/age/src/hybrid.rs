//! Wraps a file key by HPKE, with the KEM MLKEM768-X25519, which is also called X-Wing.
//!
//! The constructions are those of the crates `hpke` and `x-wing`.

use aws_lc_rs::agreement::{self, UnparsedPublicKey, X25519};
use hpke::{
    Deserializable, HpkeError, Kem, OpModeR, OpModeS, PskBundle, Serializable,
    aead::ChaCha20Poly1305, kdf::HkdfSha256,
};
use zeroize::Zeroizing;

use crate::{
    coins::Coins,
    error::{Error, Result},
    kdf::FileKey,
    payload::TAG_BYTES,
};

pub(crate) const PUBLIC_BYTES: usize = 1184 + 32;

/// age refuses an X25519 share of low order, which plain X-Wing accepts.
type XWing = hpke::kem::XWingRejectNonContrib;

/// A pre-shared key and its id select HPKE's `mode_psk`, and `None` its `mode_base`.
type Psk<'a> = Option<(&'a [u8], &'a [u8])>;

pub(crate) struct HybridPublicKey(<XWing as Kem>::PublicKey);

impl HybridPublicKey {
    /// `None`: it is invalid, or its X25519 part is of low order, so that no file would open.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let curve = UnparsedPublicKey::new(&X25519, bytes.last_chunk::<32>()?);
        // Any scalar serves: each one maps a point of low order to zero, which is an error.
        let probe = agreement::PrivateKey::from_private_key(&X25519, &[1; 32]).ok()?;
        agreement::agree(&probe, curve, (), |_| Ok(())).ok()?;
        Deserializable::from_bytes(bytes).ok().map(Self)
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        Serializable::to_bytes(&self.0).to_vec()
    }

    /// The KEM's ciphertext, and the wrapped key.
    pub(crate) fn wrap(
        &self,
        file_key: &FileKey,
        info: &str,
        psk: Psk<'_>,
    ) -> Result<(Vec<u8>, Vec<u8>)> {
        let mode = bundle(psk)?.map_or(OpModeS::Base, OpModeS::Psk);
        let seal = hpke::single_shot_seal_with_rng::<ChaCha20Poly1305, HkdfSha256, XWing>;
        let sealed = seal(&mode, &self.0, info.as_bytes(), &**file_key, &[], &mut Coins::draw()?);
        let (ciphertext, body) = sealed.map_err(|_| Error::Cryptography)?;
        Ok((ciphertext.to_bytes().to_vec(), body))
    }
}

pub(crate) struct HybridPrivateKey(<XWing as Kem>::PrivateKey);

impl HybridPrivateKey {
    pub(crate) fn from_seed(seed: &[u8; 32]) -> Result<Self> {
        Deserializable::from_bytes(seed).map(Self).map_err(|_| Error::Cryptography)
    }

    pub(crate) fn public_bytes(&self) -> Vec<u8> {
        XWing::sk_to_pk(&self.0).to_bytes().to_vec()
    }

    /// `None`: it was wrapped for another key.
    pub(crate) fn open(
        &self,
        ciphertext: &[u8],
        body: &[u8],
        info: &str,
        psk: Psk<'_>,
    ) -> Result<Option<FileKey>> {
        let ciphertext = Deserializable::from_bytes(ciphertext)
            .map_err(|_| Error::Header("a ciphertext has a wrong length"))?;
        if body.len() != size_of::<FileKey>() + TAG_BYTES {
            return Err(Error::Header("a wrapped key has a wrong length"));
        }
        let mode = bundle(psk)?.map_or(OpModeR::Base, OpModeR::Psk);
        let open = hpke::single_shot_open::<ChaCha20Poly1305, HkdfSha256, XWing>;
        match open(&mode, &self.0, &ciphertext, info.as_bytes(), body, &[]).map(Zeroizing::new) {
            Ok(key) => Ok(key.first_chunk().copied().map(Zeroizing::new)),
            Err(HpkeError::OpenError) => Ok(None),
            Err(HpkeError::DecapError) => Err(Error::Header("an X25519 share is of low order")),
            Err(_) => Err(Error::Cryptography),
        }
    }
}

fn bundle(psk: Psk<'_>) -> Result<Option<PskBundle<'_>>> {
    psk.map(|(key, id)| PskBundle::new(key, id)).transpose().map_err(|_| Error::Cryptography)
}
