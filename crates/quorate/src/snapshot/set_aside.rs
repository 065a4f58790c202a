//! What is left of deleted replicas, which stays in `set-aside/` for a while. A group's newest file
//! is `group-N`, and the others have a number after that name.

use std::{
    io,
    path::{Path, PathBuf},
};

use quorate_host::Host;
use quorate_raft::{GroupId, Index};
use quorate_vfs::Open;

use super::SnapshotFile;
use crate::startup::{backup_file, group_of_file};

/// Whether a snapshot takes the place of the group's newest file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rank {
    Newest,
    /// It may be only the copy that an interrupted restore has made of its backup.
    Lesser,
}

fn dir(host: &Host) -> PathBuf {
    host.config.data_dir.join("set-aside")
}

/// Where a replica writes its last backup before it is deleted. It creates the folder.
pub(crate) fn last_backup(host: &Host, group: GroupId) -> io::Result<PathBuf> {
    host.vfs.create_dir_all(&dir(host))?;
    Ok(backup_file(&dir(host), group).with_extension("last"))
}

fn last_index(host: &Host, path: &Path) -> Option<Index> {
    let head = SnapshotFile::open(host.vfs.open(path, Open::Read).ok()?, path).ok()?.head;
    Some(head.stamp.map_or(head.applied, |stamp| stamp.last).index)
}

/// Sets aside the replica's last backup if it wrote one, and the snapshot at `path` unless that
/// backup has all of it.
pub(crate) fn put(host: &Host, group: GroupId, path: &Path, rank: Rank) -> io::Result<()> {
    let backup = last_backup(host, group)?;
    if let Some(saved) = last_index(host, &backup) {
        if last_index(host, path).is_some_and(|index| index <= saved) {
            host.vfs.remove(path)?;
        }
        take(host, group, &backup, Rank::Newest)?;
    }
    take(host, group, path, rank)
}

/// A replica without a file leaves an empty one, which stands for the files of its state machine.
fn take(host: &Host, group: GroupId, path: &Path, rank: Rank) -> io::Result<()> {
    let (vfs, dir) = (&host.vfs, dir(host));
    let mut aside = backup_file(&dir, group);
    if [path, &aside].iter().all(|it| vfs.open(it, Open::Read).is_ok()) {
        let number = numbers(host, group)?.into_iter().max().unwrap_or(0).saturating_add(1);
        let numbered = aside.with_extension(number.to_string());
        match rank {
            Rank::Newest => vfs.rename(&aside, &numbered)?,
            Rank::Lesser => aside = numbered,
        }
    }
    match vfs.rename(path, &aside) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            vfs.open(&aside, Open::Create)?;
        }
        renamed => renamed?,
    }
    vfs.sync_dir(&dir)?;
    // A power cut must not bring it back under a later replica.
    path.parent().map_or(Ok(()), |source| vfs.sync_dir(source))
}

/// At a start, removes unfinished backups, and returns the groups that have a file there.
pub(crate) fn tidy(host: &Host) -> io::Result<Vec<GroupId>> {
    let names = match host.vfs.list(&dir(host)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed?,
    };
    for name in &names {
        let draft = name.strip_suffix(".partial").and_then(|it| it.split_once(".last."));
        if draft.is_some_and(|(stem, _)| group_of_file(stem).is_some()) {
            host.vfs.remove(&dir(host).join(name))?;
        }
    }
    Ok(names.iter().filter_map(|name| group_of_file(name)).collect())
}

/// The numbers of a group's other files.
fn numbers(host: &Host, group: GroupId) -> io::Result<Vec<u64>> {
    let number = |name: &String| {
        let (stem, number) = name.split_once('.')?;
        number.parse().ok().filter(|_| group_of_file(stem) == Some(group))
    };
    Ok(host.vfs.list(&dir(host))?.iter().filter_map(number).collect())
}

/// Deletes a group's files.
pub(crate) fn delete(host: &Host, group: GroupId) -> io::Result<()> {
    let newest = backup_file(&dir(host), group);
    for number in numbers(host, group)? {
        host.vfs.remove(&newest.with_extension(number.to_string()))?;
    }
    host.vfs.remove(&newest)
}
