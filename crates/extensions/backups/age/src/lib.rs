//! Encrypted backups: the age v1 format with post-quantum recipients.
//!
//! [`AgeWriter`] encrypts a stream to [`BackupRecipients`]. [`AgeFile`] reads one at any offset
//! with [`BackupIdentities`], so that a restore needs no decrypted copy. Both hold a few chunks of
//! 64 KiB, whatever the file's size, and no byte is returned before its chunk is authenticated.
//!
//! The default recipient is age's `mlkem768x25519`, and `age` 1.3 reads such files. A second one,
//! of our own, needs a Classic `McEliece` key in addition. Classical recipients and passphrases are
//! left out, and armor is only read. A file is not signed: the public key is enough to make one.
//!
//! The crates `hpke` and `x-wing` wrap the file key, and AWS-LC encrypts the payload. The crate
//! does not interpret a backup's content.
//!
//! Sources: c2sp.org/age; RFC 9180; `docs/formats/encrypted-backup.md`.

mod armor;
mod coins;
mod disk;
mod error;
#[doc(hidden)]
pub mod fuzz;
mod header;
mod hybrid;
mod kdf;
mod keys;
mod mceliece;
mod payload;
mod reader;
#[cfg(test)]
mod tests;
mod writer;

pub use crate::{
    armor::dearmor,
    disk::DecryptingVfs,
    error::Error,
    keys::{BackupIdentities, BackupKeyPair, BackupKeySuite, BackupRecipients},
    reader::{AgeFile, AgeInput},
    writer::{AgeWriter, ReadBackKey},
};
