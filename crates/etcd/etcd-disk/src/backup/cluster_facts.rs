//! The facts of a cluster that a backup records beside etcd's buckets.

use prost::Message;
use quorate_etcd_kv::{Applied, Error, Reader, SettingChange};

/// The row `quorate/cluster` of the bucket `meta`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ClusterFacts {
    /// The last entry of the state that it describes.
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    /// The cluster had stores of regions, whose data is not in this database.
    #[prost(bool, tag = "3")]
    pub(crate) has_regions: bool,
    #[prost(message, repeated, tag = "4")]
    pub(crate) settings: Vec<SettingChange>,
}

impl ClusterFacts {
    pub(crate) fn of(reader: &Reader) -> Result<Self, Error> {
        let Applied { index, term } = reader.applied();
        let has_regions = reader.has_regions()?;
        Ok(Self { index, term, has_regions, settings: reader.returning_settings()? })
    }

    /// Whether they are those of the state after `applied`. An etcd that is restored from our backup
    /// keeps the row, and passes it on in its own snapshots.
    pub(crate) fn describe(&self, applied: Applied) -> bool {
        Applied { index: self.index, term: self.term } == applied
    }
}
