//! The log as a host needs it: the write-ahead log, or one that the program keeps elsewhere.

use std::{collections::BTreeMap, fmt, io};

use quorate_node::{GroupLog, LogError, LogRecord, LogStore};
use quorate_raft::{EntryMeta, GroupId};
use quorate_storage::{Wal, wal::PendingSync};

/// The start of the name of a file in `wal/` that stands for a log outside the data directory.
pub const EXTERNAL_LOG_MARKER: &str = "external-";

/// An open log, and the groups that it has recovered.
pub type OpenLog = (Box<dyn HostLog>, BTreeMap<GroupId, GroupLog<EntryMeta>>);

/// The log of all groups of a process.
pub trait HostLog: LogStore + fmt::Debug {
    /// The bytes written since it was opened.
    fn written_bytes(&self) -> u64;

    /// The bytes that it can write without taking more of the disk, if it knows.
    fn unused_bytes(&self) -> Option<u64> {
        None
    }

    /// Whether [`HostLog::append_overlapped`] may be used.
    fn may_overlap_syncs(&self) -> bool {
        false
    }

    /// Appends `records`, and returns a sync that can run beside later appends. With `None`, the
    /// caller syncs the log itself.
    ///
    /// # Errors
    /// As [`LogStore::append`].
    fn append_overlapped(
        &mut self,
        records: &[LogRecord<'_>],
    ) -> Result<Option<PendingSync>, LogError> {
        self.append(records).map(|()| None)
    }

    /// Takes a step toward files that hold no dropped entry; the first if it `begins`. Returns
    /// whether that was the last.
    ///
    /// # Errors
    /// After [`LogError::Full`] the log is still usable. Any other error is final.
    fn erase(&mut self, _begins: bool) -> Result<bool, LogError> {
        let source = io::ErrorKind::Unsupported.into();
        Err(LogError::Io { location: "the log".into(), what: "erase".into(), source })
    }
}

impl HostLog for Wal {
    fn written_bytes(&self) -> u64 {
        self.stats().written_bytes
    }

    fn unused_bytes(&self) -> Option<u64> {
        Some(self.unused_bytes())
    }

    fn may_overlap_syncs(&self) -> bool {
        self.may_overlap_syncs()
    }

    fn append_overlapped(
        &mut self,
        records: &[LogRecord<'_>],
    ) -> Result<Option<PendingSync>, LogError> {
        self.append_overlapped(records)
    }

    fn erase(&mut self, begins: bool) -> Result<bool, LogError> {
        if begins {
            self.begin_erasure()?;
        }
        self.continue_erasure()
    }
}
