//! The directories of the groups' states, and their removal.
//!
//! | In the data directory | Content |
//! |---|---|
//! | `state/` | the state of the [first group](crate::SYSTEM_GROUP) |
//! | `groups/N/` | the state of group `N` |
//! | `groups/N.group` | empty marker: such a state exists or existed |
//! | `groups/N.removed` | empty tombstone: group `N` was removed |
//!
//! `N.group` is durable before the state is created, and is removed after it. So after a crash,
//! every state that the log does not know is found and removed. It belongs to a removed group, or
//! to one that had not voted or acknowledged yet and may be created again.
//!
//! `N.removed` is durable before the node forgets the group, and stays, like `TiKV`'s tombstone of
//! a removed peer: the group's votes and acknowledgements are forgotten, so no other group may use
//! its id. The empty directory `groups/N/` stays too. A successor or a forced cluster in the same
//! directory has cast none of those votes, and may drop the tombstones. So may a replica with a new
//! id of its own.

use std::{
    io,
    path::{Path, PathBuf},
};

use quorate_engine::Error;
use quorate_raft::GroupId;
use quorate_storage::StateDir;
use quorate_vfs::{Open, Vfs};

use super::DataDirError;

/// The group that every process has. Its state is in `state/`.
pub const SYSTEM_GROUP: GroupId = GroupId(0);

/// The suffix of the marker that a group's state exists or existed.
const MADE: &str = ".group";
/// The suffix of a group's tombstone.
const REMOVED: &str = ".removed";

/// The directory of a group's state.
pub(crate) fn state(data_dir: &Path, group: GroupId) -> PathBuf {
    if group == SYSTEM_GROUP {
        data_dir.join("state")
    } else {
        data_dir.join("groups").join(group.0.to_string())
    }
}

fn mark(data_dir: &Path, group: GroupId, suffix: &str) -> PathBuf {
    data_dir.join("groups").join(format!("{}{suffix}", group.0))
}

/// Creates an empty file durably.
fn put(vfs: &dyn Vfs, mark: &Path) -> io::Result<()> {
    let groups = mark.parent().unwrap_or(mark);
    vfs.create_dir_all(groups)?;
    vfs.open(mark, Open::Create)?;
    vfs.sync_dir(groups)
}

/// Marks a group as having a state, and removes the files of an earlier one.
pub(crate) fn make(vfs: &dyn Vfs, data_dir: &Path, group: GroupId) -> Result<(), DataDirError> {
    let mark = mark(data_dir, group, MADE);
    put(vfs, &mark).map_err(DataDirError::io("make", &mark))?;
    clear(vfs, data_dir, group)
}

/// Writes the tombstone of a group, so that no other group gets its id. If the log then does not
/// forget the group, the group continues as before.
pub(crate) fn retire(vfs: &dyn Vfs, data_dir: &Path, group: GroupId) -> Result<(), DataDirError> {
    let mark = mark(data_dir, group, REMOVED);
    put(vfs, &mark).map_err(DataDirError::io("make", &mark))
}

/// Removes the tombstones of `groups` durably.
pub(crate) fn drop_tombstones(
    vfs: &dyn Vfs,
    data_dir: &Path,
    groups: &[GroupId],
) -> Result<(), DataDirError> {
    for group in groups {
        let mark = mark(data_dir, *group, REMOVED);
        unless_missing(vfs.remove(&mark)).map_err(DataDirError::io("remove", &mark))?;
    }
    let dir = data_dir.join("groups");
    vfs.sync_dir(&dir).map_err(DataDirError::io("sync", &dir))
}

/// Removes a group's state. The marker goes only when the removal is durable, because a power cut
/// may bring files back.
pub(crate) fn remove(vfs: &dyn Vfs, data_dir: &Path, group: GroupId) -> Result<(), DataDirError> {
    let state = state(data_dir, group);
    let mark = mark(data_dir, group, MADE);
    clear(vfs, data_dir, group)?;
    unless_missing(vfs.sync_dir(&state)).map_err(DataDirError::io("sync", &state))?;
    unless_missing(vfs.remove(&mark)).map_err(DataDirError::io("remove", &mark))
}

