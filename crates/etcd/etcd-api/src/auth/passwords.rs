//! The cache of verified passwords, which skip bcrypt.

use std::sync::OnceLock;

use aws_lc_rs::hmac;
use bytes::Bytes;
use parking_lot::Mutex;

use super::{
    random,
    recent::{Digest, Recent},
};
use crate::backend::ServerError;

/// The maximum password length: bcrypt ignores the rest.
pub const PASSWORD_BYTES_MAX: usize = 72;

/// Hashes a new password as etcd does. It blocks for a time that doubles with each step of `cost`.
pub fn hash_password(password: &[u8], cost: u32) -> Result<Bytes, ServerError> {
    let parts = bcrypt::hash_with_salt(password, cost, random()?).map_err(internal)?;
    Ok(parts.format_for_version(bcrypt::Version::TwoA).into())
}

/// The pairs of hash and password that were verified, digested under a key that only this process
/// has.
#[derive(Debug, Default)]
pub(crate) struct Passwords {
    key: OnceLock<hmac::Key>,
    right: Mutex<Recent<()>>,
}

impl Passwords {
    pub(crate) fn verify(&self, digest: Digest, hash: &[u8], password: &[u8]) -> bool {
        let is_known = self.right.lock().get(&digest).is_some();
        let is_correct =
            is_known || bcrypt::verify(password, &String::from_utf8_lossy(hash)).unwrap_or(false);
        if is_correct {
            self.right.lock().insert(digest, ());
        }
        is_correct
    }

    pub(crate) fn digest(&self, hash: &[u8], password: &[u8]) -> Result<Digest, ServerError> {
        let drawn = random::<32>()?;
        let mut mac = hmac::Context::with_key(
            self.key.get_or_init(|| hmac::Key::new(hmac::HMAC_SHA256, &drawn)),
        );
        for part in [&hash.len().to_be_bytes(), hash, password] {
            mac.update(part);
        }
        Digest::try_from(mac.sign().as_ref()).map_err(internal)
    }
}

pub(crate) fn internal(error: impl std::fmt::Display) -> ServerError {
    ServerError::Internal(format!("hashing a password: {error}"))
}
