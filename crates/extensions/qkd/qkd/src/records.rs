//! A link's chain of secrets, and the records that are encrypted under it.

use std::io;

use aws_lc_rs::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey},
    error::Unspecified,
    hkdf, hmac,
};
use zeroize::Zeroizing;

use crate::client::QuantumKey;

/// The body of one record.
pub(crate) const QKD_RECORD_BYTES_MAX: usize = 16 << 10;
/// The kind, and the tag.
const OVERHEAD_BYTES: usize = 1 + 16;

/// Depends on the exporter of TLS and on every quantum key so far.
pub(crate) struct ChainSecret(Zeroizing<[u8; 32]>);

impl ChainSecret {
    pub(crate) fn first(exporter: &[u8; 32]) -> Self {
        Self(Zeroizing::new(*exporter))
    }

    pub(crate) fn with(&self, key: &QuantumKey) -> io::Result<Self> {
        self.derive(&key.bytes, &[b"chain", key.id.as_bytes()]).map(Self)
    }

    /// Shows that both sides have the same secret, before either relies on it.
    pub(crate) fn confirmation(&self) -> io::Result<[u8; 32]> {
        self.derive(&[], &[b"confirm"]).map(|tag| *tag)
    }

    /// The key for one direction: from the dialling side, or to it.
    pub(crate) fn direction(&self, from_dialler: bool) -> io::Result<Direction> {
        let label: &[u8] = if from_dialler { b"dialler" } else { b"listener" };
        let key = UnboundKey::new(&CHACHA20_POLY1305, &*self.derive(&[], &[label])?);
        Ok(Direction { key: LessSafeKey::new(key.map_err(failed)?), records: 0 })
    }

    fn derive(&self, input: &[u8], info: &[&[u8]]) -> io::Result<Zeroizing<[u8; 32]>> {
        let mut derived = Zeroizing::new([0; 32]);
        let key = hkdf::Salt::new(hkdf::HKDF_SHA256, &*self.0).extract(input);
        key.expand(info, hmac::HMAC_SHA256)
            .and_then(|it| it.fill(&mut *derived))
            .map_err(failed)?;
        Ok(derived)
    }
}

/// One direction under one key. A record's nonce is its number.
pub(crate) struct Direction {
    key: LessSafeKey,
    records: u64,
}

impl Direction {
    pub(crate) fn seal(&mut self, kind: u8, body: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        let length = u16::try_from(body.len() + OVERHEAD_BYTES).map_err(io::Error::other)?;
        out.reserve(2 + usize::from(length));
        out.extend(length.to_be_bytes());
        let start = out.len();
        let nonce = self.next_nonce();
        out.push(kind);
        out.extend_from_slice(body);
        let plain = out.get_mut(start..).unwrap_or_default();
        let tag =
            self.key.seal_in_place_separate_tag(nonce, Aad::empty(), plain).map_err(failed)?;
        out.extend_from_slice(tag.as_ref());
        Ok(())
    }

    /// Opens the first record of `received` in place. Its size there, its kind and its body; `None`
    /// if it is not whole yet.
    pub(crate) fn open<'r>(
        &mut self,
        received: &'r mut [u8],
    ) -> io::Result<Option<(usize, u8, &'r [u8])>> {
        let Some((length, rest)) = received.split_first_chunk_mut() else { return Ok(None) };
        let length = usize::from(u16::from_be_bytes(*length));
        if length > QKD_RECORD_BYTES_MAX + OVERHEAD_BYTES {
            return Err(io::Error::other("a record of the QKD layer is too long"));
        }
        let Some(sealed) = rest.get_mut(..length) else { return Ok(None) };
        let nonce = self.next_nonce();
        match self.key.open_in_place(nonce, Aad::empty(), sealed) {
            Ok([kind, body @ ..]) => Ok(Some((2 + length, *kind, body))),
            _ => Err(io::Error::other("a record of the QKD layer is not authentic")),
        }
    }

    fn next_nonce(&mut self) -> Nonce {
        let [_, _, _, _, nonce @ ..] = u128::from(self.records).to_be_bytes();
        self.records += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

fn failed(_: Unspecified) -> io::Error {
    io::Error::other("a cryptographic operation of the QKD layer failed")
}
