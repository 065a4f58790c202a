//! Snapshot errors.

use std::{io, path::Path};

use quorate_vfs::{UNREADABLE_SECTOR, unreadable_at};

/// An error in sending, receiving or installing a snapshot.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// A chunk is damaged or not the one expected. Nothing changed: ask for chunk `expected` again.
    #[error("snapshot chunk refused, {expected} is expected: {what}")]
    Refused {
        /// The sequence number that is wanted.
        expected: u64,
        /// The problem with the chunk.
        what: String,
    },
    /// The chunks are intact but do not form a valid snapshot. It must be resent from the start.
    #[error("{location}: corrupt at offset {offset}: {what}")]
    Corrupt {
        /// The file, or `stream`.
        location: String,
        /// Byte offset inside it.
        offset: u64,
        /// The check that failed.
        what: String,
    },
    /// A later release wrote the file. It is not corrupt.
    #[error(
        "{location}: unknown version of the snapshot format: it says {found} at offset {offset}, and this program reads 1 to 2"
    )]
    UnknownVersion {
        /// The file.
        location: String,
        /// The version that it names.
        found: u32,
        /// The byte offset of the version field.
        offset: usize,
    },
    /// The snapshot is incomplete.
    #[error("the snapshot is not complete: chunk {expected} is missing")]
    Incomplete {
        /// The first missing chunk.
        expected: u64,
    },
    /// An I/O error.
    #[error("{location}: {what}")]
    Io {
        /// The file.
        location: String,
        /// The operation that failed.
        what: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The engine that is read or built failed.
    #[error(transparent)]
    Engine(#[from] quorate_engine::Error),
}

impl SnapshotError {
    /// For `map_err`: doing `what` with `path` failed.
    pub(crate) fn io<'a>(path: &'a Path, what: &'a str) -> impl FnOnce(io::Error) -> Self + 'a {
        move |source| {
            let location = path.display().to_string();
            match unreadable_at(&source) {
                Some(offset) => Self::Corrupt { location, offset, what: UNREADABLE_SECTOR.into() },
                None => Self::Io { location, what: what.to_owned(), source },
            }
        }
    }
}
