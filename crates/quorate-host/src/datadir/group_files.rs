//! Where the groups' states are in the data directory, and that nothing stays of groups that are gone.
//!
//! | In the data directory | What |
//! |---|---|
//! | `state/` | the state of the [first group](crate::SYSTEM_GROUP) |
//! | `groups/N/` | the state of group `N` |
//! | `groups/N.group` | says that there is, or was, such a state: empty |
//! | `groups/N.removed` | says that group `N` was removed: empty |
//!
//! `N.group` is durable before the state is begun, and goes after it. So after a crash, whatever the log knows nothing of is found and
//! removed: a group that had promised nothing yet, and may be made again, or one that was removed.
//!
//! `N.removed` is durable before the node forgets the group, and stays, as `TiKV` keeps a tombstone of each peer that was removed: what
//! the group had promised here is forgotten, so no other may speak under its id. The empty directory `groups/N/` stays as well.

use std::{
    io,
    path::{Path, PathBuf},
};

use quorate_engine::Error;
use quorate_raft::GroupId;
use quorate_storage::{
    StateDir,
    vfs::{Open, Vfs},
};

use super::DataDirError;

/// The group that every process has: the one whose state is in `state/`.
pub const SYSTEM_GROUP: GroupId = GroupId(0);

/// There is, or was, a state of the group.
const MADE: &str = ".group";
/// The group was removed.
const REMOVED: &str = ".removed";

/// Where a group's state is.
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

/// Puts an empty file there, durably.
fn put(vfs: &dyn Vfs, mark: &Path) -> io::Result<()> {
    let groups = mark.parent().unwrap_or(mark);
    vfs.create_dir_all(groups)?;
    vfs.open(mark, Open::Create)?;
    vfs.sync_dir(groups)
}

/// There is going to be a state of this group, and nothing is left of an earlier one.
pub(crate) fn make(vfs: &dyn Vfs, data_dir: &Path, group: GroupId) -> Result<(), DataDirError> {
    let mark = mark(data_dir, group, MADE);
    put(vfs, &mark).map_err(DataDirError::io("make", &mark))?;
    clear(vfs, data_dir, group)
}

/// A group is about to be removed: no other gets its id, whatever happens next. If the log does not forget it after all, it is here as
/// before.
pub(crate) fn retire(vfs: &dyn Vfs, data_dir: &Path, group: GroupId) -> Result<(), DataDirError> {
    let mark = mark(data_dir, group, REMOVED);
    put(vfs, &mark).map_err(DataDirError::io("make", &mark))
}

/// Nothing stays of a group. The mark goes when that is durable: a power cut may bring names back.
pub(crate) fn remove(vfs: &dyn Vfs, data_dir: &Path, group: GroupId) -> Result<(), DataDirError> {
    let (state, mark) = (state(data_dir, group), mark(data_dir, group, MADE));
    clear(vfs, data_dir, group)?;
    unless_missing(vfs.sync_dir(&state)).map_err(DataDirError::io("sync", &state))?;
    unless_missing(vfs.remove(&mark)).map_err(DataDirError::io("remove", &mark))
}

/// Removes the state of a group, unless somebody has it open.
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

/// Nothing stays of groups that are not known, but the ids of those that were removed: these. What can't be removed keeps nobody from
/// starting: the next start tries again, and whoever makes the group.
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
            tracing::warn!(error = format!("{error:#}"), "something stays of group {group}");
        }
    }
    Ok(marked(REMOVED).collect())
}

#[cfg(test)]
mod tests {
    use quorate_storage::{
        EngineConfig,
        vfs::{CrashStyle, MemoryVfs},
    };

    use super::*;

    /// The names of what there is of groups, after a crash and a start that knows of none.
    fn left(vfs: &MemoryVfs, style: CrashStyle, call: u64) -> Vec<PathBuf> {
        let crashed = vfs.crashed_copy(style, call);
        tidy(&crashed, Path::new("data"), |_| false).unwrap();
        let paths = crashed.files().into_iter().map(|(path, _)| path);
        paths.filter(|path| path.starts_with("data/groups")).collect()
    }

    /// One that somebody still had open, or a full disk, once kept all groups from starting.
    #[test]
    fn what_can_not_be_removed_keeps_nobody_from_starting() {
        let vfs = std::sync::Arc::new(MemoryVfs::new());
        let (data, group) = (Path::new("data"), GroupId(7));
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
    fn nothing_stays_of_a_group_that_is_not_known_after_a_crash() {
        let vfs = std::sync::Arc::new(MemoryVfs::new());
        vfs.create_dir_all(Path::new("data")).unwrap();
        let (data, group) = (Path::new("data"), GroupId(7));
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
