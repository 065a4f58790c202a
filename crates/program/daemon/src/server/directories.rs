//! Rearranges the data directory before a member starts in it, and as its feature level rises.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use quorate_assembly::{REPLACED_FILES, Volumes, superseded_stores};
use quorate_cli_common::datadir::{STORE_DIR, member_dir};
use quorate_duties::keeps_replaced_files;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::FEATURE_LEVEL_STORES;
use quorate_etcd_server::Handle;
use quorate_vfs::{RealVfs, Vfs};

/// The folders that a successor's first start empties.
const REPLACED_FOLDERS: [&str; 2] = ["wal", "state"];

/// Prepares the data directory `top`. Deleting etcd's two folders wipes a member, and supersedes
/// all its files. With `keeps_store`, for a joining member, the superseded store is moved back.
pub(super) fn arrange(top: &Path, keeps_store: bool) -> anyhow::Result<PathBuf> {
    let before = superseded_stores(&RealVfs, top);
    let home = member_dir::arrange(top)?;
    let wiped = superseded_stores(&RealVfs, top).into_iter().find(|store| !before.contains(store));
    if let Some(store) = wiped.filter(|_| keeps_store) {
        let moved = fs::rename(&store, home.join(STORE_DIR)).and_then(|()| RealVfs.sync_dir(&home));
        if let Err(error) = moved {
            tracing::warn!(%error, path = %store.display(), "can't move the former member's store back");
        }
    }
    Ok(home)
}

/// Keeps the links for release 0.1.3 at the top of the data directory only while the cluster can
/// go back to that release.
pub(super) struct RollbackLinks {
    top: PathBuf,
    handle: Handle,
    /// The feature level that the directory was last made to fit.
    followed: Option<u8>,
}

impl RollbackLinks {
    pub(super) fn new(top: &Path, handle: Handle) -> Self {
        Self { top: top.to_owned(), handle, followed: None }
    }

    pub(super) fn tick(&mut self) {
        // A level is never lowered.
        if self.followed >= Some(FEATURE_LEVEL_STORES) {
            return;
        }
        // A member that has not caught up may be behind its cluster's level.
        let has_caught_up = self.handle.serves();
        let Ok(level) = self.handle.reader().feature_level() else { return };
        if self.followed == Some(level) || (level < FEATURE_LEVEL_STORES && !has_caught_up) {
            return;
        }
        self.followed = Some(level);
        if let Err(error) = member_dir::follow_feature_level(&self.top, level) {
            let error = format!("{error:#}");
            tracing::warn!(
                error,
                "can't update the links for release 0.1.3; a restart tries again"
            );
        }
    }
}

/// Preserves the files of the member in `dir` before its successor takes over. They are
/// hard-linked, so the directory is complete at every moment. An existing copy is kept instead,
/// since it holds more than the files of a successor that never caught up.
pub(super) fn keep_replaced_files(dir: &Path) {
    let bytes = REPLACED_FOLDERS.iter().map(|folder| RealVfs.bytes_in(&dir.join(folder))).sum();
    let kept = dir.join(REPLACED_FILES);
    if !keeps_replaced_files(bytes, RealVfs.free_bytes(dir)) {
        tracing::warn!(bytes, "the disk has no room to keep the replaced member's files");
    } else if !kept.exists()
        && let Err(error) = link_files(dir, &kept)
    {
        tracing::warn!(%error, path = %kept.display(), "can't keep the replaced member's files");
    }
}

fn link_files(dir: &Path, kept: &Path) -> io::Result<()> {
    let draft = kept.with_extension("new");
    if draft.exists() {
        fs::remove_dir_all(&draft)?;
    }
    let copy = |from: &Path, to: &Path| {
        fs::copy(from, to)?;
        fs::File::open(to)?.sync_all()
    };
    let fill = || {
        for folder in REPLACED_FOLDERS {
            let from = dir.join(folder);
            let to = draft.join(folder);
            RealVfs.create_dir_all(&to)?;
            let names = if from.is_dir() { RealVfs.list(&from)? } else { Vec::new() };
            for name in names.iter().filter(|it| *it != "LOCK" && from.join(it).is_file()) {
                let from = from.join(name);
                let to = to.join(name);
                // The folder may be a separate volume.
                fs::hard_link(&from, &to).or_else(|_| copy(&from, &to))?;
            }
            RealVfs.sync_dir(&to)?;
        }
        for name in ["identity", "members"] {
            copy(&dir.join(name), &draft.join(name))?;
        }
        RealVfs.sync_dir(&draft)?;
        fs::rename(&draft, kept)
    };
    fill().inspect_err(|_| _ = fs::remove_dir_all(&draft))?;
    RealVfs.sync_dir(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_replaced_files_are_kept() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path();
        fs::create_dir(dir.join("wal")).unwrap();
        for text in ["first", "second"] {
            for name in ["wal/1.wal", "identity", "members"] {
                fs::write(dir.join(name), text).unwrap();
            }
            keep_replaced_files(dir);
            fs::remove_file(dir.join("wal/1.wal")).unwrap();
        }
        assert_eq!(fs::read_to_string(dir.join("replaced-files/wal/1.wal")).unwrap(), "first");
        assert_eq!(RealVfs.bytes_in(&dir.join(REPLACED_FILES)), 15);
    }
}
