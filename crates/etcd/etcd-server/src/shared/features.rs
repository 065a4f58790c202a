//! The optional features that are in use, as this member knows them.

use quorate_duties::{Feature, Features};
use quorate_etcd_api::feed::stored_features;
use quorate_etcd_kv::ReadError;

use super::Shared;

impl Shared {
    /// The features that this member's flags enable. It reads no file.
    pub(crate) fn configured_features(&self) -> Features {
        let features = self.config.features();
        // The flags of a standby may stay after its take-over.
        let has_taken_over = self.state.reader.load().refusal_with_source().is_none();
        features.set(Feature::Standby, features.has(Feature::Standby) && !has_taken_over)
    }

    /// The features of the cluster that no flag of this member decides.
    pub(crate) fn cluster_features(&self) -> Result<Features, ReadError> {
        let stored = stored_features(&self.state.reader.load())?;
        // A standby that the feed refuses has nothing left to lose.
        let is_followed =
            super::standby_seen::is_recent(self) && stored.admit(Feature::StandbySource).is_ok();
        Ok(stored.set(Feature::StandbySource, is_followed))
    }
}
