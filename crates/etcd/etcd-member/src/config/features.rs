//! The optional features that a configuration enables.

use quorate_duties::{Feature, Features};

use super::ServerConfig;

impl ServerConfig {
    /// The features that these settings enable.
    pub fn features(&self) -> Features {
        Features::default()
            .set(Feature::Accountable, self.is_accountable)
            .set(Feature::Regions, self.tikv.is_enabled)
            .set(Feature::Site, self.uplink.is_some())
            .set(Feature::Standby, self.standby.is_some())
            .set(Feature::Archive, self.backups.archive.to.is_some())
            .set(Feature::Backups, self.backups.dir.is_some())
            .set(Feature::Advice, !matches!(self.advice.as_str(), "" | "off"))
            .set(Feature::ReadLeases, self.read_leases)
            .set(Feature::HashChecks, !self.corruption_checks.history_interval.is_zero())
            .set(Feature::ForcedCluster, self.forces_new_cluster)
            .set(Feature::NoFsync, self.unsafe_no_fsync)
    }
}
