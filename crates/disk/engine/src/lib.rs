//! The ordered key-value port under every replicated state machine.
//!
//! A state machine writes through [`Engine::commit`]: one atomic [`Batch`] over a few [`Table`]s, in which its own
//! applied index travels with the data. It reads through a [`View`]: an immutable picture of the last commit that
//! any thread may hold while later commits go on.
//!
//! What this crate does not know: disks, caches, revisions, Raft. The engine on disk is `quorate-storage`'s; the one in
//! memory, for tests and simulation, is [`MemoryEngine`].
//!
//! Invariants every engine keeps, and the tests of every engine check:
//! - a batch is seen whole or not at all, by views and after a crash;
//! - a view never changes;
//! - keys of one table are ordered as byte strings.

mod batch;
mod memory;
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
pub use memory::{MemoryEngine, is_empty_range};
pub use sorted_run::Write;
pub use staged::Staged;

/// A named ordered map inside an engine. The names are part of the on-disk format: never renamed, never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Table(pub &'static str);

/// How far a commit must have got when it returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Seen by later views. A crash before the next flush loses it, together with every later commit.
    Relaxed,
    /// On disk, with everything committed before it, when the call returns.
    Durable,
}

/// A range of keys as two bounds on byte strings.
pub type KeyBounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The range of all keys.
pub const ALL_KEYS: KeyBounds<'static> = (Bound::Unbounded, Bound::Unbounded);

/// Keys that differ only in so many bytes at their end are [versions](View::scan_versions) of one
/// key.
pub const VERSION_BYTES: usize = 8;

/// Makes earlier commits durable, on whichever thread calls it, while later ones go on. [`Engine::end_flush`] tells how it went.
pub type Flush = Box<dyn FnOnce() + Send>;

/// Called for each pair in a scan; [`ControlFlow::Break`] ends it.
pub type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// The same, and called without a value for a removed key that the scan had to pass.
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
    /// The next of `items`, which ascend.
    pub fn next<T>(self, items: &mut impl DoubleEndedIterator<Item = T>) -> Option<T> {
        match self {
            Self::Forward => items.next(),
            Self::Reverse => items.next_back(),
        }
    }

    /// Less for the key that comes first.
    fn compare(self, one: &[u8], other: &[u8]) -> Ordering {
        match self {
            Self::Forward => one.cmp(other),
            Self::Reverse => other.cmp(one),
        }
    }
}

/// What an engine could not do. Never retried: a node that meets one stops, loudly.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Stored bytes do not match their checksum or shape.
    #[error("{location}: corrupt at offset {offset}: {what}")]
    Corrupt {
        /// The file or table.
        location: String,
        /// Byte offset inside `location`.
        offset: u64,
        /// Which check failed.
        what: String,
    },
    /// The environment failed: a write, a sync, a full disk.
    #[error("{location}: {what}")]
    Io {
        /// The file.
        location: String,
        /// What was being done.
        what: String,
        /// The system's word.
        #[source]
        source: std::io::Error,
    },
    /// The storage library refused in a way that is neither of the above.
    #[error("{location}: {what}")]
    Backend {
        /// The file.
        location: String,
        /// The library's own text.
        what: String,
    },
}

/// An immutable picture of one commit. Cheap to share; holding one pins the space of what was deleted since.
pub trait View: Send + Sync + fmt::Debug {
    /// The value at `key`.
    ///
    /// # Errors
    /// [`Error::Corrupt`] when the stored bytes fail their check; never a wrong value.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error>;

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

    /// As [`View::scan`], for whoever must bound its work: between two pairs there may be any number of removals that wait for a flush.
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
        self.scan_with_removals(table, range, Direction::Forward, visit)
    }

    /// Which content this is; `None`: nobody can tell.
    fn version(&self) -> Option<Version> {
        None
    }

    /// The first damage that anybody has met in the store. Whoever was refused for it may not have told.
    fn damage(&self) -> Option<Error> {
        None
    }
}

/// A single-writer ordered store.
pub trait Engine: Send + fmt::Debug {
    /// Applies all of `batch`, in its order, or nothing.
    ///
    /// # Errors
    /// Any [`Error`] is final: the engine refuses all later commits.
    fn commit(&mut self, batch: Batch, durability: Durability) -> Result<(), Error>;

    /// Applies `batch` durably, and notes that the content is now a snapshot's, which `origin` names. What reads the note is
    /// the engine's own.
    ///
    /// # Errors
    /// As [`Engine::commit`].
    fn commit_snapshot(&mut self, batch: Batch, _origin: Bytes) -> Result<(), Error> {
        self.commit(batch, Durability::Durable)
    }

    /// Whether so much waits in memory that a flush should begin. If none does, a later commit waits for the disk.
    fn wants_flush(&self) -> bool {
        false
    }

