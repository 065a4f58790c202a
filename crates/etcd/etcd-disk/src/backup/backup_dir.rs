//! A directory of backups, each verified by a restore before it gets its name.
//!
//! | Name | What |
//! |---|---|
//! | `SERIES-SECONDS-REVISION.db` | a backup, taken at this Unix time |
//! | `SERIES-SECONDS-REVISION.db.age` | the same, encrypted |
//! | `.SERIES.part` | one that is being written or verified |
//! | `.SERIES.verify/` | the state that it is restored into |
//!
//! An old backup is removed only when a new one is durable, and only one of the same series. A
//! name's time is above all earlier ones, so names sort in the order of taking whatever the clock
//! does.

use std::{
    fmt,
    io::{self, Write},
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use quorate_etcd_kv::{HashKv, Reader};
use quorate_storage::{EngineConfig, RedbEngine, StateDir};
use quorate_vfs::{Open, Vfs};

use crate::backup::{
    Database, Export, Provenance,
    error::{During, Error, Result},
    export::{SyncedFile, save, write_hashed},
    meter::fingerprint,
};

/// One series of backups.
#[derive(Debug)]
pub struct BackupDir {
    /// The disk.
    pub vfs: Arc<dyn Vfs>,
    /// Created if it is missing. Several series may share it.
    pub dir: PathBuf,
    /// The number of the member's data directory: a member that starts over without its data must
    /// not age out the backups that hold it.
    pub series: u64,
    /// The number of backups to keep.
    pub keep: NonZeroUsize,
}

/// Encrypts the backups of a [`BackupDir`].
pub trait BackupCipher {
    /// Encrypts what `fill` writes to `out`, which is the file at `path`. Returns a disk on which
    /// that path reads as the plaintext.
    fn encrypt(
        &self,
        path: &Path,
        out: &mut dyn Write,
        fill: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<Box<dyn Vfs>>;

    /// The directory in which a backup is restored to verify it, so that no plaintext is in the
    /// backups' directory.
    fn scratch_dir(&self) -> &Path;
}

/// The state that a backup is taken of. Another thread can release it while the backup's disk
/// hangs, since it retains the space of everything deleted since.
#[derive(Debug)]
pub struct BackupSource {
    /// `None`: read to its end, or abandoned.
    export: Mutex<Option<Export>>,
    has_moved: AtomicBool,
    revision: i64,
    summary: Summary,
}

/// The values on which a backup and its source state must agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Summary {
    history: HashKv,
    fingerprint: u64,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { history: HashKv { hash, hash_revision, compact_revision }, fingerprint } = self;
        write!(
            f,
            "revision {hash_revision} (compacted {compact_revision}, HashKV {hash}, fingerprint {fingerprint:x})"
        )
    }
}

impl BackupSource {
    /// Reads the state once, to know what its backup has to restore to.
    ///
    /// # Errors
    /// It can't be read.
    pub fn new(reader: Reader, provenance: Provenance) -> Result<Self> {
        let revision = reader.revision();
        let summary = summary(&reader)?;
        Ok(Self {
            export: Some(Export::new(reader, provenance)).into(),
            has_moved: false.into(),
            revision,
            summary,
        })
    }

    /// Releases the state if none of it was read since the last call; its backup then fails.
    /// Returns whether it did.
    pub fn give_up_if_stalled(&self) -> bool {
        !self.has_moved.swap(false, Relaxed)
            && self.export.try_lock().is_ok_and(|mut export| export.take().is_some())
    }

    /// Whether the state is released: read to its end, or abandoned.
    pub fn is_released(&self) -> bool {
        self.export.try_lock().is_ok_and(|export| export.is_none())
    }

    fn next_chunk(&self) -> Result<Option<Bytes>> {
        let mut export = self.export.lock().unwrap_or_else(PoisonError::into_inner);
        let chunk = export.as_mut().ok_or(Error::GivenUp)?.next();
        self.has_moved.store(true, Relaxed);
        if chunk.is_none() {
            *export = None;
        }
        Ok(chunk.transpose()?)
    }
}

impl BackupDir {
    /// The time of the newest backup, in seconds since 1970.
    ///
    /// # Errors
    /// The directory can't be created or listed.
    pub fn newest_seconds(&self) -> Result<Option<u64>> {
        Ok(self.list()?.last().map(|(seconds, _)| *seconds))
    }

    /// Takes a backup of `source`, verifies it, and removes the excess old ones. Returns its path
    /// and size.
    ///
    /// # Errors
    /// It does not restore to the same data; those of the disk.
    pub fn take(&self, source: &BackupSource, now_seconds: u64) -> Result<(PathBuf, u64)> {
        self.take_with(None, source, now_seconds, &|_| true)
    }

