//! The payload's chunks. A chunk's nonce holds its number and whether it is the last.

use aws_lc_rs::aead::{Aad, LessSafeKey, Nonce};

use crate::{
    error::Result,
    kdf::{FileKey, aead_key, derive},
};

pub(crate) const CHUNK_BYTES: usize = 64 << 10;
pub(crate) const TAG_BYTES: usize = 16;
pub(crate) const SALT_BYTES: usize = 16;

#[derive(Debug)]
pub(crate) struct PayloadKey(LessSafeKey);

impl PayloadKey {
    pub(crate) fn new(file_key: &FileKey, salt: &[u8; SALT_BYTES]) -> Result<Self> {
        Ok(Self(aead_key(&derive(salt, &**file_key, &[b"payload"])?)?))
    }

    pub(crate) fn seal(&self, number: u64, is_last: bool, chunk: &mut Vec<u8>) -> Result<()> {
        Ok(self.0.seal_in_place_append_tag(nonce(number, is_last), Aad::empty(), chunk)?)
    }

    /// Whether it is authentic. If not, `chunk` holds garbage.
    pub(crate) fn open(&self, number: u64, is_last: bool, chunk: &mut Vec<u8>) -> bool {
        let opened = self.0.open_in_place(nonce(number, is_last), Aad::empty(), chunk);
        let length = opened.map(|plain| plain.len());
        length.map(|length| chunk.truncate(length)).is_ok()
    }
}

fn nonce(number: u64, is_last: bool) -> Nonce {
    let [_, _, _, _, nonce @ ..] = (u128::from(number) << 8 | u128::from(is_last)).to_be_bytes();
    Nonce::assume_unique_for_key(nonce)
}
