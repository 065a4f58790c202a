//! Writes a snapshot file under a temporary name, in bounded memory.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
    time::Instant,
};

use anyhow::{Context, anyhow};
use quorate_raft::GroupId;
use quorate_vfs::{Open, Vfs, VfsFile};

use super::file::{HEADER_BYTES, Head, PIECE_BYTES, SnapshotFile, piece_sum};
use crate::{
    FrozenState,
    fatal::{MachineCall, catch},
    reserve::FileLimit,
};

/// The pace at which a file is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    /// As fast as the disk takes it.
    Full,
    /// In small synced steps, each followed by a pause as long as it took. A sync of the log then
    /// never waits behind more than one step.
    Background,
}

impl Pace {
    fn unsynced_bytes(self) -> u64 {
        match self {
            Self::Full => 32 << 20,
            Self::Background => 256 << 10,
        }
    }

    /// Syncs a step that began at `began`.
    pub(super) fn end_step(self, file: &dyn VfsFile, began: Instant) -> io::Result<()> {
        file.sync_data()?;
        if self == Self::Background {
            thread::sleep(began.elapsed());
        }
        Ok(())
    }
}

/// Runs a state machine's writer, whose panic becomes an error.
pub(crate) fn write_frozen(state: FrozenState, to: &mut dyn Write) -> anyhow::Result<()> {
    catch(|| state.write_to(to).map_err(|error| anyhow!(error)))
}

/// A temporary name, which is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct Temporary(pub(super) Arc<dyn Vfs>, pub(super) PathBuf);

impl Temporary {
    /// Gives the file its final name, durably.
    pub(crate) fn rename(self, file: &mut SnapshotFile, to: &Path) -> anyhow::Result<()> {
        let dir = to.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let renamed = self.0.rename(&self.1, to).and_then(|()| self.0.sync_dir(dir));
        to.clone_into(&mut file.path);
        renamed.with_context(|| format!("rename {} to {}", self.1.display(), to.display()))
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        // The name is gone after a rename. Leftovers in a data directory are removed at the next
        // start.
        let _ = self.0.remove(&self.1);
    }
}

/// A file that is being written.
#[derive(Debug)]
pub(crate) struct Draft {
    file: Box<dyn VfsFile>,
    name: Temporary,
    pace: Pace,
    limit: Option<FileLimit>,
    is_cancelled: Arc<AtomicBool>,
    /// Buffered bytes, at most one piece.
    piece: Vec<u8>,
    pieces: u64,
    state_bytes: u64,
    offset: u64,
    synced: u64,
    /// The first failure, which counts even if the state machine ignores it.
    failure: Option<io::Error>,
}

impl Draft {
    /// Begins a file beside `path`.
    pub(crate) fn create(
        vfs: &Arc<dyn Vfs>,
        path: &Path,
        pace: Pace,
        is_cancelled: Arc<AtomicBool>,
    ) -> anyhow::Result<Self> {
        let path = path.with_added_extension(format!("{:016x}.partial", vfs.random()?));
        let file = vfs.open(&path, Open::CreateNew);
        Ok(Self {
            file: file.with_context(|| format!("create {}", path.display()))?,
            name: Temporary(Arc::clone(vfs), path),
            pace,
            limit: None,
            is_cancelled,
            piece: Vec::new(),
            pieces: 0,
            state_bytes: 0,
            offset: HEADER_BYTES as u64,
            synced: 0,
            failure: None,
        })
    }

    /// Keeps the file out of the log's reserve.
    pub(crate) fn within(self, limit: FileLimit) -> Self {
        Self { limit: Some(limit), ..self }
    }

    /// Writes `bytes` at the file's end.
    fn extend(&self, bytes: &[u8]) -> io::Result<()> {
        let write = || self.file.write_all_at(bytes, self.offset);
        let Some(limit) = &self.limit else { return write() };
        limit.write(bytes.len() as u64, self.offset + bytes.len() as u64, write)
    }

    /// Lets `write` write the state, and completes the file.
    pub(super) fn fill(
        mut self,
        group: GroupId,
        head: Head,
        write: impl FnOnce(&mut dyn Write) -> anyhow::Result<()>,
    ) -> anyhow::Result<(SnapshotFile, Temporary)> {
        let index = head.applied.index;
        let written = write(&mut self);
        if self.failure.is_none() {
            written.context(MachineCall::snapshot(group, index.0))?;
        }
        self.finish(head, true)
    }

    /// Completes the file, and syncs it.
    pub(crate) fn finish(
        mut self,
        head: Head,
        has_state: bool,
    ) -> anyhow::Result<(SnapshotFile, Temporary)> {
        let ended = self.end(&head, has_state);
        let Self { file, name, state_bytes, .. } = self;
        ended.with_context(|| format!("write {}", name.1.display()))?;
        let path = name.1.clone();
        let is_damaged = AtomicBool::new(false);
        Ok((SnapshotFile { head, has_state, state_bytes, file, path, is_damaged }, name))
    }

    fn end(&mut self, head: &Head, has_state: bool) -> io::Result<()> {
        self.failure.take().map_or(Ok(()), Err)?;
        if !self.piece.is_empty() {
            self.write_piece()?;
        }
        let (header, trailer) = head.encode(has_state.then_some(self.state_bytes));
        self.extend(&trailer)?;
        self.file.write_all_at(&header, 0)?;
        self.file.sync_data()
    }

    fn write_piece(&mut self) -> io::Result<()> {
        if self.is_cancelled.load(SeqCst) {
            return Err(io::Error::other("the member has ended"));
        }
        let sum = piece_sum(self.pieces, &self.piece);
        self.state_bytes += self.piece.len() as u64;
        self.piece.extend_from_slice(&sum);
        let began = Instant::now();
        self.extend(&self.piece)?;
        self.offset += self.piece.len() as u64;
        self.pieces += 1;
        self.piece.clear();
        if self.offset - self.synced >= self.pace.unsynced_bytes() {
            self.synced = self.offset;
            self.pace.end_step(&*self.file, began)?;
        }
        Ok(())
    }
}

impl Write for Draft {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.failure.is_none() && self.piece.len() == PIECE_BYTES {
            self.failure = self.write_piece().err();
        }
        if let Some(failure) = &self.failure {
            return Err(io::Error::other(failure.to_string()));
        }
        let (taken, _) = bytes.split_at(bytes.len().min(PIECE_BYTES - self.piece.len()));
        self.piece.extend_from_slice(taken);
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
