//! The settings of the continuous backup.

use std::time::Duration;

/// The default of [`ServerConfig::feed_buffer_bytes`](super::ServerConfig::feed_buffer_bytes).
pub const FEED_BUFFER_BYTES_DEFAULT: usize = 64 << 20;

/// Where and how often a cluster archives its changes.
#[derive(Clone, Debug)]
pub struct ArchiveSettings {
    /// The target. `None`: nothing is archived.
    pub to: Option<String>,
    /// The longest time that a change waits to be written.
    pub interval: Duration,
    /// The time between two full copies.
    pub base_interval: Duration,
    /// How far back every moment stays restorable. [`Duration::MAX`]: forever.
    pub retention: Duration,
    /// Whether the regions are archived too, if the cluster has any.
    pub has_regions: bool,
}

impl Default for ArchiveSettings {
    fn default() -> Self {
        Self {
            to: None,
            interval: Duration::from_secs(2),
            base_interval: Duration::from_hours(6),
            retention: Duration::from_hours(7 * 24),
            has_regions: true,
        }
    }
}
