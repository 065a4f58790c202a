//! Records which batches are durable. The log shares this with its overlapped syncs, which end on
//! other threads and in any order.
//!
//! Invariants:
//! - A batch is confirmed only by a successful sync that began after its write. An overlapped sync
//!   also waits for all earlier ones: its handle may be younger than their failure.
//! - A batch is marked before it is confirmed, and nothing is confirmed after a failure.

use std::{
    collections::VecDeque,
    path::Path,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Instant,
};

use quorate_node::LogError;
use quorate_vfs::{VfsFile, VfsLock};

use super::{
    SyncObserver, error,
    marks::{Mark, Marks},
};

/// The durable prefix of the log, and the syncs that will extend it.
#[derive(Debug)]
pub(super) struct Ledger {
    /// The last confirmed batch. It changes only under the lock of `state`.
    synced: AtomicU64,
    has_failed: AtomicBool,
    state: Mutex<State>,
    /// The directory stays locked until the last sync has ended, since that writes a mark.
    _lock: Box<dyn VfsLock>,
}

#[derive(Debug)]
struct State {
    marks: Marks,
    /// The overlapped syncs from the oldest running one on, each with whether it has succeeded.
    overlapped: VecDeque<(Mark, bool)>,
    /// The handles that no sync uses, each with its segment's number.
    idle_handles: Vec<(u64, Box<dyn VfsFile>)>,
}

impl Ledger {
    /// The ledger of a log whose batches up to `synced` are durable.
    pub(super) fn new(marks: Marks, lock: Box<dyn VfsLock>, synced: u64) -> Self {
        let state = State { marks, overlapped: VecDeque::new(), idle_handles: Vec::new() };
        Self { synced: synced.into(), has_failed: false.into(), state: state.into(), _lock: lock }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The last batch that is known to be durable.
    pub(super) fn synced(&self) -> u64 {
        self.synced.load(SeqCst)
    }

    /// Whether a sync or the write of a mark has failed.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.load(SeqCst)
    }

    /// Syncs a segment's `file`, and records a failure.
    pub(super) fn sync(
        &self,
        file: &dyn VfsFile,
        path: &Path,
        observer: Option<&SyncObserver>,
    ) -> Result<(), LogError> {
        let started = observer.map(|observer| (observer, Instant::now()));
        file.sync_data().map_err(|source| self.fail(error::io(path, "sync", source)))?;
        if let Some((observer, started)) = started {
            observer.observe(started.elapsed());
        }
        Ok(())
    }

    fn fail(&self, error: LogError) -> LogError {
        self.has_failed.store(true, SeqCst);
        error
    }

    pub(super) fn sync_marks(&self) -> Result<(), LogError> {
        self.state().marks.sync()
    }

    /// Confirms the batches up to `mark`, after a sync through the segment's own handle. That one
    /// is older than all their writes, so it need not wait for overlapped syncs.
    pub(super) fn confirm(&self, mark: &Mark, path: &Path) -> Result<(), LogError> {
        self.advance(&self.state(), mark, path)
    }

    fn advance(&self, state: &State, mark: &Mark, path: &Path) -> Result<(), LogError> {
        if self.has_failed() {
            return Err(error::failed_before(path));
        }
        if mark.batch > self.synced() {
            state.marks.write(mark).map_err(|error| self.fail(error))?;
            self.synced.store(mark.batch, SeqCst);
        }
        Ok(())
    }

    /// Takes an idle handle of `segment`, and closes those of other segments.
    pub(super) fn take_handle(&self, segment: u64) -> Option<Box<dyn VfsFile>> {
        let mut state = self.state();
        state.idle_handles.retain(|(of, _)| *of == segment);
        state.idle_handles.pop().map(|(_, handle)| handle)
    }

    /// Closes the idle handles, which would keep a removed segment's space in use.
    pub(super) fn close_handles(&self) {
        self.state().idle_handles.clear();
    }

    /// Registers the overlapped sync of the newest batch.
    pub(super) fn begin(&self, mark: Mark) {
        self.state().overlapped.push_back((mark, false));
    }

    /// Records that the overlapped sync for `mark` has succeeded through `handle`. Returns the last
    /// durable batch.
    pub(super) fn end(
        &self,
        mark: &Mark,
        handle: Box<dyn VfsFile>,
        path: &Path,
    ) -> Result<u64, LogError> {
        let mut state = self.state();
        // A sync that the log's own has overtaken may be of a retired segment.
        if mark.batch > self.synced() {
            state.idle_handles.push((mark.segment, handle));
        }
        for (of, has_succeeded) in &mut state.overlapped {
            *has_succeeded |= of == mark;
        }
        let count = state.overlapped.iter().take_while(|(_, has_succeeded)| *has_succeeded).count();
        let newest = state.overlapped.drain(..count).next_back();
        if let Some((newest, _)) = newest {
            self.advance(&state, &newest, path)?;
        }
        Ok(self.synced())
    }
}
