//! The Raft log in a program's own storage, in place of the built-in write-ahead log.
//!
//! `adapter` turns Raft's records into checksummed bytes, and `binding` ties a storage to one data
//! directory. The bytes are in `docs/formats/library.md`.

mod adapter;
mod binding;
mod memory;
mod reader;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    ops::Range,
    panic::{RefUnwindSafe, UnwindSafe},
    sync::Arc,
};

pub(crate) use self::binding::open;
pub use self::memory::MemoryLog;
pub(crate) use self::reader::LogReader;
use crate::{BoxError, Config};

/// Storage for the Raft logs of one member's groups. Give it to [`Config::log_storage`], and test
/// it with `quorate_testkit::check_log_storage`.
///
/// It holds entries by group and index, and a few small values by name. Both are opaque bytes with
/// the library's checksums. Indexes fit an `i64`, and a group's indexes have no gaps. Calls come
/// one at a time, and may block. Any error ends the member.
pub trait LogStorage: Send + 'static {
    /// Makes the changes in order, **atomically and durably**: after a crash the storage holds all
    /// of them or none, and all of them once this has returned. Votes and acknowledgements rest on
    /// that.
    fn write(&mut self, changes: Vec<LogChange>) -> Result<(), BoxError>;

    /// Returns the entries that `group` has within `indexes`, in order. It stops after the entry
    /// with which their sizes reach `bytes_max`, which is not 0.
    fn read(
        &mut self,
        group: u64,
        indexes: Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<Vec<u8>>, BoxError>;

    /// Returns all named values, in any order.
    fn values(&mut self) -> Result<Vec<(String, Vec<u8>)>, BoxError>;
}

/// One change of a [`LogStorage`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogChange {
    /// Adds entries right after a group's last one, or anywhere if it has none.
    Append {
        /// The group.
        group: u64,
        /// The index of the first entry.
        first: u64,
        /// The entries, at least one.
        entries: Vec<Vec<u8>>,
    },
    /// Deletes a group's oldest entries, its newest, or all.
    Delete {
        /// The group.
        group: u64,
        /// The indexes of the entries, at least one.
        indexes: Range<u64>,
    },
    /// Stores, replaces or deletes a named value.
    Set {
        /// The name, in ASCII.
        name: String,
        /// The new value; `None` deletes it.
        value: Option<Vec<u8>>,
    },
}

type Open = dyn Fn() -> Result<Box<dyn LogStorage>, BoxError> + Send + Sync;

/// A program's function that opens its storage.
#[derive(Clone)]
pub(crate) struct Opener(Arc<Open>);

// `Config` promises these traits. A start in which the function panics has no further effect.
impl UnwindSafe for Opener {}
impl RefUnwindSafe for Opener {}

impl fmt::Debug for Opener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Opener")
    }
}

impl Config {
    /// Keeps the log in the storage that `open` returns at the start, instead of the built-in
    /// write-ahead log. The member drops it when it stops. Snapshots and the member's identity stay
    /// in the data directory.
    ///
    /// The storage must be empty at first. A log that the directory already has, as after a
    /// restore, is moved into it. From then on the two belong together, and the member starts with
    /// no other. It is not [replaced automatically](Self::replace_if_damaged).
    #[must_use]
    pub fn log_storage<S: LogStorage>(
        mut self,
        open: impl Fn() -> Result<S, BoxError> + Send + Sync + 'static,
    ) -> Self {
        self.log_storage = Some(Opener(Arc::new(move || Ok(Box::new(open()?)))));
        self
    }
}
