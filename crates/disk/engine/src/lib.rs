//! The ordered key-value port under every replicated state machine.
//!
//! A state machine writes through [`Engine::commit`]: one atomic [`Batch`] over a few [`Table`]s,
//! which holds its applied index together with the data. It reads through a [`View`]: an immutable
//! snapshot of the last commit that any thread may hold during later commits.
//!
//! This crate knows nothing of disks, caches, revisions or Raft. The engine on disk is
//! `quorate-storage`'s; the one in memory, for tests and simulation, is [`MemoryEngine`].
//!
//! Invariants every engine keeps, and the tests of every engine check:
//! - a batch is atomic, for views and across a crash;
//! - a view never changes;
//! - keys of one table are ordered as byte strings.

mod batch;
mod files;
mod memory;
mod range;
mod replicated;
mod seeking;
mod sorted_run;
mod staged;

use std::{
    cmp::Ordering,
    fmt,
    ops::{Bound, ControlFlow},
    sync::{Arc, Weak},
};

pub use batch::Batch;
use bytes::Bytes;
pub use files::{ExportLimits, FileExport, FileImport, IMPORTED_SUFFIX};
pub use memory::{MemoryEngine, is_empty_range};
pub use range::TableRange;
pub use replicated::{
    Carry, PROTECTION_PREFIX, ReplicatedRows, RowMap, assert_carried, protection_key, protections,
};
pub use seeking::{Advance, SeekVisitor};
pub use sorted_run::{PackedRun, Write};
pub use staged::Staged;

/// A named ordered map inside an engine. The names are part of the on-disk format: never renamed,
/// never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Table(pub &'static str);

impl Table {
    /// The same as `==`, which calls `memcmp`. Equal names usually have one address, and others
    /// differ in their length or first byte.
    #[inline]
    pub fn is(self, other: Self) -> bool {
        let one = self.0.as_bytes();
        let other = other.0.as_bytes();
        one.len() == other.len()
            && (one.as_ptr() == other.as_ptr() || (one.first() == other.first() && one == other))
    }

    /// Whether it is one of `tables`.
    #[inline]
    pub fn is_among(self, tables: &[Self]) -> bool {
        tables.iter().any(|other| self.is(*other))
    }
}

/// The durability that a commit has when it returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Seen by later views. A crash before the next flush loses it, together with every later
    /// commit.
    Relaxed,
    /// On disk, with everything committed before it, when the call returns.
    Durable,
}

/// A range of keys as two bounds on byte strings.
pub type KeyBounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The range of all keys.
pub const ALL_KEYS: KeyBounds<'static> = (Bound::Unbounded, Bound::Unbounded);

/// Keys that differ only in this many trailing bytes are [versions](View::scan_versions) of one
/// key.
pub const VERSION_BYTES: usize = 8;

/// A job that makes earlier commits durable, on any thread, while later commits continue.
/// [`Engine::end_flush`] reports the result.
pub type Flush = Box<dyn FnOnce() + Send>;

/// Called for each pair in a scan; [`ControlFlow::Break`] ends it.
pub type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// A visitor that is also called, without a value, for each tombstone that the scan passes.
pub type WriteVisitor<'a> = dyn FnMut(&[u8], Option<&[u8]>) -> ControlFlow<()> + 'a;

/// The order in which a scan visits keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Smallest key first.
    Forward,
    /// Largest key first.
    Reverse,
}

impl Direction {
    /// The next of the ascending `items`, in this direction.
    pub fn next<T>(self, items: &mut impl DoubleEndedIterator<Item = T>) -> Option<T> {
        match self {
            Self::Forward => items.next(),
            Self::Reverse => items.next_back(),
        }
    }

    /// Compares keys in scan order.
    fn compare(self, one: &[u8], other: &[u8]) -> Ordering {
        match self {
            Self::Forward => one.cmp(other),
            Self::Reverse => other.cmp(one),
        }
    }
}

/// An engine error. It is never retried: the node reports it and stops.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Stored bytes fail their checksum or are malformed.
    #[error("{location}: corrupt at offset {offset}: {what}")]
    Corrupt {
        /// The file or table.
        location: String,
        /// Byte offset inside `location`.
        offset: u64,
        /// The check that failed.
        what: String,
    },
    /// An I/O error: a failed write or sync, or a full disk.
    #[error("{location}: {what}")]
    Io {
        /// The file.
        location: String,
        /// The operation that failed.
        what: String,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
    /// Any other error of the storage library.
    #[error("{location}: {what}")]
    Backend {
        /// The file.
        location: String,
        /// The library's own text.
        what: String,
    },
}

