//! The flags that encrypt and decrypt backups, and the hook that implements them.

use std::{
    any::Any,
    fs::File,
    io::{Read, Write},
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use quorate_cli_common::progress::files::Metered;
use quorate_text::FileKind;
use quorate_vfs::{RealVfs, Vfs};
use sha2::{Digest, Sha256};

use crate::{
    backup_file::{refuse_directory, refuse_foreign},
    slot::Slot,
};

const HASH_BYTES: usize = 32;

pub(crate) static ENCRYPTION: Slot<Encryption> = Slot::new();

/// An implementation of encrypted backups.
#[derive(Clone, Copy, Debug)]
pub struct Encryption {
    /// Reads a file of public keys.
    pub encryptor: fn(&Path) -> anyhow::Result<Box<dyn Encryptor>>,
    /// Opens an encrypted backup of etcd's keys.
    pub disk: OpenEncrypted,
}

/// Authenticates all of the backup at the first path with the private key at the second. Returns a
/// metered disk on which the backup reads as its plaintext.
pub type OpenEncrypted = fn(&Path, &Path) -> anyhow::Result<Box<dyn Vfs>>;

/// The public keys to which backups are encrypted.
pub trait Encryptor {
    /// Begins an encrypted backup in `file`.
    fn begin<'f>(&self, file: &'f File) -> anyhow::Result<Box<dyn EncryptedWriter + 'f>>;
}

/// The writer of one encrypted backup.
pub trait EncryptedWriter: Write {
    /// Finishes the file. Returns the key that reads it back, whose type only the extension knows.
    fn finish(self: Box<Self>) -> anyhow::Result<Box<dyn Any>>;
}

/// `--encrypt-to`
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub struct EncryptionArgs {
    /// Encrypt the backup to the public keys in this file (see `quorate backup keygen`)
    #[arg(long, value_name = "FILE")]
    encrypt_to: Vec<PathBuf>,
}

impl EncryptionArgs {
    /// The file of public keys, if one is given.
    pub fn key_file(&self) -> anyhow::Result<Option<&Path>> {
        ensure!(
            self.encrypt_to.len() <= 1,
            "--encrypt-to is given more than once: put all public keys into one file"
        );
        Ok(self.encrypt_to.first().map(PathBuf::as_path))
    }

    pub(crate) fn encryptor(&self) -> anyhow::Result<Option<Box<dyn Encryptor>>> {
        self.key_file()?
            .map(|file| (ENCRYPTION.require("--encrypt-to")?.encryptor)(file))
            .transpose()
    }
}

/// `--decrypt-with`
#[derive(Clone, Debug, Args)]
pub struct DecryptionArgs {
    /// Decrypt the backup with the private key in this file
    #[arg(long, value_name = "FILE")]
    pub decrypt_with: Option<PathBuf>,
}

impl DecryptionArgs {
    /// Whether a private key is given.
    pub fn is_given(&self) -> bool {
        self.decrypt_with.is_some()
    }

    /// These flags if `is_needed`, and none otherwise.
    #[must_use]
    pub fn only_if(&self, is_needed: bool) -> Self {
        Self { decrypt_with: self.decrypt_with.clone().filter(|_| is_needed) }
    }

    /// The file of the private key that is to open `path`.
    ///
    /// # Errors
    /// `path` is encrypted, and no key is given.
    pub fn key_file(&self, path: &Path) -> anyhow::Result<Option<&Path>> {
        if !self.is_given() && kind_of(path).is_some_and(is_age) {
            let encrypted = format!("{} is encrypted", path.display());
            crate::slot::refuse_absent("--decrypt-with").context(encrypted.clone())?;
            bail!("{encrypted}: give its private key with --decrypt-with FILE");
        }
        Ok(self.decrypt_with.as_deref())
    }

    /// A metered disk on which `path`, a backup of etcd's keys, reads as its plaintext.
    pub(crate) fn disk_of_keys(&self, path: &Path) -> anyhow::Result<Box<dyn Vfs>> {
        refuse_directory(path)?;
        refuse_other_plain(path, FileKind::KeysBackup)?;
        let disk: Box<dyn Vfs> = match self.key_file(path)? {
            Some(key_file) => (ENCRYPTION.require("--decrypt-with")?.disk)(path, key_file)?,
            None => Box::new(Metered(RealVfs)),
        };
        refuse_foreign(&*disk, path)?;
        Ok(disk)
    }
}

/// Rejects a file of a known kind other than `wanted`, with an error that names it.
pub fn refuse_other(path: &Path, kind: Option<FileKind>, wanted: FileKind) -> anyhow::Result<()> {
    match kind.filter(|kind| *kind != wanted) {
        Some(kind) => Err(anyhow!("{} is {kind}", path.display())),
        None => Ok(()),
    }
}

/// [`refuse_other`] before decryption, which lets an encrypted file pass.
pub fn refuse_other_plain(path: &Path, wanted: FileKind) -> anyhow::Result<()> {
    refuse_other(path, kind_of(path).filter(|kind| !is_age(*kind)), wanted)
}

fn is_age(kind: FileKind) -> bool {
    matches!(kind, FileKind::Age | FileKind::ArmoredAge)
}

/// Detects a file's kind. Read errors are left for the file's reader to report. A pipe is not
/// inspected, since reading would consume it.
pub fn kind_of(path: &Path) -> Option<FileKind> {
    kind_at_start(&mut path.is_file().then(|| File::open(path))?.ok()?)
}

/// Detects the kind of a stream by its first bytes, which it consumes.
pub fn kind_at_start(file: &mut dyn Read) -> Option<FileKind> {
    let mut start = Vec::new();
    file.take(FileKind::START_BYTES as u64).read_to_end(&mut start).ok()?;
    FileKind::of(&start)
}

/// Verifies the SHA-256 at the end of a streamed backup.
#[derive(Default)]
pub(crate) struct TrailingHash {
    hash: Sha256,
    /// The last bytes, which are not hashed yet.
    tail: Vec<u8>,
}

impl TrailingHash {
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.tail.extend_from_slice(bytes);
        self.hash.update(self.tail.drain(..self.tail.len().saturating_sub(HASH_BYTES)));
    }

    pub(crate) fn check(self) -> anyhow::Result<()> {
        ensure!(*self.hash.finalize() == *self.tail, "sha256 checksum not found, or wrong");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailing_hash_is_found_however_the_stream_is_cut() {
        let backup = [&[7; 512][..], &Sha256::digest([7; 512])].concat();
        for piece_bytes in [1, 31, 512, 530, 544] {
            let check = |backup: &[u8]| {
                let mut hash = TrailingHash::default();
                backup.chunks(piece_bytes).for_each(|piece| hash.update(piece));
                hash.check().is_ok()
            };
            assert!(check(&backup) && !check(&backup[..543]) && !check(&backup[1..]));
        }
    }
}
