//! The backup from which one group is restored in a running cluster.

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::ensure;
use quorate_host::{Clock, Host, SYSTEM_GROUP};
use quorate_raft::{EntryId, GroupId, Index};
use quorate_vfs::Vfs;

use super::restore::{self, FILE_PREFIX, PLAUSIBLE_MICROS, RestoreOptions};
use crate::{
    replicated::Records,
    snapshot::{self, SnapshotFile},
};

/// A checked file. It stays open, since the restore may set another aside under its name.
#[derive(Debug)]
pub(crate) struct GroupBackup {
    file: SnapshotFile,
    path: PathBuf,
}

impl GroupBackup {
    pub(crate) fn open(vfs: &dyn Vfs, path: &Path) -> anyhow::Result<Self> {
        ensure!(
            !path.is_dir(),
            "{} is a directory: name one group's file in it, `{FILE_PREFIX}ID`",
            path.display()
        );
        let file = restore::open_on(vfs, path)?;
        ensure!(
            file.head.backup_of != Some(SYSTEM_GROUP),
            "{} is a backup of group 0, which is restored as a new cluster",
            path.display()
        );
        file.verify()?;
        Ok(Self { file, path: path.to_owned() })
    }

    /// The last entry that it holds.
    pub(crate) fn last(&self) -> EntryId {
        self.file.head.stamp.map_or(self.file.head.applied, |stamp| stamp.last)
    }

    /// Checks that it is not the file of another group of this cluster, which a typo would name.
    pub(crate) fn check_group(&self, id: u64, records: &Records) -> anyhow::Result<()> {
        let held = self.file.head.backup_of.map_or(id, |group| group.0);
        ensure!(
            held == id || !records.groups.contains_key(&held),
            "{} is a backup of group {held}, which exists: name a file of group {id}",
            self.path.display()
        );
        Ok(())
    }

    /// Why it cannot be the newest state of the group `id`, as far as `records` tell.
    pub(crate) fn mismatch(&self, id: u64, records: &Records) -> Option<&'static str> {
        let (head, lineage) = (&self.file.head, records.lineage(id));
        match head.stamp {
            _ if head.backup_of.is_some_and(|group| group.0 != id) => Some("of another group"),
            _ if records.is_lost(id) => {
                let is_older =
                    self.last() < lineage.floor || self.last().index < lineage.floor.index;
                is_older.then_some("older than the one with which the interrupted restore began")
            }
            None => Some("of an earlier release or was set aside, and does not say how old it is"),
            Some(it) if it.cluster_id != records.cluster_id => Some("of another cluster"),
            Some(it) if it.birth < lineage.run => Some("from before the group's last restore"),
            Some(it) if it.last < lineage.floor => Some("from before the group's last move"),
            Some(_) => None,
        }
    }

    /// Checks that an interrupted restore has made `snapshot` from this backup.
    pub(crate) fn check_source_of(&self, snapshot: Option<&SnapshotFile>) -> anyhow::Result<()> {
        let content = |it: &SnapshotFile| {
            it.verify().map(|sum| (sum, it.state_bytes, it.head.given, it.head.library.clone()))
        };
        ensure!(
            snapshot.map(content).transpose()? == Some(content(&self.file)?),
            "this member has a replica of the group that is not from {}: repeat the restore with \
             the file that it began with, or call `Member::roll_back_group`",
            self.path.display()
        );
        Ok(())
    }

    /// Makes it the snapshot of `group`, which has no replica on `host`.
    pub(crate) fn restore(self, host: &Host, group: GroupId) -> anyhow::Result<()> {
        let now = if matches!(host.clock, Clock::System { .. }) {
            SystemTime::now()
        } else {
            UNIX_EPOCH + Duration::from_micros(PLAUSIBLE_MICROS.start + host.clock.now().0 / 1000)
        };
        let index = restore::base_index(self.last().index.0, RestoreOptions::lenient(), true, now)?;
        let path = snapshot::path(&host.config.data_dir, host.identity.me, group);
        restore::copy(&host.vfs, (self.file, &self.path), &path, Index(index)).map(drop)
    }
}