    /// The same, encrypted if there is a `cipher`. An old backup is counted and removed only if
    /// `may_replace` accepts the time in its name.
    ///
    /// # Errors
    /// Those of [`take`](Self::take), and of the cipher.
    pub fn take_with(
        &self,
        cipher: Option<&dyn BackupCipher>,
        source: &BackupSource,
        now_seconds: u64,
        may_replace: &dyn Fn(u64) -> bool,
    ) -> Result<(PathBuf, u64)> {
        let Self { vfs, dir, series, keep } = self;
        let older = self.list()?;
        let seconds =
            older.last().map_or(0, |(newest, _)| newest.saturating_add(1)).max(now_seconds);
        let suffix = if cipher.is_some() { "db.age" } else { "db" };
        let path = dir.join(format!("{series:016x}-{seconds}-{}.{suffix}", source.revision));
        let draft = dir.join(format!(".{series:016x}.part"));
        let size_bytes = self.write_verified(cipher, source, &draft).inspect_err(|_| {
            // The disk may be full. The next backup overwrites any leftover.
            let _ = vfs.remove(&draft);
        })?;
        let named = vfs.rename(&draft, &path).and_then(|()| vfs.sync_dir(dir));
        named.during(|| format!("make {}", path.display()))?;
        let replaced = older.iter().rev().filter(|(at, old)| *old != path && may_replace(*at));
        for (_, old) in replaced.skip(keep.get() - 1) {
            vfs.remove(old).during(|| format!("remove {}", old.display()))?;
        }
        Ok((path, size_bytes))
    }

    fn write_verified(
        &self,
        cipher: Option<&dyn BackupCipher>,
        source: &BackupSource,
        draft: &Path,
    ) -> Result<u64> {
        let beside = draft.with_extension("verify");
        StateDir::remove_all(&*self.vfs, &beside)?;
        let scratch = cipher.map_or(&*beside, BackupCipher::scratch_dir);
        let expected = source.summary;
        let chunks = std::iter::from_fn(|| source.next_chunk().transpose());
        let (size_bytes, decrypting) = if let Some(cipher) = cipher {
            StateDir::remove_all(&*self.vfs, scratch)?;
            let saved = self.save_encrypted(cipher, chunks, draft);
            saved.during(|| format!("write {}", draft.display()))?
        } else {
            (save(chunks, &*self.vfs, draft)?, None)
        };
        let disk = decrypting.as_deref().unwrap_or(&*self.vfs);
        let found = self.restored_summary(disk, draft, scratch);
        StateDir::remove_all(&*self.vfs, scratch)?;
        let found = found.during(|| "restore the backup to verify it".to_owned())?;
        if found != expected {
            let expected = expected.to_string();
            let found = found.to_string();
            return Err(Error::VerificationFailed { expected, found });
        }
        Ok(size_bytes)
    }

    fn save_encrypted(
        &self,
        cipher: &dyn BackupCipher,
        mut chunks: impl Iterator<Item = Result<Bytes>>,
        draft: &Path,
    ) -> io::Result<(u64, Option<Box<dyn Vfs>>)> {
        let file = self.vfs.open(draft, Open::Create)?;
        file.set_len(0)?;
        let mut fill =
            |out: &mut dyn Write| write_hashed(&mut chunks, out).map_err(io::Error::other);
        let decrypting = cipher.encrypt(draft, &mut SyncedFile::new(&*file), &mut fill)?;
        file.sync_data()?;
        Ok((file.size_bytes()?, Some(decrypting)))
    }

    fn restored_summary(&self, disk: &dyn Vfs, backup: &Path, scratch: &Path) -> Result<Summary> {
        let engine = RedbEngine::open(Arc::clone(&self.vfs), scratch, EngineConfig::default())?;
        let store = Database::open_backup(disk, backup)?.load(Box::new(engine))?;
        summary(&store.reader())
    }

    /// The backups of the series with their times, the oldest first.
    fn list(&self) -> Result<Vec<(u64, PathBuf)>> {
        let names = self.vfs.create_dir_all(&self.dir).and_then(|()| self.vfs.list(&self.dir));
        let names = names.during(|| format!("open the directory {}", self.dir.display()))?;
        let prefix = format!("{:016x}-", self.series);
        let parse = |name: &String| {
            let name_if_plain = name.strip_suffix(".age").unwrap_or(name);
            let (seconds, revision) =
                name_if_plain.strip_prefix(&prefix)?.strip_suffix(".db")?.split_once('-')?;
            revision.parse::<u64>().ok()?;
            Some((seconds.parse().ok()?, self.dir.join(name)))
        };
        let mut backups: Vec<_> = names.iter().filter_map(parse).collect();
        backups.sort_unstable();
        Ok(backups)
    }
}

fn summary(reader: &Reader) -> Result<Summary> {
    Ok(Summary { history: reader.hash_kv(0)?, fingerprint: fingerprint(reader, |_| {})? })
}
