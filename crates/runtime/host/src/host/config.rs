//! The settings that all groups of a process share.

use std::{path::PathBuf, time::Duration};

use crate::bugs::Bug;

/// The settings that all groups of a process share.
#[derive(Clone, Debug)]
pub struct HostConfig {
    /// The resource limits of each state's engine.
    pub engine: quorate_storage::EngineConfig,
    /// The data directory; created if it is missing.
    pub data_dir: PathBuf,
    /// The shortest time that a follower waits for a leader. A disk that hangs this long is
    /// reported.
    pub election_timeout: Duration,
    /// How long a request may take.
    pub request_timeout: Duration,
    /// The size of a snapshot chunk between members, in bytes.
    pub snapshot_chunk_bytes: usize,
    /// The send rate of all snapshots together, before compression; zero is unlimited.
    pub snapshot_bytes_per_second: u64,
    /// The oldest and the newest version of commands that this build can apply.
    pub command_versions: (u8, u8),
    /// Forces a new cluster of this member alone, after a quorum is lost for good. Has no effect if
    /// the last start had it too, unless `forces_again`.
    pub forces_new_cluster: bool,
    /// The program itself judges a start that [repeats](crate::HostBuilder::was_forced) the forcing.
    pub forces_again: bool,
    /// The injected bugs, in builds that test the checkers.
    #[cfg(feature = "mutants")]
    pub breaks: crate::bugs::Breaks,
}

impl HostConfig {
    /// Whether this injected bug is switched on.
    pub(crate) fn makes(&self, bug: Bug) -> bool {
        quorate_probe::injected!(gated self.breaks.bug, bug)
    }
}