/// An immutable snapshot of one commit. Cheap to share; holding one pins the space of what was
/// deleted since.
pub trait View: Send + Sync + fmt::Debug {
    /// The value at `key`.
    ///
    /// # Errors
    /// [`Error::Corrupt`] when the stored bytes fail their check; never a wrong value.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error>;

    /// The value at each of `keys`, which ascend and are likely to exist. An engine may merge and
    /// overlap their reads. The values may share buffers of up to three times their total size, so
    /// a caller that keeps only some of them for long should copy those.
    ///
    /// # Errors
    /// As [`View::get`].
    fn get_sorted(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>, Error> {
        keys.iter().map(|key| self.get(table, key)).collect()
    }

    /// Announces lookups of these keys, or [scans of their versions](View::scan_versions), so that
    /// their reads from the disk can overlap. An engine takes only as many keys as pay off.
    fn prefetch(&self, _table: Table, _keys: &mut dyn Iterator<Item = Vec<u8>>) {}

    /// Visits the pairs in `range` in `direction` order until the visitor breaks.
    ///
    /// # Errors
    /// As [`View::get`].
    fn scan(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error>;

    /// As [`View::scan`], forward, for a slice of one pass over much data. An engine may read ahead
    /// from the start, and keep its cache for other reads.
    ///
    /// # Errors
    /// As [`View::get`].
    fn scan_once(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        self.scan(table, range, Direction::Forward, visit)
    }

    /// As [`View::scan`], for callers that must bound their work: any number of unflushed
    /// tombstones may lie between two pairs.
    ///
    /// # Errors
    /// As [`View::get`].
    fn scan_with_removals(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut WriteVisitor<'_>,
    ) -> Result<(), Error> {
        self.scan(table, range, direction, &mut |key, value| visit(key, Some(value)))
    }

    /// As [`View::scan_with_removals`], forward, but the visitor may skip ahead. A seek over a few
    /// keys costs little more than a step.
    ///
    /// # Errors
    /// As [`View::get`].
    fn scan_seeking(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        visit: &mut SeekVisitor<'_>,
    ) -> Result<(), Error> {
        seeking::scan_by_reopening(self, table, range, visit)
    }

    /// As [`View::scan_seeking`], for a table whose keys are a *stem* and then a version of
    /// [`VERSION_BYTES`]. The scan visits each stem's first entry that is not below `version`, be
    /// that a removal. The stem's other keys may be left out, or be visited although they are
    /// removed. An engine then need not read a key's history.
    ///
    /// # Errors
    /// As [`View::get`].
    fn scan_newest(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        _version: [u8; VERSION_BYTES],
        visit: &mut SeekVisitor<'_>,
    ) -> Result<(), Error> {
        self.scan_seeking(table, range, visit)
    }

    /// As [`View::scan_with_removals`], forward, for a range whose stored keys all differ from its
    /// lower bound only in their last [`VERSION_BYTES`]. An engine may then skip files by their
    /// filters.
    ///
    /// # Errors
    /// As [`View::get`].
    fn scan_versions(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        visit: &mut WriteVisitor<'_>,
    ) -> Result<(), Error> {
        self.scan_versions_in(table, range, Direction::Forward, visit)
    }

    /// As [`View::scan_versions`], in either direction.
    ///
    /// # Errors
    /// As [`View::get`].
    fn scan_versions_in(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut WriteVisitor<'_>,
    ) -> Result<(), Error> {
        self.scan_with_removals(table, range, direction, visit)
    }

    /// The version of this content; `None` if unknown.
    fn version(&self) -> Option<Version> {
        None
    }

    /// The first corruption that any reader has met in the store. That reader may not have reported
    /// it.
    fn damage(&self) -> Option<Error> {
        None
    }

    /// The key ranges of that corruption, if [`Engine::replace_range`] can repair them. Each
    /// table's ranges ascend.
    fn damaged_ranges(&self) -> Vec<TableRange> {
        Vec::new()
    }

    /// The files that hold `tables` in this view; `None` if the engine cannot give them, or knows
    /// of damage. Never waits for the disk.
    ///
    /// # Errors
    /// The files exceed the limit already, or an earlier export could not read one to its end.
    fn export_files(
        &self,
        _tables: &[Table],
        _limits: ExportLimits,
    ) -> Result<Option<Box<dyn FileExport>>, Error> {
        Ok(None)
    }
}

/// A single-writer ordered store.
pub trait Engine: Send + fmt::Debug {
    /// Applies all of `batch`, in its order, or nothing.
    ///
    /// # Errors
    /// Any [`Error`] is fatal: the engine refuses all later commits.
    fn commit(&mut self, batch: Batch, durability: Durability) -> Result<(), Error>;

    /// As [`Engine::commit`]. For some tables, `replaced` has the bytes of the stored keys and
    /// values that `batch` overwrites or removes, so that an engine that counts them need not read
    /// them. On success `batch` is empty, and may have kept memory for its next writes.
    ///
    /// # Errors
    /// As [`Engine::commit`].
    fn commit_replacing(
        &mut self,
        batch: &mut Batch,
        _replaced: &[(Table, u64)],
        durability: Durability,
    ) -> Result<(), Error> {
        self.commit(std::mem::take(batch), durability)
    }

    /// Makes the next commit, which must be relaxed, a *part* of a change that is too large for
    /// memory. Views show a part at once, but a crash keeps it only together with the next commit
    /// that is no part, and no flush makes it durable before that.
    ///
    /// Returns false if this engine cannot. The caller then commits the whole change at once.
    fn begin_part(&mut self) -> bool {
        false
    }

    /// Applies `batch` durably, and records that the content is now that of the snapshot that
    /// `origin` names. Reading the record back is specific to each engine.
    ///
    /// # Errors
    /// As [`Engine::commit`].
    fn commit_snapshot(&mut self, batch: Batch, _origin: Bytes) -> Result<(), Error> {
        self.commit(batch, Durability::Durable)
    }

    /// Whether enough is buffered in memory that a flush should begin. Without one, a later commit
    /// waits for the disk.
    fn wants_flush(&self) -> bool {
        false
    }

    /// Begins to make all commits so far durable; first waits for a previous flush that is still
    /// running.
    ///
    /// # Errors
    /// As [`Engine::commit`].
    fn begin_flush(&mut self) -> Result<Flush, Error> {
        self.commit(Batch::new(), Durability::Durable)?;
        Ok(Box::new(|| {}))
    }

    /// Whether every flush that was begun is done. Never blocks. After `false`, poll again whenever
    /// a [`Flush`] has returned.
    ///
    /// # Errors
    /// As [`Engine::commit`]: the flush failed.
    fn end_flush(&mut self) -> Result<bool, Error> {
        Ok(true)
    }

    /// A view of everything committed so far.
    ///
    /// # Errors
    /// [`Error::Io`] or [`Error::Backend`] when the store can't be read.
    fn view(&self) -> Result<Arc<dyn View>, Error>;

    /// The number of its views that are still held. If the engine is dropped meanwhile, they may
    /// return errors.
    fn views_held(&self) -> usize;

    /// Bytes that the store takes on disk and, of those, the bytes that hold live data.
    ///
    /// # Errors
    /// [`Error::Io`] or [`Error::Backend`] when the store can't be queried.
    fn size_bytes(&self) -> Result<SizeBytes, Error>;

    /// Begins a copy of `tables`, which must be all that were written to. One at a time.
    ///
    /// # Errors
    /// The copy can't be made, or this kind of engine has no free space to reclaim. The engine is
    /// unaffected.
    fn rewrite(&self, _tables: &[Table]) -> Result<Box<dyn Rewrite>, Error> {
        Err(Error::Backend { location: "engine".into(), what: "it has no file to rewrite".into() })
    }

    /// The status of compaction; `None` for an engine that is not log-structured.
    fn compaction(&self) -> Option<CompactionStatus> {
        None
    }

    /// Collects finished jobs, and returns the next step of compaction, to be run on any thread;
    /// `None` while one is under way or none is due.
    ///
    /// # Errors
    /// As [`Engine::commit`]: a job failed.
    fn next_compaction(&mut self) -> Result<Option<Flush>, Error> {
        Ok(None)
    }

    /// Makes the next steps of compaction drop all that was deleted or overwritten before the last
    /// flush.
    fn begin_full_compaction(&mut self) {}

    /// Repairs damage in one atomic, durable step: removes all of `range` without reading it, and
    /// applies `batch`, which has the rows that it held. The size of the live data stays.
    ///
    /// # Errors
    /// As [`Engine::commit`]; or this kind of engine cannot.
    fn replace_range(&mut self, _range: &TableRange, _batch: Batch) -> Result<(), Error> {
        Err(Error::Backend { location: "engine".into(), what: "it repairs no range".into() })
    }

    /// Begins to replace the whole content in place; `None` if this engine cannot.
    fn begin_load(&mut self) -> Option<Box<dyn BulkLoad + '_>> {
        None
    }

    /// Makes the files that a [`FileImport`] has put into this engine's directory its whole
    /// content, as [`BulkLoad::finish`] does with pairs.
    ///
    /// # Errors
    /// As [`Engine::commit`]; or this kind of engine has no such files.
    fn adopt_files(&mut self, _listing: &[u8], _origin: Bytes) -> Result<(), Error> {
        Err(Error::Backend { location: "engine".into(), what: "it has no table files".into() })
    }
}

/// The compaction status of a log-structured engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionStatus {
    /// 0 while flushes and compaction keep up, rising to 1000, where a commit does their work.
    pub pressure: u16,
    /// Whether a [full compaction](Engine::begin_full_compaction) is under way.
    pub is_full: bool,
    /// Bytes of replaced files that are still on disk. A job removes each after its last view.
    pub retained_bytes: u64,
}

