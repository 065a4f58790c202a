//! Creates a data directory from a state, as if its member had installed a snapshot. This is how a
//! backup becomes a member.
//!
//! The marker file `restoring` is durable before anything else is created, and is removed when
//! everything else is durable. No member starts while it exists, and the next bootstrap removes the
//! partial files. So a crash leaves either a complete member or a marked directory.
//!
//! The log begins after the state, so a member that joins later receives a snapshot.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_engine::Engine;
use quorate_node::{LogRecord, LogStore};
use quorate_raft::{EntryId, GroupId, HardState, Membership, NodeId, SnapshotMeta, Term};
use quorate_storage::{EngineConfig, Wal, WalConfig};
use quorate_vfs::{Open, Vfs, VfsLock};

use super::{
    DataDirError, Identity, SYSTEM_GROUP,
    directory::{self, DataDir, IDENTITY_FILE},
    group_files, members_file, open_first_bare_state, open_state, replacement,
};

const MARK_FILE: &str = "restoring";
/// The first segment holds a record for each group. The member creates later segments with its
/// configured size.
const FIRST_SEGMENT_BYTES: u64 = 64 << 10;

/// A data directory that is being created from a state.
#[derive(Debug)]
pub struct Bootstrap {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    least_term: Term,
    learners: BTreeSet<NodeId>,
    _held: Box<dyn VfsLock>,
}

impl Bootstrap {
    /// Whether a bootstrap of `dir` was begun and not finished.
    ///
    /// # Errors
    /// The disk failed.
    pub fn is_unfinished(vfs: &dyn Vfs, dir: &Path) -> Result<bool, DataDirError> {
        Ok(directory::list(vfs, dir)?.iter().any(|name| name == MARK_FILE))
    }

    /// Begins a bootstrap of `dir`, and returns the empty engine of its first group.
    ///
    /// # Errors
    /// The directory holds a member or part of one, another process is using it, or the disk
    /// failed.
    pub fn begin(vfs: &Arc<dyn Vfs>, dir: &Path) -> Result<(Self, Box<dyn Engine>), DataDirError> {
        let this = Self::clear(vfs, dir)?;
        let state =
            open_state(vfs, &group_files::state(dir, SYSTEM_GROUP), EngineConfig::default())?;
        Ok((this, state.engine))
    }

    /// As [`begin`](Self::begin), for a program that keeps its states itself.
    ///
    /// # Errors
    /// As [`begin`](Self::begin).
    pub fn begin_bare(vfs: &Arc<dyn Vfs>, dir: &Path) -> Result<Self, DataDirError> {
        let this = Self::clear(vfs, dir)?;
        let path = group_files::state(dir, SYSTEM_GROUP);
        open_first_bare_state(vfs, &path, EngineConfig::default(), false, None).map(|_| this)
    }

    fn clear(vfs: &Arc<dyn Vfs>, dir: &Path) -> Result<Self, DataDirError> {
        let held = mark(&**vfs, dir)?;
        let identity = dir.join(IDENTITY_FILE);
        match vfs.remove(&identity) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed.map_err(DataDirError::io("remove", &identity))?,
        }
        replacement::clear(&**vfs, dir, || Ok(true))?;
        Ok(Self {
            vfs: Arc::clone(vfs),
            dir: dir.to_owned(),
            least_term: Term(0),
            learners: BTreeSet::new(),
            _held: held,
        })
    }

    /// Has the member begin in this term, if its last entry has a lower one.
    #[must_use]
    pub fn in_term(self, least_term: Term) -> Self {
        Self { least_term, ..self }
    }

    /// Has the cluster begin with these learners beside the identity's voters.
    #[must_use]
    pub fn with_learners(self, learners: BTreeSet<NodeId>) -> Self {
        Self { learners, ..self }
    }

    /// Gives the directory to `identity`. The engine must durably hold the state after the entry
    /// `last`.
    ///
    /// # Errors
    /// The disk failed.
    pub fn finish(self, identity: &Identity, last: EntryId) -> Result<(), DataDirError> {
        self.finish_groups(identity, &[(SYSTEM_GROUP, last)])
    }

    /// As [`finish`](Self::finish), for the first group and further ones, each with the last entry
    /// of its state. The program stores the further groups' states by itself.
    ///
    /// # Errors
    /// The disk failed.
    pub fn finish_groups(
        self,
        identity: &Identity,
        groups: &[(GroupId, EntryId)],
    ) -> Result<(), DataDirError> {
        let Self { vfs, dir, .. } = &self;
        let number = vfs.random().map_err(DataDirError::Random)?;
        members_file::open(&**vfs, dir, identity.me, true, || number)?;
        let config = WalConfig { segment_bytes: FIRST_SEGMENT_BYTES, ..WalConfig::default() };
        let (mut log, _) =
            Wal::open(Arc::clone(vfs), &dir.join("wal"), config).map_err(DataDirError::NewLog)?;
        for &(group, last) in groups {
            if group != SYSTEM_GROUP {
                group_files::make(&**vfs, dir, group)?;
            }
            let term = last.term.max(self.least_term);
            let hard_state = HardState { term, vote: None, commit: last.index };
            let membership =
                Membership { learners: self.learners.clone(), ..identity.membership() };
            let snapshot = &SnapshotMeta { last, membership };
            log.append(&[LogRecord::Install { group, hard_state, snapshot }])
                .map_err(DataDirError::NewLog)?;
        }
        log.sync().map_err(DataDirError::NewLog)?;
        DataDir::look(vfs, dir)?.claim(identity, None)?;
        let mark = dir.join(MARK_FILE);
        let removed = vfs.remove(&mark).and_then(|()| vfs.sync_dir(dir));
        removed.map_err(DataDirError::io("remove", &mark))
    }
}

/// Marks a directory that holds no member, and locks other bootstraps out of it.
fn mark(vfs: &dyn Vfs, dir: &Path) -> Result<Box<dyn VfsLock>, DataDirError> {
    // Keeps a member from starting between the check and the marker.
    let _log = replacement::lock(vfs, dir)?;
    let has = |part: &Path, is_members: fn(&str) -> bool| {
        directory::list(vfs, part).map(|names| names.iter().any(|name| is_members(name)))
    };
    let is_used = has(dir, |name| name == IDENTITY_FILE)?
        || has(&dir.join("wal"), |name| name != replacement::LOCK_FILE)?
        || has(&group_files::state(dir, SYSTEM_GROUP), |_| true)?;
    if is_used && !Bootstrap::is_unfinished(vfs, dir)? {
        return Err(DataDirError::NotEmpty(dir.to_owned()));
    }
    let mark = dir.join(MARK_FILE);
    let made = vfs.open(&mark, Open::Create).and_then(|_| vfs.sync_dir(dir));
    made.map_err(DataDirError::io("make", &mark))?;
    vfs.lock(&mark).map_err(DataDirError::io("another process is restoring into", dir))
}
