//! The errors of backups, restores and imports. The texts are written for operators.

use std::{io, path::PathBuf};

use quorate_host::DataDirError;
use quorate_node::LogError;

/// The advice for an etcd log that holds an entry that only etcd can apply.
const REMEDY: &str =
    "start etcd once more, without clients, put and delete one key, and stop it with SIGTERM";

/// An error of a parser, the disk or a caller's function.
pub(crate) type Cause = Box<dyn std::error::Error + Send + Sync>;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// The error of a backup, restore or import.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The backup at this path does not end with a hash.
    #[error(
        "snapshot missing hash but --skip-hash-check=false: {} is cut short, or was copied from a \
         data directory",
        .0.display()
    )]
    HashMissing(PathBuf),
    /// A backup's content does not match its hash.
    #[error("expected sha256 {expected}, got {found}: {} is damaged", path.display())]
    HashDiffers {
        /// The backup.
        path: PathBuf,
        /// The stored hash, in hexadecimal.
        expected: String,
        /// The hash of the content, in hexadecimal.
        found: String,
    },
    /// A new backup does not restore to the state that it was taken of.
    #[error("the backup restores to {found}, and the member has {expected}")]
    VerificationFailed {
        /// The revision and hashes of the member's state.
        expected: String,
        /// The revision and hashes of the restored state.
        found: String,
    },
    /// The backup was abandoned because the disk hung.
    #[error("the backup was abandoned because the disk hung")]
    GivenUp,
    /// A restore into this directory was interrupted.
    #[error("a restore into {} was not finished", .0.display())]
    RestoreUnfinished(PathBuf),
    /// This directory holds no member.
    #[error("{} holds no member of Quorate", .0.display())]
    NoMember(PathBuf),
    /// This directory holds a witness.
    #[error("{} holds a witness, which has no data", .0.display())]
    Witness(PathBuf),
    /// The state in this directory does not continue in its log.
    #[error("the state and the log in {} don't belong together", .0.display())]
    StateAndLogDiffer(PathBuf),
    /// A stopped member has yet to apply a compaction or a snapshot, so its files keep old values.
    #[error(
        "deleted values may still be on disk: the member was stopped before it had applied its \
         log; start it, and run quorate ctl defrag"
    )]
    CompactionUnapplied,
    /// A voter of etcd has this id, which is reserved here.
    #[error("no voter can have the id {0:x}")]
    ReservedId(u64),
    /// The member of etcd with this id is a learner, or was removed.
    #[error("member {0:x} is not a voter of its cluster")]
    NotAVoter(u64),
    /// The entry of etcd's log with this index changes a key twice.
    #[error("entry {0} of etcd's log changes a key twice, and the database lacks it: {REMEDY}")]
    KeyChangedTwice(u64),
    /// An entry of etcd's log is not applied, and only etcd can apply it.
    #[error("entry {index} of etcd's log is not in its database, and {why}: {REMEDY}")]
    Unapplied {
        /// The entry's index.
        index: u64,
        /// A description of what the entry does.
        why: String,
    },
    /// An operation failed; its source says why.
    #[error("{action}")]
    Failed {
        /// The attempted operation, with the file.
        action: String,
        /// The cause.
        source: Cause,
    },
    /// A file cannot be read or is malformed. The error names the place.
    #[error(transparent)]
    Unreadable(Cause),
    /// The caller's function could not load the data.
    #[error(transparent)]
    Load(Cause),
    /// The key space failed.
    #[error(transparent)]
    Store(#[from] quorate_etcd_kv::Error),
    /// Reading the key space failed.
    #[error(transparent)]
    Read(#[from] quorate_etcd_kv::ReadError),
    /// The state's engine failed.
    #[error(transparent)]
    Engine(#[from] quorate_engine::Error),
    /// The log failed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The data directory cannot be opened or written.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The disk failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Error {
    /// Wraps the error of one of this crate's parsers, which describe malformed input in words.
    pub(crate) fn unreadable(error: anyhow::Error) -> Self {
        Self::Unreadable(error.into())
    }
}

/// Adds the attempted operation to an error.
pub(crate) trait During<T> {
    /// Turns an error into [`Error::Failed`].
    fn during(self, action: impl FnOnce() -> String) -> Result<T>;
}

impl<T, E: Into<Cause>> During<T> for Result<T, E> {
    fn during(self, action: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|error| Error::Failed { action: action(), source: error.into() })
    }
}