/// New content for an engine, in bounded memory. Dropping it changes nothing.
pub trait BulkLoad {
    /// Adds a pair. Tables come one after another, and their keys ascend strictly.
    ///
    /// # Errors
    /// The table is unknown, the key is out of order, or a write failed.
    fn put(&mut self, table: &str, key: &[u8], value: &[u8]) -> Result<(), Error>;

    /// Makes the pairs the engine's content, atomically and durably, and records `origin` like
    /// [`Engine::commit_snapshot`]. Older views are unchanged.
    ///
    /// # Errors
    /// As [`Engine::commit`].
    fn finish(self: Box<Self>, origin: Bytes) -> Result<(), Error>;
}

/// An online copy of an engine without its free space, made in steps. Dropping it removes the copy.
pub trait Rewrite: Send + fmt::Debug {
    /// Mirrors a batch that the engine commits; every batch must be passed here. The next step
    /// reports a failure.
    fn mirror(&mut self, batch: &Batch);

    /// Copies about `bytes` more from a view of the engine's last commit. Returns whether the copy
    /// is complete and durable.
    ///
    /// # Errors
    /// Any error ends the copy, and does not affect the engine.
    fn copy(&mut self, newest: &dyn View, bytes: usize) -> Result<bool, Error>;

    /// Bytes of the keys and values that the steps so far have copied, as [`SizeBytes::in_use`]
    /// counts them.
    fn copied_bytes(&self) -> u64;

