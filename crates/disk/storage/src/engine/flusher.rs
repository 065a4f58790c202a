//! Hands a frozen memtable to the first thread that comes to write it: a background job, or the
//! engine itself if it cannot wait.

use std::sync::{Arc, Mutex, PoisonError, TryLockError};

use quorate_engine::{Batch, Error, Flush, Write};

use super::state_file::{Flushed, StateFile};

/// The engine's handle. Dropping it waits for a running flush and closes the file, even if jobs
/// have not run yet.
#[derive(Debug)]
pub(super) struct Flusher {
    desk: Arc<Mutex<Desk>>,
    location: String,
}

/// Locked for as long as a flush takes.
#[derive(Debug, Default)]
struct Desk {
    file: Option<StateFile>,
    frozen: Option<Batch>,
    done: Option<Result<Flushed, Error>>,
}

impl Desk {
    fn work(&mut self) {
        if let (Some(file), Some(frozen)) = (&mut self.file, self.frozen.take()) {
            let tables = frozen.tables().map(|table| (table.0, frozen.writes(table).collect()));
            self.done = Some(file.write(tables));
        }
    }
}

impl Flusher {
    pub(super) fn new(file: StateFile, location: String) -> Self {
        let desk = Desk { file: Some(file), ..Desk::default() };
        Self { desk: Arc::new(Mutex::new(desk)), location }
    }

    /// Queues a memtable. The previous flush's result must have been taken. A late job writes the
    /// next memtable, or nothing.
    pub(super) fn begin(&self, frozen: Batch) -> Flush {
        self.desk.lock().unwrap_or_else(PoisonError::into_inner).frozen = Some(frozen);
        let desk = Arc::clone(&self.desk);
        Box::new(move || {
            if let Ok(mut desk) = desk.lock() {
                desk.work();
            }
        })
    }

    /// The outcome, if there is one by now.
    pub(super) fn poll(&self) -> Result<Option<Flushed>, Error> {
        match self.desk.try_lock() {
            Ok(mut desk) => desk.done.take().transpose(),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Poisoned(_)) => Err(self.panicked()),
        }
    }

    /// Waits for the outcome, and does the work if no job has begun to. `None` only if there was
    /// nothing to flush.
    pub(super) fn finish(&self) -> Result<Option<Flushed>, Error> {
        let mut desk = self.desk.lock().map_err(|_| self.panicked())?;
        desk.work();
        desk.done.take().transpose()
    }

    /// Writes on this thread, while no flush is under way.
    pub(super) fn write_now(
        &self,
        table: &str,
        writes: Vec<Write<'_>>,
    ) -> Result<Option<Flushed>, Error> {
        let mut desk = self.desk.lock().map_err(|_| self.panicked())?;
        desk.file.as_mut().map(|file| file.write(std::iter::once((table, writes)))).transpose()
    }

    fn panicked(&self) -> Error {
        Error::Backend { location: self.location.clone(), what: "a flush panicked".into() }
    }
}

impl Drop for Flusher {
    fn drop(&mut self) {
        *self.desk.lock().unwrap_or_else(PoisonError::into_inner) = Desk::default();
    }
}
