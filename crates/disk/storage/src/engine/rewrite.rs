//! Online defragmentation: copies the file without its free space while the engine keeps running.
//!
//! Pairs are copied in key order, each step from the newest commit, and every commit goes to both
//! files. So a key has its newest value in the copy whether it was written before the copy passed
//! it or after. A table is copied only up to its last key at the start, so the copy finishes
//! however fast new keys are written.
//!
//! The durability order is that of a snapshot: the whole copy, then its name.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use quorate_engine::{Batch, Direction, Durability, Engine, Error, Rewrite, Table, View};

use super::{RedbEngine, StateDir, state_dir::REWRITTEN_NAME};

/// The copy is synced after this many bytes, so that no single sync is long: writes wait for each.
const UNSYNCED_BYTES_MAX: usize = 1 << 20;

/// A copy in progress.
#[derive(Debug)]
pub(super) struct FileRewrite {
    engine: RedbEngine,
    /// The tables that are left, each with its last key; the last of them is being copied.
    tables: Vec<(Table, Vec<u8>)>,
    /// The position at which copying that table resumes.
    next: Bound<Bytes>,
    copied_bytes: u64,
    unsynced_bytes: usize,
    failure: Option<Error>,
    /// Dropped after the engine.
    leftover: Leftover,
}

/// Removes a copy that has not become the state.
#[derive(Debug)]
struct Leftover(StateDir);

impl Drop for Leftover {
    fn drop(&mut self) {
        // A leftover file is removed by the next rewrite, or at the next start.
        let _ = self.0.remove_if_there(REWRITTEN_NAME);
    }
}

impl FileRewrite {
    pub(super) fn begin(dir: &StateDir, old: &RedbEngine, all: &[Table]) -> Result<Self, Error> {
        let view = old.view()?;
        let mut tables = Vec::new();
        for table in all {
            view.scan(
                *table,
                (Bound::Unbounded, Bound::Unbounded),
                Direction::Reverse,
                &mut |last, _| {
                    tables.push((*table, last.to_vec()));
                    ControlFlow::Break(())
                },
            )?;
        }
        dir.remove_if_there(REWRITTEN_NAME)?;
        let leftover = Leftover(dir.clone());
        let mut engine = dir.build(REWRITTEN_NAME)?;
        if let Some(head) = old.installed_snapshot()? {
            engine.note_installed(&head);
        }
        Ok(Self {
            engine,
            tables,
            next: Bound::Unbounded,
            copied_bytes: 0,
            unsynced_bytes: 0,
            failure: None,
            leftover,
        })
    }

    /// Reads the next pairs of the current table.
    fn read(&mut self, newest: &dyn View, bytes_max: usize) -> Result<Batch, Error> {
        let mut batch = Batch::new();
        let mut bytes = 0;
        let Some((table, last)) = self.tables.last() else { return Ok(batch) };
        let from = std::mem::replace(&mut self.next, Bound::Unbounded);
        let range = (from.as_ref().map(|key| &**key), Bound::Included(last.as_slice()));
        newest.scan(*table, range, Direction::Forward, &mut |key, value| {
            batch.put(*table, key, value);
            bytes += key.len() + value.len();
            if bytes < bytes_max {
                return ControlFlow::Continue(());
            }
            self.next = Bound::Excluded(Bytes::copy_from_slice(key));
            ControlFlow::Break(())
        })?;
        if self.next == Bound::Unbounded {
            self.tables.pop();
        }
        self.copied_bytes += bytes as u64;
        self.unsynced_bytes += bytes;
        Ok(batch)
    }
}

impl Rewrite for FileRewrite {
    fn mirror(&mut self, batch: &Batch) {
        if self.failure.is_none() {
            self.failure = self.engine.commit(batch.clone(), Durability::Relaxed).err();
        }
    }

    fn copy(&mut self, newest: &dyn View, bytes: usize) -> Result<bool, Error> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let batch = self.read(newest, bytes)?;
        let is_whole = self.tables.is_empty();
        let durability = if is_whole || self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            self.unsynced_bytes = 0;
            Durability::Durable
        } else {
            Durability::Relaxed
        };
        self.engine.commit(batch, durability)?;
        Ok(is_whole)
    }

    fn copied_bytes(&self) -> u64 {
        self.copied_bytes
    }

    fn finish(self: Box<Self>) -> Result<Box<dyn Engine>, Error> {
        let Self { engine, leftover, .. } = *self;
        drop(engine);
        leftover.0.switch(REWRITTEN_NAME)?;
        Ok(Box::new(leftover.0.open_engine()?))
    }
}
