//! The flags that encrypt and decrypt backups, and the readers and writers that they select.

use std::{
    fs::File,
    io::{self, BufReader, BufWriter, Read, Seek, Write},
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow, ensure};
use clap::Args;
use quorate_age::{
    AgeFile, AgeWriter, BackupIdentities, BackupRecipients, DecryptingVfs, ReadBackKey,
};
use quorate_cli_common::progress::{
    ProgressReporter, ProgressUnit,
    files::{self, Metered},
};
use quorate_text::FileKind;
use quorate_vfs::{RealVfs, Vfs};
use sha2::{Digest, Sha256};

use crate::backup_file::{refuse_directory, refuse_foreign};

const HASH_BYTES: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct EncryptionArgs {
    /// Encrypt the backup to the public keys in this file (see `quorate backup keygen`)
    #[arg(long, value_name = "FILE")]
    encrypt_to: Vec<PathBuf>,
}

impl EncryptionArgs {
    pub(crate) fn recipients(&self) -> anyhow::Result<Option<BackupRecipients>> {
        anyhow::ensure!(
            self.encrypt_to.len() <= 1,
            "--encrypt-to is given more than once: put all public keys into one file"
        );
        Ok(self.encrypt_to.first().map(|path| BackupRecipients::read(path)).transpose()?)
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct DecryptionArgs {
    /// Decrypt the backup with the private key in this file
    #[arg(long, value_name = "FILE")]
    decrypt_with: Option<PathBuf>,
}

impl DecryptionArgs {
    pub(crate) fn is_given(&self) -> bool {
        self.decrypt_with.is_some()
    }

    pub(crate) fn identities(&self) -> anyhow::Result<Option<BackupIdentities>> {
        Ok(self.decrypt_with.as_deref().map(BackupIdentities::read).transpose()?)
    }

    /// Authenticates all of an encrypted file and returns its plaintext; `None` for an unencrypted
    /// file. A file of a known kind other than `wanted` is rejected with an error that names it.
    pub(crate) fn open(&self, path: &Path, wanted: FileKind) -> anyhow::Result<Option<AgeFile>> {
        let refuse_other = |kind: Option<FileKind>| match kind.filter(|kind| *kind != wanted) {
            Some(kind) => Err(anyhow!("{} is {kind}", path.display())),
            None => Ok(()),
        };
        refuse_other(kind_of(path).filter(|kind| !is_age(*kind)))?;
        let Some(mut file) = self.decrypt(path)? else { return Ok(None) };
        refuse_other(kind_at_start(&mut file)).context("after decryption")?;
        file.rewind()?;
        Ok(Some(file))
    }

    /// The kind of an encrypted file's plaintext.
    pub(crate) fn kind_inside(&self, path: &Path) -> anyhow::Result<Option<FileKind>> {
        Ok(self.decrypt(path)?.and_then(|mut file| kind_at_start(&mut file)))
    }

    /// These flags if `is_needed`, and none otherwise.
    pub(crate) fn only_if(&self, is_needed: bool) -> Self {
        Self { decrypt_with: self.decrypt_with.clone().filter(|_| is_needed) }
    }

    fn decrypt(&self, path: &Path) -> anyhow::Result<Option<AgeFile>> {
        let (shown, kind) = (path.display(), kind_of(path));
        let Some(key_file) = &self.decrypt_with else {
            ensure!(
                !kind.is_some_and(is_age),
                "{shown} is encrypted: give its private key with --decrypt-with FILE"
            );
            return Ok(None);
        };
        let identities = BackupIdentities::read(key_file)?;
        let mut file = File::open(path).with_context(|| format!("read {shown}"))?;
        if kind == Some(FileKind::ArmoredAge) {
            // Decryption needs random access. The temporary copy is still encrypted.
            let binary = tempfile::tempfile().context("make a temporary file")?;
            quorate_age::dearmor(&mut BufReader::new(file), &mut BufWriter::new(&binary))
                .with_context(|| format!("read {shown}"))?;
            file = binary;
        }
        let progress =
            ProgressReporter::begin("authenticate", ProgressUnit::Bytes, files::size_bytes(path));
        let opened = AgeFile::open(Box::new(file), &identities, &|bytes| progress.add(bytes));
        Ok(Some(progress.end(opened).with_context(|| format!("decrypt {shown}"))?))
    }

    /// A metered disk on which `path`, a backup of etcd's keys, reads as its plaintext.
    pub(crate) fn disk_of_keys(&self, path: &Path) -> anyhow::Result<Box<dyn Vfs>> {
        refuse_directory(path)?;
        let disk: Box<dyn Vfs> = match self.open(path, FileKind::KeysBackup)? {
            Some(file) => Box::new(Metered(DecryptingVfs::new(path, file))),
            None => Box::new(Metered(RealVfs)),
        };
        refuse_foreign(&*disk, path)?;
        Ok(disk)
    }
}

fn is_age(kind: FileKind) -> bool {
    matches!(kind, FileKind::Age | FileKind::ArmoredAge)
}

/// Detects a file's kind. Read errors are left for the file's reader to report. A pipe is not
/// inspected, since reading would consume it.
pub(crate) fn kind_of(path: &Path) -> Option<FileKind> {
    kind_at_start(&mut path.is_file().then(|| File::open(path))?.ok()?)
}

fn kind_at_start(file: &mut dyn Read) -> Option<FileKind> {
    let mut start = Vec::new();
    file.take(FileKind::START_BYTES as u64).read_to_end(&mut start).ok()?;
    FileKind::of(&start)
}

/// A writer for a backup file, encrypted or not.
pub(crate) enum BackupSink<'f> {
    Plain(BufWriter<&'f File>),
    Encrypted(Box<AgeWriter<&'f File>>),
}

impl<'f> BackupSink<'f> {
    pub(crate) fn begin(
        file: &'f File,
        recipients: Option<&BackupRecipients>,
    ) -> anyhow::Result<Self> {
        Ok(match recipients {
            Some(recipients) => Self::Encrypted(AgeWriter::begin(file, recipients)?.into()),
            None => Self::Plain(BufWriter::new(file)),
        })
    }

    /// Finishes the file. For an encrypted one, returns the key that reads it back.
    pub(crate) fn finish(self) -> anyhow::Result<Option<ReadBackKey>> {
        match self {
            Self::Plain(mut out) => Ok(out.flush().map(|()| None)?),
            Self::Encrypted(out) => Ok(Some(out.finish()?)),
        }
    }

    fn out(&mut self) -> &mut dyn Write {
        match self {
            Self::Plain(out) => out,
            Self::Encrypted(out) => out,
        }
    }
}

impl Write for BackupSink<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out().flush()
    }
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
