//! Why a process cannot start.

use std::path::PathBuf;

use quorate_node::{AddGroupError, StateLogMismatch};
use quorate_raft::{GroupId, Index};

use crate::datadir::DataDirError;

/// Why a process cannot start. The texts are written for operators.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The data directory cannot be opened or written.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// A new cluster was to be forced from a witness.
    #[error("a new cluster can't be made of a witness: it has no data. Force one of the others")]
    ForcedWitness,
    /// The log has records of these groups, and the program did not add them.
    #[error("the log holds groups that nobody opened: {}", list(.0))]
    UnopenedGroups(Vec<GroupId>),
    /// A group has a state, but no log.
    #[error(
        "{} holds state up to entry {}, but its log is gone: restore the log or remove the directory",
        state_dir.display(),
        applied.0
    )]
    LogMissing {
        /// The directory of the state.
        state_dir: PathBuf,
        /// The last entry in the state.
        applied: Index,
    },
    /// A group's state does not continue in its log.
    #[error(
        "the state and the log in {} don't belong together: restore the files as this member \
         left them, or replace the member (`quorate ctl member replace`). If no majority is left for \
         that, force a new cluster on another member, or restore a backup",
        data_dir.display()
    )]
    StateAndLogDiffer {
        /// The data directory.
        data_dir: PathBuf,
        /// How they differ.
        source: StateLogMismatch,
    },
    /// A membership entry cannot be read from the log, or cannot be decoded.
    #[error("read the membership")]
    Membership(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The node refused a group.
    #[error(transparent)]
    Recovery(#[from] AddGroupError),
}

fn list(groups: &[GroupId]) -> String {
    groups.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
