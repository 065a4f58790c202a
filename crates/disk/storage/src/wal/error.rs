//! Constructors for the log's errors, which name the operation, the location and the value.

use std::{io, path::Path};

use quorate_node::LogError;

use super::format::{self, Flaw, UNKNOWN_VERSION, VERSION, VERSION_LEAST, VERSION_OFFSET};
use quorate_vfs::{UNREADABLE_SECTOR, unreadable_at};

/// `what` failed on the file or directory at `path`.
pub(super) fn io(path: &Path, what: &str, source: io::Error) -> LogError {
    if let Some(offset) = unreadable_at(&source) {
        return corrupt(path, offset, UNREADABLE_SECTOR);
    }
    LogError::Io { location: path.display().to_string(), what: what.to_owned(), source }
}

/// The log at `path` refuses a call after a failure.
pub(super) fn failed_before(path: &Path) -> LogError {
    io(path, "use the log", io::Error::other("an earlier write or sync failed, which is final"))
}

/// The bytes at `offset` of the file at `path` fail a check.
pub(super) fn corrupt(path: &Path, offset: u64, what: impl Into<String>) -> LogError {
    LogError::Corrupt { location: path.display().to_string(), offset, what: what.into() }
}

/// The header of the segment at `path`, which starts with `image`, can't be used.
pub(super) fn header(path: &Path, image: &[u8], flaw: Flaw) -> LogError {
    if let Some(found) = format::version(image).filter(|_| flaw == UNKNOWN_VERSION) {
        let what = format!(
            "{flaw}: it says {found} at offset {VERSION_OFFSET}, and this program reads {VERSION_LEAST} to {VERSION}"
        );
        return io(path, &what, io::ErrorKind::Unsupported.into());
    }
    corrupt(path, 0, flaw)
}

/// The error for a failed allocation of `needed_bytes` at `path`: `Full` if the disk is full,
/// otherwise an I/O error.
pub(super) fn no_room(path: &Path, needed_bytes: u64, source: io::Error) -> LogError {
    if source.kind() == io::ErrorKind::StorageFull {
        LogError::Full { location: path.display().to_string(), needed_bytes }
    } else {
        io(path, "reserve room", source)
    }
}
