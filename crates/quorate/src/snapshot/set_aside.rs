//! The last snapshots of deleted replicas, which stay in `set-aside/` for a while.

use std::{
    io,
    path::{Path, PathBuf},
};

use quorate_host::Host;
use quorate_raft::GroupId;
use quorate_vfs::Open;

use crate::startup::backup_file;

fn dir(host: &Host) -> PathBuf {
    host.config.data_dir.join("set-aside")
}

/// Where a replica that a restore has ended writes its last backup. It creates the folder.
pub(crate) fn last_backup(host: &Host, group: GroupId) -> io::Result<PathBuf> {
    host.vfs.create_dir_all(&dir(host))?;
    Ok(backup_file(&dir(host), group).with_extension("last"))
}

/// Moves the snapshot at `path` aside, or in its place the replica's last backup if it wrote one.
pub(crate) fn put(host: &Host, group: GroupId, path: &Path) -> io::Result<()> {
    let backup = last_backup(host, group)?;
    if host.vfs.open(&backup, Open::Read).is_err() {
        return make_newest(host, group, path);
    }
    match host.vfs.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => host.vfs.sync_dir(path.parent().unwrap_or(path))?,
    }
    make_newest(host, group, &backup)
}

/// A replica without a file leaves an empty one, which stands for the files of its state machine.
/// An earlier file of the group gets a number after its name.
fn make_newest(host: &Host, group: GroupId, path: &Path) -> io::Result<()> {
    let (vfs, dir) = (&host.vfs, dir(host));
    let aside = backup_file(&dir, group);
    if [path, &aside].iter().all(|it| vfs.open(it, Open::Read).is_ok()) {
        let number = earlier(host, group)?.into_iter().max().unwrap_or(0).saturating_add(1);
        vfs.rename(&aside, &aside.with_extension(number.to_string()))?;
    }
    match vfs.rename(path, &aside) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            vfs.open(&aside, Open::Create)?;
        }
        renamed => renamed?,
    }
    vfs.sync_dir(&dir)?;
    // A power cut must not bring it back under a later replica.
    path.parent().map_or(Ok(()), |snapshots| vfs.sync_dir(snapshots))
}

/// The groups that have a file there.
pub(crate) fn list(host: &Host) -> io::Result<Vec<GroupId>> {
    let names = match host.vfs.list(&dir(host)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed?,
    };
    Ok(names.iter().filter_map(|name| crate::startup::group_of_file(name)).collect())
}

/// The numbers of a group's earlier files.
fn earlier(host: &Host, group: GroupId) -> io::Result<Vec<u64>> {
    let number = |name: &String| {
        let (stem, number) = name.split_once('.')?;
        number.parse().ok().filter(|_| crate::startup::group_of_file(stem) == Some(group))
    };
    Ok(host.vfs.list(&dir(host))?.iter().filter_map(number).collect())
}

/// Deletes a group's files.
pub(crate) fn delete(host: &Host, group: GroupId) -> io::Result<()> {
    let newest = backup_file(&dir(host), group);
    for number in earlier(host, group)? {
        host.vfs.remove(&newest.with_extension(number.to_string()))?;
    }
    host.vfs.remove(&newest)
}
