//! The file of a member's journal. Each append is one synced frame; a file that has grown is
//! replaced atomically by the records that the accountant still needs.
//!
//! A member with a damaged journal may have forgotten what it signed, and could then provably
//! contradict it. It is therefore replaced, as after damage to its log.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, bail};
use quorate_accountable::{
    Accountant, EvidenceError, JOURNAL_MAGIC, JournalRecord, journal_frame, read_journal,
};
use quorate_accountable_keys::JOURNAL_FILE;
use quorate_host::{awaits_successor, is_damage};
use quorate_node::LogError;
use quorate_vfs::{Open, RealVfs, UNREADABLE_SECTOR, Vfs, unreadable_at};

/// The bytes appended to a journal before it is rewritten.
const JOURNAL_APPENDED_BYTES_MAX: usize = 8 << 20;

/// Reads the journal in `dir` before the member starts, so that damage is found while it can still
/// be replaced. The damaged journal of a member that was replaced is set aside.
pub(crate) fn verify_journal(dir: &Path) -> anyhow::Result<()> {
    match Journal::read(dir) {
        Err(error) if is_damage(&error) && awaits_successor(&(Arc::new(RealVfs) as _), dir) => {
            set_aside(dir)
        }
        read => read.map(drop),
    }
}

fn set_aside(dir: &Path) -> anyhow::Result<()> {
    let path = dir.join(JOURNAL_FILE);
    let mut aside = path.with_extension("damaged");
    for number in 2_u32.. {
        if !aside.exists() {
            break;
        }
        aside = path.with_extension(format!("damaged-{number}"));
    }
    let renamed = fs::rename(&path, &aside).and_then(|()| RealVfs.sync_dir(dir));
    renamed.with_context(|| format!("set {} aside", path.display()))?;
    tracing::warn!(path = %aside.display(), "the replaced member's damaged journal is kept here");
    Ok(())
}

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let file = RealVfs.open(path, Open::Read)?;
    let mut bytes = vec![0; usize::try_from(file.size_bytes()?).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, 0).map(|()| bytes)
}

/// Whether the first line is a journal's, with a version above this one's.
fn is_later_version(bytes: &[u8]) -> bool {
    let version = bytes.strip_prefix(b"quorate statements ");
    matches!(version, Some([b'2'..=b'9', b'\n', ..]))
}

#[derive(Debug)]
pub(super) struct Journal {
    dir: PathBuf,
    file: File,
    created_bytes: usize,
    appended_bytes: usize,
}

impl Journal {
    /// The records of the journal in `dir`; none if there is no journal yet.
    pub(super) fn read(dir: &Path) -> anyhow::Result<Vec<JournalRecord>> {
        let path = dir.join(JOURNAL_FILE);
        let location = path.display().to_string();
        let (offset, what) = match read_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => match unreadable_at(&error) {
                Some(offset) => (offset, UNREADABLE_SECTOR.to_owned()),
                None => return Err(error).with_context(|| format!("read {location}")),
            },
            Ok(bytes) if is_later_version(&bytes) => {
                bail!("{location} was written by a later version")
            }
            Ok(bytes) => match read_journal(&bytes) {
                Ok(records) => return Ok(records),
                Err(error @ EvidenceError::Damaged(offset)) => (offset as u64, error.to_string()),
                Err(error) => (0, error.to_string()),
            },
        };
        Err(LogError::Corrupt { location, offset, what }.into())
    }

    /// The size of the file.
    pub(super) fn size_bytes(&self) -> u64 {
        (self.created_bytes + self.appended_bytes) as u64
    }

    /// Replaces the journal in `dir`.
    pub(super) fn create(dir: &Path, records: &[JournalRecord]) -> anyhow::Result<Self> {
        let path = dir.join(JOURNAL_FILE);
        let frame = journal_frame(records);
        let write = || -> io::Result<File> {
            let draft = path.with_extension("new");
            let mut file =
                File::options().write(true).create(true).truncate(true).mode(0o600).open(&draft)?;
            file.write_all(JOURNAL_MAGIC)?;
            file.write_all(&frame)?;
            file.sync_data()?;
            fs::rename(&draft, &path)?;
            File::open(dir)?.sync_all()?;
            Ok(file)
        };
        let file = write().with_context(|| format!("write {}", path.display()))?;
        let created_bytes = JOURNAL_MAGIC.len() + frame.len();
        Ok(Self { dir: dir.to_owned(), file, created_bytes, appended_bytes: 0 })
    }

    /// Drains `records`, which are durable when it returns. An error is final.
    pub(super) fn append(
        &mut self,
        records: &mut Vec<JournalRecord>,
        accountant: &Accountant,
    ) -> anyhow::Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        let frame = journal_frame(&std::mem::take(records));
        self.appended_bytes += frame.len();
        if self.appended_bytes > JOURNAL_APPENDED_BYTES_MAX {
            *self = Self::create(&self.dir, &accountant.records())?;
            return Ok(());
        }
        let written = self.file.write_all(&frame).and_then(|()| self.file.sync_data());
        written.with_context(|| format!("write {}", self.dir.join(JOURNAL_FILE).display()))
    }
}

#[cfg(test)]
mod tests {
    use quorate_accountable::Signatory;
    use quorate_accountable_keys::{MemberSigner, RootVerifier};
    use quorate_keys::signing::{MemberKeys, SignatureSuite};

    use super::*;

    #[test]
    fn damaged_journal_is_damage_and_stays_until_its_member_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        Journal::create(dir.path(), &[JournalRecord::Certificate(vec![7; 40])]).unwrap();
        let path = dir.path().join(JOURNAL_FILE);
        let whole = fs::read(&path).unwrap();
        let version = JOURNAL_MAGIC.len() - 2;
        for offset in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[offset] ^= 2;
            fs::write(&path, &bytes).unwrap();
            let error = verify_journal(dir.path()).unwrap_err();
            assert_eq!(is_damage(&error), offset != version, "{offset}: {error:#}");
            assert_eq!(fs::read(&path).unwrap(), bytes);
        }
        for name in ["statements.damaged", "statements.damaged-2"] {
            fs::write(&path, name).unwrap();
            set_aside(dir.path()).unwrap();
            assert_eq!(fs::read_to_string(dir.path().join(name)).unwrap(), name);
        }
    }

    #[test]
    fn grown_journal_is_rewritten_with_what_the_accountant_keeps() {
        let dir = tempfile::tempdir().unwrap();
        let keys = MemberKeys::for_tests("c", "m", SignatureSuite::Ed25519).unwrap();
        let me = Signatory { cluster: 1, member: 1, directory: 1 };
        let root = keys.root.clone();
        let signer = Arc::new(MemberSigner(keys));
        let root = Arc::new(RootVerifier::Offline(root));
        let accountant = Accountant::recover(me, signer, root, Vec::new());
        let mut journal = Journal::create(dir.path(), &[]).unwrap();
        let half = vec![JournalRecord::Certificate(vec![0; JOURNAL_APPENDED_BYTES_MAX / 16]); 8];
        for expected in [half.clone(), accountant.records()] {
            journal.append(&mut half.clone(), &accountant).unwrap();
            assert_eq!(Journal::read(dir.path()).unwrap(), expected);
        }
    }
}
