//! The failures of a backup, a restore or an import.

use std::io;

use crate::{DataSpace, UnfinishedRestore};

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why a backup, a restore or an import fails.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file or directory cannot be used.
    #[error("{what}")]
    Io {
        /// The operation that failed.
        what: String,
        /// The system's error.
        #[source]
        source: io::Error,
    },
    /// A file cannot be encrypted or decrypted.
    #[error(transparent)]
    Encryption(#[from] quorate_age::Error),
    /// The file does not begin as a backup of regions.
    #[error("this is no backup of regions; `quorate backup` reads those of etcd's keys")]
    NotABackup,
    /// The file is of a version that this program does not know.
    #[error("the backup was written by a later version: its format is {0}, at offset 8")]
    NewerFormat(u32),
    /// The file ends before its last frame does.
    #[error("the backup is incomplete: it ends at offset {0}, before its last frame")]
    Incomplete(u64),
    /// A checksum is wrong, or a frame breaks the format's rules.
    #[error("the backup is damaged at offset {offset}: {what}")]
    Damaged {
        /// The frame's offset in the file.
        offset: u64,
        /// The rule that the frame breaks.
        what: &'static str,
    },
    /// A frame is missing, repeated or moved.
    #[error("the backup is out of order at offset {offset}: frame {found} in place of {expected}")]
    OutOfOrder {
        /// The frame's offset in the file.
        offset: u64,
        /// The number that belongs there.
        expected: u64,
        /// The number that it has.
        found: u64,
    },
    /// A call of the archive's target has failed.
    #[error(transparent)]
    Target(#[from] quorate_archive_target::Error),
    /// An object of the archive cannot be used.
    #[error("the object {name} {what}")]
    Object {
        /// Its name in the target.
        name: String,
        /// The problem.
        what: &'static str,
    },
    /// An increment of the archive would be larger than this many bytes.
    #[error("the changes since the last increment have more than {0} bytes")]
    TooManyChanges(usize),
    /// A round of the archive must end below an open transaction.
    #[error("an open transaction may commit at timestamp {earliest_commit}")]
    Held {
        /// The earliest timestamp at which it may commit.
        earliest_commit: u64,
        /// The cluster's `tikv-gc-life-time`, if the store has named it.
        gc_life_time_ms: Option<u64>,
    },
    /// An increment of the archive would hold a part of a restore.
    #[error("a restore or an import has begun or ended in the cluster")]
    Restoring,
    /// A region's leader does not serve the archive.
    #[error(
        "a store of an earlier release leads a region: upgrade all stores, or set \
         --archive-regions=false until then"
    )]
    EarlierStore(#[source] quorate_tikv_client::Error),
    /// The file is not the one that was checked.
    #[error("the backup was replaced while it was in use")]
    Changed,
    /// A request to the cluster has failed.
    #[error(transparent)]
    Request(#[from] quorate_tikv_client::Error),
    /// The cluster or its data does not allow the operation.
    #[error("{0}")]
    Refused(String),
    /// Garbage collection has passed the timestamp that is read at.
    #[error("the safe point {safe_point} has passed timestamp {timestamp}, at which keys are read")]
    Collected {
        /// The timestamp.
        timestamp: u64,
        /// The safe point.
        safe_point: u64,
    },
    /// The cluster to read holds a part of a restore.
    #[error("the cluster holds only a part of its data: {0}")]
    Unfinished(UnfinishedRestore),
    /// The cluster to write holds a part of another restore.
    #[error("{0}; run that again, or set all keys of the cluster aside with --start-over")]
    OtherRestore(UnfinishedRestore),
    /// The cluster to write has keys.
    #[error("the cluster is not empty: it has the {space} key \"{}\"", key.escape_ascii())]
    NotEmpty {
        /// The key's space.
        space: DataSpace,
        /// The first key.
        key: Vec<u8>,
    },
    /// The cluster does not hold what was written.
    #[error(
        "verification failed: the {space} key \"{}\" {what}. Stop all clients of the cluster, and \
         run this again with --start-over",
        key.escape_ascii()
    )]
    Mismatch {
        /// The key's space.
        space: DataSpace,
        /// The first key that differs.
        key: Vec<u8>,
        /// The kind of difference.
        what: &'static str,
    },
}

/// Wraps an I/O error with the operation that failed.
pub(crate) fn during(what: impl Into<String>) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Io { what: what.into(), source }
}
