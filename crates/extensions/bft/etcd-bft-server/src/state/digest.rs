//! A hash of a set of pairs that is updated pair by pair.
//!
//! Each pair is expanded to 1,024 lanes of 16 bits, and the set's value is their sum. This is
//! `LtHash16` of Lewi, Kim, Maykov and Weis, "Securing Update Propagation with Homomorphic Hashing"
//! (2019), with AES-256 in counter mode under the pair's SHA-256 as the expansion. It resists
//! collisions between sets only: a caller must never add one pair twice.

use aws_lc_rs::cipher::{AES_256, EncryptingKey, EncryptionContext, UnboundCipherKey};
use quorate_bft as bft;
use quorate_engine::{Error, Table};
use quorate_keys::signing::sha256;

const LANES: usize = 1024;

/// The sum over all pairs of a state, and their size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StateDigest {
    lanes: Box<[u16; LANES]>,
    bytes: u64,
}

impl Default for StateDigest {
    fn default() -> Self {
        Self { lanes: Box::new([0; LANES]), bytes: 0 }
    }
}

impl StateDigest {
    pub(crate) fn add(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.bytes += (key.len() + value.len()) as u64;
        self.mix(&expand(table, key, value)?, u16::wrapping_add);
        Ok(())
    }

    pub(crate) fn remove(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.bytes = self.bytes.saturating_sub((key.len() + value.len()) as u64);
        self.mix(&expand(table, key, value)?, u16::wrapping_sub);
        Ok(())
    }

    /// Bytes of all keys and values.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The hash and size that members sign.
    pub(crate) fn state(&self) -> bft::State {
        bft::State { hash: sha256(&[&self.encode()]), bytes: self.bytes }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let lanes = self.lanes.iter().flat_map(|lane| lane.to_le_bytes());
        self.bytes.to_be_bytes().into_iter().chain(lanes).collect()
    }

    pub(crate) fn decode(encoded: &[u8]) -> Option<Self> {
        let (bytes, lanes) = encoded.split_first_chunk()?;
        let mut digest = Self { bytes: u64::from_be_bytes(*bytes), ..Self::default() };
        digest.mix(lanes.try_into().ok()?, u16::wrapping_add);
        Some(digest)
    }

    fn mix(&mut self, expanded: &[u8; 2 * LANES], combine: impl Fn(u16, u16) -> u16) {
        for (lane, other) in self.lanes.iter_mut().zip(expanded.as_chunks().0) {
            *lane = combine(*lane, u16::from_le_bytes(*other));
        }
    }
}

fn expand(table: Table, key: &[u8], value: &[u8]) -> Result<[u8; 2 * LANES], Error> {
    let key_len = (key.len() as u64).to_be_bytes();
    let seed = sha256(&[table.0.as_bytes(), &[0], &key_len, key, value]);
    let mut expanded = [0; 2 * LANES];
    let counter = EncryptionContext::Iv128([0; 16].into());
    UnboundCipherKey::new(&AES_256, &seed)
        .and_then(EncryptingKey::ctr)
        .and_then(|cipher| cipher.less_safe_encrypt(&mut expanded, counter))
        .map_err(|_| Error::Backend { location: "digest".into(), what: "AES failed".into() })?;
    Ok(expanded)
}
