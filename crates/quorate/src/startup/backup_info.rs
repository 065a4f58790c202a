//! What the file of a backup says about itself.

use std::{
    fs,
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::Context;
use quorate_vfs::{Open, RealVfs, Vfs};

use crate::{FatalError, snapshot::SnapshotFile};

/// The description of one group's backup, or of a file in `set-aside`.
///
/// Of the files that several members have of one group, the newest has the highest
/// `incarnation`, then the highest `term`, and then the highest `index`. A recovery raises the
/// incarnation, and the terms before and after it cannot be compared. If incarnations differ only
/// because a replica was rebuilt, compare `term` and `index` alone.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupInfo {
    /// The group's id; `None` in a snapshot, and in a backup of release 0.1.4.
    pub group: Option<u64>,
    /// The incarnation of the replica that wrote it. It is 0 at first, and rises with each recovery
    /// and rebuild. `None` in a snapshot, and in a backup of release 0.3.0 or earlier.
    pub incarnation: Option<u64>,
    /// The Raft term of the last entry that it holds.
    pub term: u64,
    /// The index of that entry.
    pub index: u64,
    /// When it was written, by its member's clock. If a member of the cluster ran release 0.4.0 or
    /// earlier then, this is the time at which the file was last modified.
    pub written_at: SystemTime,
    /// Whether it can be restored. It cannot if its state was in a state machine's own files.
    pub is_restorable: bool,
}

impl BackupInfo {
    /// Reads the description in the file at `path`, without reading its state. No member is needed.
    ///
    /// # Errors
    /// The file cannot be read, is damaged, or is not of this library.
    pub fn read(path: impl AsRef<Path>) -> Result<Self, FatalError> {
        let path = path.as_ref();
        Self::of(path).with_context(|| format!("read {}", path.display())).map_err(FatalError::new)
    }

    fn of(path: &Path) -> anyhow::Result<Self> {
        let file = SnapshotFile::open(RealVfs.open(path, Open::Read)?, path)?;
        let micros = file.head.stamp.and_then(|stamp| stamp.written_at);
        let recorded = micros.and_then(|it| UNIX_EPOCH.checked_add(Duration::from_micros(it)));
        Ok(Self {
            group: file.head.backup_of.map(|group| group.0),
            incarnation: file.head.stamp.map(|stamp| stamp.incarnation),
            term: file.last().term.0,
            index: file.last().index.0,
            written_at: recorded.map_or_else(|| fs::metadata(path)?.modified(), Ok)?,
            is_restorable: file.replaces_state(),
        })
    }
}
