//! A full copy in any format, and the way to its files.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, Result, bail};
use quorate_archive_target::Target;
use quorate_cli_common::progress::files;
use quorate_ctl::{
    backup_file::refuse_foreign,
    backup_keys::{DecryptionArgs, kind_of},
    backup_scratch::NoRoom,
};
use quorate_duties::BackupPart;
use quorate_etcd_archive::{ClusterLabel, Error, copies::FullCopy};
use quorate_etcd_kv::TimelineId;
use quorate_text::FileKind;
use quorate_vfs::{RealVfs, Vfs};
use tempfile::TempDir;

use crate::{
    encryption::Decrypt, fetch, manifest::WholeBackup, offline::whole_backup::restore::BackupFiles,
};

/// A backup of one restore point. Fields that only a full read would tell are `None`.
#[derive(Default)]
pub(super) struct SavedCopy {
    pub(super) name: String,
    /// The name under which it is kept beyond the retention.
    pub(super) keep: Option<String>,
    /// The later of its parts' times, in Unix milliseconds.
    pub(super) time_ms: Option<u64>,
    pub(super) keys_ms: Option<u64>,
    pub(super) regions_ms: Option<u64>,
    /// Its times are those of reading stopped members, whose data is older.
    pub(super) is_of_stopped: bool,
    pub(super) revision: Option<i64>,
    pub(super) cluster_id: Option<u64>,
    pub(super) label: ClusterLabel,
    pub(super) timeline: Option<TimelineId>,
    /// Empty for an encrypted file, which does not show its kind.
    pub(super) parts: Vec<BackupPart>,
    /// The cluster had regions, and no backup of them belongs to this one.
    pub(super) lacks_regions: bool,
    pub(super) size_bytes: u64,
    pub(super) is_encrypted: bool,
    /// Data that it is known to lack.
    pub(super) gaps: Vec<String>,
    pub(super) warnings: Vec<String>,
    pub(super) place: Place,
}

/// Where a copy's data is.
pub(super) enum Place {
    Files(BackupFiles),
    /// One encrypted file, of either part.
    Encrypted(PathBuf),
    Repository(Arc<dyn Target>, Box<FullCopy>),
}

impl Default for Place {
    fn default() -> Self {
        Self::Files(BackupFiles::default())
    }
}

impl SavedCopy {
    pub(super) fn of_file(path: &Path) -> Result<Self> {
        let (parts, place) = match kind_of(path) {
            Some(FileKind::Age | FileKind::ArmoredAge) => {
                (Vec::new(), Place::Encrypted(path.to_owned()))
            }
            Some(FileKind::RegionBackup) => alone(BackupPart::Regions, path),
            Some(FileKind::KeysBackup) | None => {
                refuse_foreign(&RealVfs, path)?;
                alone(BackupPart::Keys, path)
            }
            Some(kind) => bail!("{} is {kind}", path.display()),
        };
        Ok(Self {
            name: path.display().to_string(),
            size_bytes: files::size_bytes(path).unwrap_or(0),
            is_encrypted: parts.is_empty(),
            parts,
            place,
            ..Self::default()
        })
    }

    pub(super) fn of_whole(dir: &Path, backup: WholeBackup) -> Self {
        let found = BackupFiles::of(&backup);
        let paths = || [&found.keys, &found.regions, &found.settings].into_iter().flatten();
        let size_bytes = paths().filter_map(|path| files::size_bytes(path)).sum();
        let is_encrypted = paths().any(|path| kind_of(path) == Some(FileKind::Age));
        Self {
            name: dir.display().to_string(),
            parts: parts(found.keys.is_some(), found.regions.is_some()),
            size_bytes,
            is_encrypted,
            gaps: backup.manifest.gaps,
            warnings: backup.manifest.warnings,
            place: Place::Files(found),
            ..Self::default()
        }
    }

    pub(super) fn of_repository(target: &Arc<dyn Target>, copy: FullCopy) -> Self {
        let known = |time_ms: u64| (time_ms > 0).then_some(time_ms);
        Self {
            name: copy.name.clone(),
            keep: Some(copy.keep.clone()).filter(|name| !name.is_empty()),
            time_ms: Some(copy.time_ms()),
            keys_ms: known(copy.keys_ms),
            regions_ms: known(copy.regions_ms),
            is_of_stopped: copy.is_of_stopped,
            revision: Some(copy.revision).filter(|revision| *revision > 0),
            cluster_id: Some(copy.cluster_id),
            label: copy.label.clone(),
            timeline: copy.timeline.as_ref().map(|it| it.id),
            parts: parts(copy.keys_ms > 0, copy.has_regions()),
            lacks_regions: false,
            size_bytes: copy.size_bytes(),
            is_encrypted: copy.is_encrypted,
            gaps: copy.gaps.clone(),
            warnings: copy.warnings.clone(),
            place: Place::Repository(Arc::clone(target), copy.into()),
        }
    }

    /// Whether the retention has removed it since it was listed.
    pub(super) fn has_expired(&self) -> bool {
        match &self.place {
            Place::Repository(target, copy) => {
                matches!(FullCopy::read(&**target, &copy.name), Err(Error::Missing(_)))
            }
            // Only scheduled files have a time.
            Place::Files(BackupFiles { keys, regions, .. }) => {
                let is_gone = |path: &PathBuf| matches!(path.try_exists(), Ok(false));
                self.time_ms.is_some() && keys.iter().chain(regions).any(is_gone)
            }
            Place::Encrypted(_) => false,
        }
    }

    /// Its files. Those of a repository are downloaded below `scratch`, and last as long as the
    /// returned directory.
    pub(super) fn files(
        &self,
        decryption: &DecryptionArgs,
        scratch: &Path,
        check_room: fn(&Path, u64) -> Result<(), NoRoom>,
    ) -> Result<(BackupFiles, Option<TempDir>)> {
        match &self.place {
            Place::Files(files) => Ok((files.clone(), None)),
            Place::Encrypted(path) => {
                let has_regions = decryption.kind_inside(path)? == Some(FileKind::RegionBackup);
                let part = if has_regions { BackupPart::Regions } else { BackupPart::Keys };
                Ok((BackupFiles::alone(part, path), None))
            }
            Place::Repository(target, copy) => {
                let made = RealVfs.create_dir_all(scratch);
                made.with_context(|| format!("make the directory {}", scratch.display()))?;
                check_room(scratch, self.size_bytes)?;
                let download = fetch::fetch(&**target, copy, scratch)?;
                Ok((BackupFiles::of(&WholeBackup::open(download.path())?), Some(download)))
            }
        }
    }
}

fn alone(part: BackupPart, path: &Path) -> (Vec<BackupPart>, Place) {
    (vec![part], Place::Files(BackupFiles::alone(part, path)))
}

pub(super) fn parts(has_keys: bool, has_regions: bool) -> Vec<BackupPart> {
    let keys = has_keys.then_some(BackupPart::Keys);
    keys.into_iter().chain(has_regions.then_some(BackupPart::Regions)).collect()
}