/// Removes the state of a group, unless it is open.
fn clear(vfs: &dyn Vfs, data_dir: &Path, group: GroupId) -> Result<(), DataDirError> {
    match StateDir::remove_all(vfs, &state(data_dir, group)) {
        Err(Error::Io { source, .. }) if source.kind() == io::ErrorKind::WouldBlock => {
            Err(DataDirError::Group {
                action: format!("remove the state of group {group}"),
                source: crate::Error::InUse,
            })
        }
        cleared => cleared.map_err(DataDirError::OldState),
    }
}

fn unless_missing(done: io::Result<()>) -> io::Result<()> {
    match done {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Removes the states of unknown groups, and returns the ids that have tombstones. A failed removal
/// does not stop the start: the next start tries again, and so does creating the group.
pub(crate) fn tidy(
    vfs: &dyn Vfs,
    data_dir: &Path,
    is_known: impl Fn(GroupId) -> bool,
) -> Result<Vec<GroupId>, DataDirError> {
    let groups = data_dir.join("groups");
    let names = match vfs.list(&groups) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed.map_err(DataDirError::io("list", &groups))?,
    };
    let marked = |suffix: &'static str| {
        let group = move |name: &String| name.strip_suffix(suffix)?.parse().ok().map(GroupId);
        names.iter().filter_map(group)
    };
    for group in marked(MADE).filter(|group| !is_known(*group)) {
        if let Err(error) = remove(vfs, data_dir, group) {
            let error = error.into_anyhow();
            tracing::warn!(
                error = format!("{error:#}"),
                "failed to remove the files of group {group}"
            );
        }
    }
    Ok(marked(REMOVED).collect())
}

#[cfg(test)]
mod tests {
    use quorate_storage::EngineConfig;
    use quorate_vfs::{CrashStyle, MemoryVfs};

    use super::*;

    /// The files under `groups/` after a crash and a start that knows no group.
    fn left(vfs: &MemoryVfs, style: CrashStyle, call: u64) -> Vec<PathBuf> {
        let crashed = vfs.crashed_copy(style, call);
        tidy(&crashed, Path::new("data"), |_| false).unwrap();
        let paths = crashed.files().into_iter().map(|(path, _)| path);
        paths.filter(|path| path.starts_with("data/groups")).collect()
    }

    /// An open state or a full disk must not keep the other groups from starting.
    #[test]
    fn unremovable_state_does_not_stop_the_start() {
        let vfs = std::sync::Arc::new(MemoryVfs::new());
        let data = Path::new("data");
        let group = GroupId(7);
        make(&*vfs, data, group).unwrap();
        retire(&*vfs, data, GroupId(3)).unwrap();
        let state = state(data, group);
        let open = StateDir::open(vfs.clone(), &state, EngineConfig::default()).unwrap();
        let is_marked = || vfs.files().iter().any(|(path, _)| path.ends_with("groups/7.group"));
        assert_eq!(tidy(&*vfs, data, |_| false).unwrap(), [GroupId(3)]);
        assert!(is_marked());
        drop(open);
        assert_eq!(tidy(&*vfs, data, |_| false).unwrap(), [GroupId(3)]);
        assert!(!is_marked());
    }

    #[test]
    fn unknown_group_is_removed_after_a_crash() {
        let vfs = std::sync::Arc::new(MemoryVfs::new());
        vfs.create_dir_all(Path::new("data")).unwrap();
        let data = Path::new("data");
        let group = GroupId(7);
        make(&*vfs, data, group).unwrap();
        let opened =
            StateDir::open(vfs.clone(), &state(data, group), EngineConfig::default()).unwrap();
        for style in CrashStyle::ALL {
            assert_eq!(left(&vfs, style, 1), [] as [PathBuf; 0], "{style:?}");
        }
        drop(opened);
        tidy(&*vfs, data, |known| known == group).unwrap();
        assert!(vfs.files().iter().any(|(path, _)| path.ends_with("groups/7/state")));
        remove(&*vfs, data, group).unwrap();
        for (style, call) in
            CrashStyle::ALL.into_iter().flat_map(|style| (0..20).map(move |call| (style, call)))
        {
            assert_eq!(left(&vfs, style, call), [] as [PathBuf; 0], "{style:?} {call}");
        }
    }
}
