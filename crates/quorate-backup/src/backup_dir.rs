//! A directory of backups, each of which was restored once before it got its name.
//!
//! | Name | What |
//! |---|---|
//! | `SERIES-SECONDS-REVISION.db` | a backup, taken so many seconds after 1970 |
//! | `.SERIES.part` | one that is being written or verified |
//! | `.SERIES.verify/` | the state that it is restored into |
//!
//! An old backup goes only when a new one is durable, and only one of the same series.

use std::{
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, Result, ensure};
use quorate_kv::{HashKv, Reader};
use quorate_storage::{EngineConfig, RedbEngine, StateDir, vfs::Vfs};

use crate::{Database, Export, Provenance, export::fingerprint};

/// One series of backups.
#[derive(Debug)]
pub struct BackupDir {
    /// The disk.
    pub vfs: Arc<dyn Vfs>,
    /// Made if it is missing. Several series may share it.
    pub dir: PathBuf,
    /// The number of the member's data directory: a member that starts over without its data must not age out the backups that hold it.
    pub series: u64,
    /// How many are kept.
    pub keep: NonZeroUsize,
}

impl BackupDir {
    /// When the newest was taken, in seconds since 1970.
    ///
    /// # Errors
    /// The directory can't be made or listed.
    pub fn newest_seconds(&self) -> Result<Option<u64>> {
        Ok(self.list()?.last().map(|(seconds, _)| *seconds))
    }

    /// Takes a backup of `reader`, verifies it, and removes those that are too many. Its path and size.
    ///
    /// # Errors
    /// It does not restore to the same data; those of the disk.
    pub fn take(
        &self,
        reader: Reader,
        provenance: Provenance,
        now_seconds: u64,
    ) -> Result<(PathBuf, u64)> {
        let Self { vfs, dir, series, keep } = self;
        let older = self.list()?;
        let path = dir.join(format!("{series:016x}-{now_seconds}-{}.db", reader.revision()));
        let draft = dir.join(format!(".{series:016x}.part"));
        let size_bytes = self.write_verified(reader, provenance, &draft).inspect_err(|_| {
            // The disk may be full. What stays, the next one writes over.
            let _ = vfs.remove(&draft);
        })?;
        let named = vfs.rename(&draft, &path).and_then(|()| vfs.sync_dir(dir));
        named.with_context(|| format!("make {}", path.display()))?;
        for (_, old) in older.iter().rev().filter(|(_, old)| *old != path).skip(keep.get() - 1) {
            vfs.remove(old).with_context(|| format!("remove {}", old.display()))?;
        }
        Ok((path, size_bytes))
    }

    fn write_verified(&self, reader: Reader, provenance: Provenance, draft: &Path) -> Result<u64> {
        let scratch = draft.with_extension("verify");
        StateDir::remove_all(&*self.vfs, &scratch)?;
        let expected = summary(&reader)?;
        let size_bytes = Export::new(reader, provenance).save(&*self.vfs, draft)?;
        let found = self.restored_summary(draft, &scratch);
        StateDir::remove_all(&*self.vfs, &scratch)?;
        let found = found.context("restore the backup to verify it")?;
        ensure!(
            found == expected,
            "the backup restores to {found:?}, and the member has {expected:?}"
        );
        Ok(size_bytes)
    }

    fn restored_summary(&self, backup: &Path, scratch: &Path) -> Result<(HashKv, u64)> {
        let engine = RedbEngine::open(Arc::clone(&self.vfs), scratch, EngineConfig::default())?;
        let store = Database::open_backup(&*self.vfs, backup)?.load(Box::new(engine))?;
        summary(&store.reader())
    }

    /// The backups of the series with their times, the oldest first.
    fn list(&self) -> Result<Vec<(u64, PathBuf)>> {
        let names = self.vfs.create_dir_all(&self.dir).and_then(|()| self.vfs.list(&self.dir));
        let names = names.with_context(|| format!("open the directory {}", self.dir.display()))?;
        let prefix = format!("{:016x}-", self.series);
        let parse = |name: &String| {
            let (seconds, revision) =
                name.strip_prefix(&prefix)?.strip_suffix(".db")?.split_once('-')?;
            revision.parse::<u64>().ok()?;
            Some((seconds.parse().ok()?, self.dir.join(name)))
        };
        let mut backups: Vec<_> = names.iter().filter_map(parse).collect();
        backups.sort_unstable();
        Ok(backups)
    }
}

fn summary(reader: &Reader) -> Result<(HashKv, u64)> {
    Ok((reader.hash_kv(0)?, fingerprint(reader)?))
}
