//! The settings that all groups of a process share.

use std::{path::PathBuf, time::Duration};

use crate::bugs::Bug;

/// The settings of a process that are no group's own.
#[derive(Clone, Debug)]
pub struct HostConfig {
    /// What the engine of each state may use.
    pub engine: quorate_storage::EngineConfig,
    /// Where everything durable lives; made if it is missing.
    pub data_dir: PathBuf,
    /// How long a follower waits for a leader, at least. A disk that hangs for so long is told of.
    pub election_timeout: Duration,
    /// How long a request may take.
    pub request_timeout: Duration,
    /// The size of a chunk of a snapshot between members, in bytes.
    pub snapshot_chunk_bytes: usize,
    /// How fast snapshots are sent, all together, before compression; zero: as fast as links carry them.
    pub snapshot_bytes_per_second: u64,
    /// The oldest and the newest version of commands that this build can apply.
    pub command_versions: (u8, u8),
    /// A majority is lost for good: make a new cluster of this process alone of what the directory holds. Has no effect if the last start had
    /// it too.
    pub forces_new_cluster: bool,
    /// Promises broken on purpose. Only in builds that judge the judges.
    #[cfg(feature = "mutants")]
    pub breaks: crate::bugs::Breaks,
}

impl HostConfig {
    /// Whether this mistake is made: never, but in a build that judges the judges.
    #[cfg(not(feature = "mutants"))]
    #[allow(clippy::unused_self, reason = "the same call as in a build that makes mistakes")]
    pub(crate) const fn makes(&self, _: Bug) -> bool {
        false
    }

    /// Whether this mistake is made.
    #[cfg(feature = "mutants")]
    pub(crate) fn makes(&self, bug: Bug) -> bool {
        self.breaks.bug == Some(bug)
    }
}
