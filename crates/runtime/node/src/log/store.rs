//! The log port: the interface to the write-ahead log that all groups of a node share.
//!
//! [`LogStore`] states the order of durability that the driver must keep. This module knows no
//! files, segments or checksums: the log on disk is in `quorate-storage`, and the one in memory is
//! [`MemoryLogStore`](crate::MemoryLogStore).

use std::io;

use bytes::Bytes;
use quorate_raft::{EntryMeta, EntryRange, GroupId, HardState, Index, SnapshotMeta};

/// One log entry with its content.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Entry {
    /// The metadata that the Raft core sees.
    pub meta: EntryMeta,
    /// Its content, encoded once and shared by log, wire and state machine.
    #[cfg_attr(feature = "serde", serde(with = "crate::serde_base64"))]
    pub payload: Bytes,
}

/// One record of one group. After a crash, a prefix of the records of a call survives.
#[derive(Clone, Copy, Debug)]
pub enum LogRecord<'a> {
    /// Hard state and entries, together or not at all.
    Save {
        /// The group.
        group: GroupId,
        /// The hard state, when it changed.
        hard_state: Option<HardState>,
        /// Position of the first of `entries`; they replace everything from here on. Names the
        /// position after the last entry when `entries` is empty: nothing is replaced then.
        first: Index,
        /// The entries.
        entries: &'a [Entry],
    },
    /// A snapshot replaces the log, which is now empty and starts after `snapshot.last`. The state
    /// machine's copy of the snapshot must be durable before this is appended.
    Install {
        /// The group.
        group: GroupId,
        /// The hard state that goes with it.
        hard_state: HardState,
        /// The snapshot's metadata.
        snapshot: &'a SnapshotMeta,
    },
    /// Entries up to `base.last` may be dropped: they are applied and durable in the state machine.
    /// An empty `base.last` starts a group and records its first membership.
    Compacted {
        /// The group.
        group: GroupId,
        /// The new start of the log, and the membership there.
        base: &'a SnapshotMeta,
    },
    /// The group is removed and the log drops all of it. Later records with its id start a new
    /// group. Its state machine's files may be deleted only once this is durable.
    Removed {
        /// The group.
        group: GroupId,
    },
}

impl LogRecord<'_> {
    /// The group it belongs to.
    pub fn group(&self) -> GroupId {
        match self {
            Self::Save { group, .. }
            | Self::Install { group, .. }
            | Self::Compacted { group, .. }
            | Self::Removed { group } => *group,
        }
    }
}

/// An error of a log.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// Stored bytes fail their check.
    #[error("{location}: corrupt at offset {offset}: {what}")]
    Corrupt {
        /// The file.
        location: String,
        /// Byte offset in it.
        offset: u64,
        /// The check that failed.
        what: String,
    },
    /// The environment failed.
    #[error("{location}: {what}")]
    Io {
        /// The file.
        location: String,
        /// The operation.
        what: String,
        /// The system's error.
        #[source]
        source: io::Error,
    },
    /// No space is left for the log.
    #[error("{location}: no space left: {needed_bytes} bytes more were needed")]
    Full {
        /// The file or directory.
        location: String,
        /// The requested size, in bytes.
        needed_bytes: u64,
    },
    /// The entries are being read, or will be after the current operation; a read never blocks on
    /// the disk. A round follows when they are ready: retry then.
    #[error("the log is busy")]
    Busy,
    /// The log holds no such entry: it was dropped or never appended.
    #[error("group {group}: entry {index} is not in the log")]
    Unavailable {
        /// The group.
        group: GroupId,
        /// The index.
        index: Index,
    },
}

/// A durable log shared by all groups of a node.
///
/// The driver appends all records of a round in one call, syncs once, and only then reports them
/// durable to the core and sends the messages that wait for them.
pub trait LogStore: Send {
    /// Writes `records` in their order with one write. They are durable after the next good
    /// [`LogStore::sync`].
    ///
    /// # Errors
    /// Any error is final for the process: how much was written is not known.
    fn append(&mut self, records: &[LogRecord<'_>]) -> Result<(), LogError>;

    /// Makes everything appended durable.
    ///
    /// # Errors
    /// Any error is final: what was appended since the last good sync may be lost.
    fn sync(&mut self) -> Result<(), LogError>;

    /// Entries of `range` from its first on, as many as fit into `bytes_max` bytes of content but
    /// at least one.
    ///
    /// # Errors
    /// [`LogError::Unavailable`] if the first entry is missing; [`LogError::Corrupt`] rather than a
    /// wrong entry; [`LogError::Busy`] while it is still being read.
    fn read(
        &mut self,
        group: GroupId,
        range: EntryRange,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, LogError>;
}