    /// Begins to make all commits so far durable; waits for the flush before, if that has not ended.
    ///
    /// # Errors
    /// As [`Engine::commit`].
    fn begin_flush(&mut self) -> Result<Flush, Error> {
        self.commit(Batch::new(), Durability::Durable)?;
        Ok(Box::new(|| {}))
    }

    /// Whether every flush that was begun is done. Never waits. After `false`, ask again whenever a [`Flush`] has returned.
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

    /// How many of its views are held. An engine that is dropped while some are may leave them with errors.
    fn views_held(&self) -> usize;

    /// Bytes that the store takes on disk and, of those, the bytes that hold live data.
    ///
    /// # Errors
    /// [`Error::Io`] or [`Error::Backend`] when the store can't be asked.
    fn size_bytes(&self) -> Result<SizeBytes, Error>;

    /// Begins a copy of `tables`, which must be all that were written to. One at a time.
    ///
    /// # Errors
    /// The copy can't be made, or this kind of engine has no free space to lose. The engine goes on.
    fn rewrite(&self, _tables: &[Table]) -> Result<Box<dyn Rewrite>, Error> {
        Err(Error::Backend { location: "engine".into(), what: "it has no file to rewrite".into() })
    }

    /// How compaction stands; `None` for an engine that is not log-structured.
    fn compaction(&self) -> Option<CompactionStatus> {
        None
    }

    /// Takes in finished jobs, and gives the next step of compaction, to be run on any thread;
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

    /// Begins to replace the whole content in place; `None` if this engine cannot.
    fn begin_load(&mut self) -> Option<Box<dyn BulkLoad + '_>> {
        None
    }
}

/// How the compaction of a log-structured engine stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionStatus {
    /// 0 while flushes and compaction keep up, rising to 1000, where a commit does their work.
    pub pressure: u16,
    /// Whether a [full compaction](Engine::begin_full_compaction) is under way.
    pub is_full: bool,
    /// Bytes of replaced files that are still on disk. A job removes each after its last view.
    pub retained_bytes: u64,
}

/// New content for an engine, in bounded memory. Dropped, it changes nothing.
pub trait BulkLoad {
    /// Adds a pair. Tables come one after another, and their keys ascend strictly.
    ///
    /// # Errors
    /// The table is unknown, the key is out of order, or a write failed.
    fn put(&mut self, table: &str, key: &[u8], value: &[u8]) -> Result<(), Error>;

    /// Makes the pairs the engine's content, atomically and durably, with a note as by
    /// [`Engine::commit_snapshot`]. Older views are unchanged.
    ///
    /// # Errors
    /// As [`Engine::commit`].
    fn finish(self: Box<Self>, origin: Bytes) -> Result<(), Error>;
}

/// A copy of an engine without its free space, made in steps while the engine goes on. Dropped, it leaves nothing behind.
pub trait Rewrite: Send + fmt::Debug {
    /// Takes in a batch that the engine commits: it must be given every one. A failure is told by the next step.
    fn mirror(&mut self, batch: &Batch);

    /// Copies about `bytes` more from a view of the engine's last commit. Whether all is there, durably.
    ///
    /// # Errors
    /// Any ends the copy, and is nothing to the engine.
    fn copy(&mut self, newest: &dyn View, bytes: usize) -> Result<bool, Error>;

    /// Bytes of the keys and values that the steps so far have copied, as [`SizeBytes::in_use`] counts them.
    fn copied_bytes(&self) -> u64;

    /// As [`Engine::next_compaction`], for the copy. A failure is told by the next step.
    fn next_compaction(&mut self) -> Option<Flush> {
        None
    }

    /// Takes the engine's place, right after the last step. What the old engine commits from now on is lost.
    ///
    /// # Errors
    /// Final for both. The next start finds one of the two, whole.
    fn finish(self: Box<Self>) -> Result<Box<dyn Engine>, Error>;
}

/// Names the content of a store: views of the same version have the same pairs.
#[derive(Clone, Debug)]
pub struct Version {
    /// Which store, as long as the program runs.
    store: Weak<()>,
    /// How many commits had changed it.
    changes: u64,
}

impl Version {
    /// The content of `store`, which nobody else has for its own, after so many changes.
    pub fn new(store: &Arc<()>, changes: u64) -> Self {
        Self { store: Arc::downgrade(store), changes }
    }
}

impl PartialEq for Version {
    fn eq(&self, other: &Self) -> bool {
        Weak::ptr_eq(&self.store, &other.store) && self.changes == other.changes
    }
}

/// How large a store is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SizeBytes {
    /// Space taken on disk (in memory for [`MemoryEngine`]).
    pub total: u64,
    /// Space in use by live data. What is replaced or removed may count until the next flush.
    pub in_use: u64,
    /// Memory that only older views keep.
    pub pinned: u64,
}
