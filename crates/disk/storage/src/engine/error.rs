//! Translates redb's errors into the engine port's.

use quorate_engine::Error;

use crate::blocks::Report;

/// Combines redb's error with the block file's report. The report has the file and offset; redb
/// gives the cause only to its first caller, and "previous I/O error" to the rest.
pub(super) fn translate(error: impl Into<redb::Error>, report: &Report) -> Error {
    let location = report.location().to_owned();
    if let Some(fault) = report.first() {
        return fault.to_error();
    }
    let error = error.into();
    let text = error.to_string();
    if let redb::Error::Corrupted(what) = error {
        return Error::Corrupt { location, offset: 0, what };
    }
    if let redb::Error::Io(source) = error {
        return Error::Io { location, what: "redb".into(), source };
    }
    Error::Backend { location, what: text }
}
