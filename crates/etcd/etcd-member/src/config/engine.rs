//! The settings of the process's log-structured engines.

use std::time::Duration;

use quorate_lsm::LsmResources;

/// The flags of the engines, and the resources that the program derives from them. Without the
/// program, as in a simulation, nothing is paced or scrubbed.
#[derive(Clone, Debug)]
pub struct EngineSettings {
    /// `--block-cache-bytes`, for each engine. `None`: by the size of the data.
    pub cache_bytes: Option<usize>,
    /// `--file-compaction-bytes-per-second`, for all engines together. 0: no limit.
    pub compaction_bytes_per_second: u64,
    /// `--scrub-interval`. Zero: no scrub.
    pub scrub_interval: Duration,
    /// The resources of the engine of etcd's key space.
    pub keys: LsmResources,
    /// The resources of the engine of the store of regions.
    pub regions: LsmResources,
}

impl Default for EngineSettings {
    fn default() -> Self {
        Self {
            cache_bytes: None,
            compaction_bytes_per_second: 128 << 20,
            scrub_interval: Duration::from_hours(24),
            keys: LsmResources::default(),
            regions: LsmResources::default(),
        }
    }
}