    /// As [`Engine::next_compaction`], for the copy. The next step reports a failure.
    fn next_compaction(&mut self) -> Option<Flush> {
        None
    }

    /// Replaces the engine; call it right after the last step. Later commits to the old engine are
    /// lost.
    ///
    /// # Errors
    /// An error is fatal for both engines. The next start finds one of the two intact.
    fn finish(self: Box<Self>) -> Result<Box<dyn Engine>, Error>;
}

/// Identifies the content of a store: views of the same version have the same pairs.
#[derive(Clone, Debug)]
pub struct Version {
    /// The store's identity within this process.
    store: Weak<()>,
    /// The number of commits that had changed it.
    changes: u64,
}

impl Version {
    /// The version of `store` after `changes` commits. No other store may use the same `Arc`.
    pub fn new(store: &Arc<()>, changes: u64) -> Self {
        Self { store: Arc::downgrade(store), changes }
    }
}

impl PartialEq for Version {
    fn eq(&self, other: &Self) -> bool {
        Weak::ptr_eq(&self.store, &other.store) && self.changes == other.changes
    }
}

/// The size of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SizeBytes {
    /// Space taken on disk (in memory for [`MemoryEngine`]).
    pub total: u64,
    /// Space in use by live data. Replaced or removed data may count until the next flush.
    pub in_use: u64,
    /// Memory that only older views keep.
    pub pinned: u64,
}
