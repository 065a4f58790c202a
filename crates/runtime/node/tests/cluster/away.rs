//! A log that the node has given away.

use quorate_node::{Entry, LogError, LogRecord, LogStore};
use quorate_raft::{EntryRange, GroupId};

/// A log that is busy with a write.
pub(crate) struct Away;

impl LogStore for Away {
    fn append(&mut self, _: &[LogRecord<'_>]) -> Result<(), LogError> {
        Err(LogError::Busy)
    }

    fn sync(&mut self) -> Result<(), LogError> {
        Err(LogError::Busy)
    }

    fn read(&mut self, _: GroupId, _: EntryRange, _: u64) -> Result<Vec<Entry>, LogError> {
        Err(LogError::Busy)
    }
}
