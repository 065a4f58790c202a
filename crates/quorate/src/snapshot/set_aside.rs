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

/// Moves the snapshot at `path` aside. A replica without one leaves an empty file, which stands for
/// the files of its state machine.
pub(super) fn put(host: &Host, group: GroupId, path: &Path) -> io::Result<()> {
    let (vfs, dir) = (&host.vfs, dir(host));
    vfs.create_dir_all(&dir)?;
    let aside = backup_file(&dir, group);
    match vfs.rename(path, &aside) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            vfs.open(&aside, Open::Create)?;
        }
        renamed => renamed?,
    }
    vfs.sync_dir(&dir)
}

/// The groups that have a file there.
pub(crate) fn list(host: &Host) -> io::Result<Vec<GroupId>> {
    let names = match host.vfs.list(&dir(host)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed?,
    };
    Ok(names.iter().filter_map(|name| crate::startup::group_of_file(name)).collect())
}

/// Deletes a group's file.
pub(crate) fn delete(host: &Host, group: GroupId) -> io::Result<()> {
    host.vfs.remove(&backup_file(&dir(host), group))
}
