//! The backup from which one group is restored in a running cluster.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use quorate_host::SYSTEM_GROUP;
use quorate_raft::{EntryId, GroupId, Index};
use quorate_vfs::Vfs;

use super::restore::{self, FILE_PREFIX};
use crate::{
    process::Process,
    replicated::{Answer, Origin, Records, Shortfall},
    snapshot::{SnapshotFile, Stamp, set_aside},
};

/// A checked file. It stays open, since the restore may set another aside under its name.
#[derive(Debug)]
pub(crate) struct GroupBackup {
    file: SnapshotFile,
    path: PathBuf,
    pub(crate) fingerprint: u64,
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
        Ok(Self { fingerprint: file.fingerprint()?, file, path: path.to_owned() })
    }

    /// The last entry that it holds.
    pub(crate) fn last(&self) -> EntryId {
        self.file.last()
    }

    pub(crate) fn last_command(&self) -> u64 {
        self.file.last_command()
    }

    /// Checks that it is not the file of another group of this cluster, which a typo would name,
    /// nor an undo that a member has kept from an earlier recovery.
    pub(crate) fn check_group(&self, id: u64, records: &Records) -> anyhow::Result<()> {
        let held = self.file.head.backup_of.map_or(id, |group| group.0);
        ensure!(
            held == id || !records.groups.contains_key(&held),
            "{} is a backup of group {held}, which exists: name a file of group {id}",
            self.path.display()
        );
        let stamp = self.file.head.stamp.filter(|it| it.cluster_id == records.cluster_id);
        let is_earlier = |(stamp, origin): (Stamp, &Origin)| stamp.incarnation < origin.undo.0;
        ensure!(
            !(self.is_undo_of(id) && stamp.zip(records.origins.get(&id)).is_some_and(is_earlier)),
            "{} is from before an earlier recovery than the last: take another member's file, or \
             name this one by its long name",
            self.path.display()
        );
        Ok(())
    }

    /// The group that it is of, if the cluster has removed that.
    pub(crate) fn removed_group(&self, records: &Records) -> Option<u64> {
        self.file.head.stamp.filter(|it| it.cluster_id == records.cluster_id)?;
        Some(self.file.head.backup_of?.0).filter(|id| records.removed_groups.contains(id))
    }

    /// Checks that it has every acknowledged command, if it is a member's last copy of a removed
    /// group. A backup that the program took earlier is older on purpose.
    pub(crate) fn check_removed(&self, records: &Records) -> anyhow::Result<()> {
        let Some((id, stamp)) = self.removed_group(records).zip(self.file.head.stamp) else {
            return Ok(());
        };
        let Some(removal) = records.removal(id) else { return Ok(()) };
        let why = match removal.shortfall(stamp.incarnation, stamp.last) {
            None => return Ok(()),
            Some(Shortfall::Shorter(node, last)) => {
                let member = records.members.iter().find(|it| it.node == node);
                let way = if removal.is_saved(last) {
                    format!("take its file `{}`", set_aside::short_name(GroupId(id)).display())
                } else {
                    "it has no whole copy, so start the group's other members".into()
                };
                format!(
                    "ends at index {}, and member {} had the removed group {id} up to index {}: \
                     {way}",
                    stamp.last.index,
                    member.map_or(0, |it| it.id),
                    last.index
                )
            }
            Some(Shortfall::Unanswered) => format!(
                "may lack commands of the removed group {id}, since most of its voters have not \
                 said what they have: start them"
            ),
        };
        let answered = removal.answer_of(stamp.node).and_then(Answer::standing);
        ensure!(
            !self.is_undo_of(id) && answered.is_none_or(|it| it.last != stamp.last),
            "{} {why}. To give up what the file lacks, use `Recovery::RollBack`",
            self.path.display()
        );
        tracing::warn!(group = id, "the backup {why}");
        Ok(())
    }

    /// Whether it has the log of a replica of the present timeline of the group `id`.
    pub(crate) fn continues(&self, id: u64, records: &Records) -> bool {
        let is_current = |it: Stamp| {
            it.cluster_id == records.cluster_id && it.incarnation >= records.lineage(id).timeline
        };
        self.file.head.backup_of == Some(GroupId(id))
            && self.file.head.stamp.is_some_and(is_current)
    }

    /// The origin of the group `id`, if that is this backup and the group has not moved since.
    pub(crate) fn origin_in(&self, id: u64, records: &Records) -> Option<Origin> {
        let has_moved = records.is_moving(id) || records.lineage(id).floor != EntryId::default();
        // The filling of the members that the recovery has kept is no move.
        let has_moved = has_moved && !records.polls.unmoved.contains(&id);
        records.origins.get(&id).filter(|it| it.source == self.fingerprint && !has_moved).copied()
    }

    /// Whether it was opened as `set-aside/group-ID`, of any member.
    pub(crate) fn is_undo_of(&self, id: u64) -> bool {
        let path = std::path::absolute(&self.path);
        path.is_ok_and(|path| path.ends_with(set_aside::short_name(GroupId(id))))
    }

    /// Why it cannot be the newest state of the group `id`, as far as `records` tell.
    pub(crate) fn mismatch(&self, id: u64, records: &Records) -> Option<&'static str> {
        let head = &self.file.head;
        let lineage = records.lineage(id);
        match head.stamp {
            _ if head.backup_of.is_some_and(|group| group.0 != id) => Some("of another group"),
            _ if records.is_lost(id) => {
                let is_older =
                    self.last() < lineage.floor || self.last().index < lineage.floor.index;
                is_older.then_some("older than the one with which the interrupted restore began")
            }
            None => Some("of an earlier release, and does not say how old it is"),
            Some(it) if it.cluster_id != records.cluster_id => Some("of another cluster"),
            Some(it) if it.incarnation < lineage.timeline => {
                Some("from before the group's last restore")
            }
            Some(it) if it.last < lineage.floor => Some("from before the group's last move"),
            Some(_) => None,
        }
    }

    /// Copies it to `path`, as the first snapshot of a new timeline.
    pub(crate) fn stage(&self, process: &Process, path: &Path) -> anyhow::Result<SnapshotFile> {
        let Process { host, first, .. } = process;
        let now = restore::wall_time(host);
        let index = restore::recovery_base_index(self.last().index.0, now)?;
        restore::copy(&host.vfs, Some(&first.reserve), (&self.file, &self.path), path, Index(index))
    }
}
