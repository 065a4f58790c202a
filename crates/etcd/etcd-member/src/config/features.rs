//! The optional features that a configuration enables.

use quorate_duties::{Feature, Features};

use super::ServerConfig;

impl ServerConfig {
    /// The features that these settings enable.
    pub fn features(&self) -> Features {
        self.extensions
            .features()
            .set(Feature::Accountable, self.is_accountable)
            .set(Feature::ReadLeases, self.read_leases)
            .set(Feature::HashChecks, !self.corruption_checks.history_interval.is_zero())
            .set(Feature::ForcedCluster, self.forces_new_cluster)
            .set(Feature::NoFsync, self.unsafe_no_fsync)
    }
}
