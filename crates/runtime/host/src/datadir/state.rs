//! Opens the state directory of one group.

use std::{io, path::Path, sync::Arc};

use quorate_engine::{Engine, Error, MemoryEngine};
use quorate_raft::{EntryId, Index, Membership, SnapshotMeta, Term};
use quorate_storage::{EngineConfig, StateDir, snapshot::SnapshotHead};
use quorate_vfs::{Vfs, VfsLock, forward_vfs};

use super::DataDirError;
use crate::snapshot::read_head;

/// A group's open state.
#[derive(Debug)]
pub struct OpenState {
    /// Its directory.
    pub dir: StateDir,
    /// Its storage engine.
    pub engine: Box<dyn Engine>,
    /// The snapshot from which the state began, if any.
    pub installed: Option<SnapshotMeta>,
}

/// Opens the engine in a state directory that is locked.
pub type OpenEngine = fn(&StateDir) -> Result<Box<dyn Engine>, Error>;

pub(crate) fn open_redb(dir: &StateDir) -> Result<Box<dyn Engine>, Error> {
    Ok(Box::new(dir.open_redb()?))
}

pub(crate) fn open_state(
    vfs: &Arc<dyn Vfs>,
    path: &Path,
    config: EngineConfig,
) -> Result<OpenState, DataDirError> {
    open_state_of(vfs, path, config, open_redb, None)
}

/// A file system on which a lock holds no descriptor, and keeps nobody out.
#[derive(Debug)]
struct Unlocked(Arc<dyn Vfs>);

#[derive(Debug)]
struct NoLock;

impl VfsLock for NoLock {}

impl Vfs for Unlocked {
    forward_vfs!(self => self.0; open, create_dir_all, list, rename, remove, sync_dir, random, free_bytes);

    fn lock(&self, _: &Path) -> io::Result<Box<dyn VfsLock>> {
        Ok(Box::new(NoLock))
    }
}

/// Opens a state directory that only receives snapshots. Its engine is empty and has no file. The
/// log's lock keeps other processes out, so a thousand of these need no descriptor.
pub(crate) fn open_bare_state(
    vfs: &Arc<dyn Vfs>,
    path: &Path,
    config: EngineConfig,
) -> Result<OpenState, DataDirError> {
    let dir = StateDir::lock_bare(Arc::new(Unlocked(Arc::clone(vfs))), path, config)
        .map_err(|source| DataDirError::State { action: "open the state".to_owned(), source })?;
    Ok(OpenState { dir, engine: Box::new(MemoryEngine::new()), installed: None })
}

/// Opens the first group's state directory for a program that keeps its states itself. With
/// `uses_redb` its engine is opened, which may hold a snapshot. Otherwise a new one gets a marker,
/// and an existing engine is neither read nor changed.
pub(crate) fn open_first_bare_state(
    vfs: &Arc<dyn Vfs>,
    path: &Path,
    config: EngineConfig,
    uses_redb: bool,
    first: Option<Membership>,
) -> Result<OpenState, DataDirError> {
    let unopened = |source| DataDirError::State { action: "open the state".to_owned(), source };
    if uses_redb {
        let open = |dir: &StateDir| dir.unmark_no_engine().and_then(|()| open_redb(dir));
        return open_state_of(vfs, path, config, open, first);
    }
    let state = open_bare_state(vfs, path, config)?;
    state.dir.mark_no_engine().map_err(unopened)?;
    Ok(state)
}

/// Releases with a fixed membership left it out of a snapshot's head, which was empty or held only
/// the state's size. Such a snapshot has the `first` membership.
pub(crate) fn open_state_of(
    vfs: &Arc<dyn Vfs>,
    path: &Path,
    config: EngineConfig,
    open: impl FnOnce(&StateDir) -> Result<Box<dyn Engine>, Error>,
    first: Option<Membership>,
) -> Result<OpenState, DataDirError> {
    let unopened = |source| DataDirError::State { action: "open the state".to_owned(), source };
    let dir = StateDir::lock(Arc::clone(vfs), path, config).map_err(unopened)?;
    let engine = open(&dir).map_err(unopened)?;
    let installed =
        engine.view().and_then(|view| dir.installed_snapshot(&*view)).map_err(unopened)?;
    let read = |head: SnapshotHead| {
        let last = EntryId { term: Term(head.term), index: Index(head.index) };
        let first = first.filter(|_| [0, size_of::<u64>()].contains(&head.header.len()));
        first
            .map(|membership| SnapshotMeta { last, membership })
            .or_else(|| read_head(&head))
            .ok_or_else(|| DataDirError::SnapshotWithoutMembers(path.to_owned()))
    };
    let installed = installed.map(read).transpose()?;
    Ok(OpenState { dir, engine, installed })
}

#[cfg(test)]
mod tests {
    use quorate_engine::Batch;
    use quorate_raft::NodeId;
    use quorate_vfs::MemoryVfs;

    use super::*;

    #[test]
    fn snapshot_head_without_members_gets_the_first_membership() {
        let path = Path::new("state");
        let config = EngineConfig::default();
        let membership = Membership::of_voters([NodeId(1), NodeId(2)]);
        let last = EntryId { term: Term(3), index: Index(40) };
        for (header_bytes, is_known) in [(0, true), (8, true), (9, false)] {
            let vfs: Arc<dyn Vfs> = Arc::new(MemoryVfs::new());
            let origin = [&40_u64.to_le_bytes()[..], &3_u64.to_le_bytes(), &vec![7; header_bytes]];
            let mut state = open_state(&vfs, path, config).unwrap();
            state.engine.commit_snapshot(Batch::new(), origin.concat().into()).unwrap();
            drop(state);
            let found = open_state_of(&vfs, path, config, open_redb, Some(membership.clone()));
            let expected = is_known.then(|| SnapshotMeta { last, membership: membership.clone() });
            assert_eq!(found.ok().and_then(|state| state.installed), expected, "{header_bytes}");
        }
    }
}
