//! Encrypts and decrypts backups with age, as `--encrypt-to` and `--decrypt-with` ask.

use std::{
    any::Any,
    borrow::Borrow,
    fs::File,
    io::{self, BufReader, BufWriter, Seek, Write},
    path::Path,
};

use anyhow::{Context, Result};
use quorate_age::{
    AgeFile, AgeWriter, BackupIdentities, BackupRecipients, DecryptingVfs, ReadBackKey,
};
use quorate_cli_common::progress::{
    ProgressReporter, ProgressUnit,
    files::{self, Metered},
};
use quorate_ctl::{
    backup_keys::{
        DecryptionArgs, EncryptedWriter, Encryption, EncryptionArgs, Encryptor, kind_at_start,
        kind_of, refuse_other, refuse_other_plain,
    },
    client::session::Session,
    offline::import_export,
    verbs::maintenance::snapshot,
};
use quorate_etcd_disk::backup::Provenance;
use quorate_etcd_kv::Store;
use quorate_text::FileKind;

/// Encryption for the verbs of the core.
pub(crate) const HOOK: Encryption = Encryption {
    encryptor: |key_file| Ok(Box::new(Age(BackupRecipients::read(key_file)?))),
    disk: |path, key_file| {
        let file = of_kind(decrypt(path, key_file)?, path, FileKind::KeysBackup)?;
        Ok(Box::new(Metered(DecryptingVfs::new(path, file))))
    },
};

/// The keys that `--encrypt-to` names.
pub(crate) trait Encrypt {
    fn recipients(&self) -> Result<Option<BackupRecipients>>;
}

impl Encrypt for EncryptionArgs {
    fn recipients(&self) -> Result<Option<BackupRecipients>> {
        Ok(self.key_file()?.map(BackupRecipients::read).transpose()?)
    }
}

/// The keys that `--decrypt-with` names, and the files that they open.
pub(crate) trait Decrypt {
    fn identities(&self) -> Result<Option<BackupIdentities>>;

    /// Authenticates all of an encrypted file and returns its plaintext; `None` for an unencrypted
    /// file. A file of a known kind other than `wanted` is rejected with an error that names it.
    fn open(&self, path: &Path, wanted: FileKind) -> Result<Option<AgeFile>>;

    /// The kind of an encrypted file's plaintext.
    fn kind_inside(&self, path: &Path) -> Result<Option<FileKind>>;
}

impl Decrypt for DecryptionArgs {
    fn identities(&self) -> Result<Option<BackupIdentities>> {
        Ok(self.decrypt_with.as_deref().map(BackupIdentities::read).transpose()?)
    }

    fn open(&self, path: &Path, wanted: FileKind) -> Result<Option<AgeFile>> {
        refuse_other_plain(path, wanted)?;
        self.key_file(path)?.map(|key| of_kind(decrypt(path, key)?, path, wanted)).transpose()
    }

    fn kind_inside(&self, path: &Path) -> Result<Option<FileKind>> {
        let Some(key_file) = self.key_file(path)? else { return Ok(None) };
        Ok(kind_at_start(&mut decrypt(path, key_file)?))
    }
}

fn of_kind(mut file: AgeFile, path: &Path, wanted: FileKind) -> Result<AgeFile> {
    refuse_other(path, kind_at_start(&mut file), wanted).context("after decryption")?;
    file.rewind()?;
    Ok(file)
}

fn decrypt(path: &Path, key_file: &Path) -> Result<AgeFile> {
    let shown = path.display();
    let identities = BackupIdentities::read(key_file)?;
    let mut file = File::open(path).with_context(|| format!("read {shown}"))?;
    if kind_of(path) == Some(FileKind::ArmoredAge) {
        // Decryption needs random access. The temporary copy is still encrypted.
        let binary = tempfile::tempfile().context("make a temporary file")?;
        quorate_age::dearmor(&mut BufReader::new(file), &mut BufWriter::new(&binary))
            .with_context(|| format!("read {shown}"))?;
        file = binary;
    }
    let progress =
        ProgressReporter::begin("authenticate", ProgressUnit::Bytes, files::size_bytes(path));
    let opened = AgeFile::open(Box::new(file), &identities, &|bytes| progress.add(bytes));
    progress.end(opened).with_context(|| format!("decrypt {shown}"))
}

/// [`snapshot::save`]. For an encrypted file, returns the key that reads it back.
pub(crate) async fn save_snapshot(
    session: &Session,
    path: &Path,
    recipients: Option<&BackupRecipients>,
) -> Result<Option<ReadBackKey>> {
    let age = recipients.map(Age);
    let (_, key) = snapshot::save(session, path, age.as_ref().map(|it| it as _)).await?;
    Ok(key.and_then(|key| key.downcast().ok()).map(|key| *key))
}

/// [`import_export::write_backup`], encrypted to `recipients` if there are any.
pub(crate) fn write_backup(
    store: &Store,
    provenance: Provenance,
    file: &Path,
    recipients: Option<&BackupRecipients>,
) -> Result<()> {
    let age = recipients.map(Age);
    import_export::write_backup(store, provenance, file, age.as_ref().map(|it| it as _))
}

struct Age<R>(R);

impl<R: Borrow<BackupRecipients>> Encryptor for Age<R> {
    fn begin<'f>(&self, file: &'f File) -> Result<Box<dyn EncryptedWriter + 'f>> {
        Ok(Box::new(BackupSink::begin(file, Some(self.0.borrow()))?))
    }
}

impl EncryptedWriter for BackupSink<'_> {
    fn finish(self: Box<Self>) -> Result<Box<dyn Any>> {
        Ok(Box::new(BackupSink::finish(*self)?.context("the backup is not encrypted")?))
    }
}

/// A writer for a backup file, encrypted or not.
pub(crate) enum BackupSink<'f> {
    Plain(BufWriter<&'f File>),
    Encrypted(Box<AgeWriter<&'f File>>),
}

impl<'f> BackupSink<'f> {
    pub(crate) fn begin(file: &'f File, recipients: Option<&BackupRecipients>) -> Result<Self> {
        Ok(match recipients {
            Some(recipients) => Self::Encrypted(AgeWriter::begin(file, recipients)?.into()),
            None => Self::Plain(BufWriter::new(file)),
        })
    }

    /// Finishes the file. For an encrypted one, returns the key that reads it back.
    pub(crate) fn finish(self) -> Result<Option<ReadBackKey>> {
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
