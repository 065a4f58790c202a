//! The agent's interface for the TiKV service on the same store.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_tikv_placement::{PlacementQuery, PlacementReply};
use quorate_tikv_region::{PLACEMENT_REGION, RegionDescriptor, RegionId, StoreId};

use super::{Core, Lookup, PdAgent, message::Call, unexpected_reply};
use crate::PdError;

/// Ample for a lost connection to be noticed. The Go client waits a second for the members.
const PROBE_PATIENCE: Duration = Duration::from_millis(250);

impl Core {
    /// Returns when PD's leader has answered, is known to be down, or has been silent for a while.
    pub(crate) async fn probe_leader(self: &Arc<Self>) {
        let read = Call::Read(PlacementQuery::ExternalTimestamp);
        _ = self.call(PLACEMENT_REGION, read, PROBE_PATIENCE).await;
    }
}

impl PdAgent {
    /// The cluster's id, as clients know it.
    pub fn cluster_id(&self) -> u64 {
        self.core.config.cluster_id
    }

    /// The region that contains `key` and its leader's store, unless an election takes too long.
    pub async fn locate(&self, key: &[u8]) -> Option<(Arc<RegionDescriptor>, StoreId)> {
        let route = self.core.route(Lookup::Key(key)).await.ok()?.pop()?;
        Some((route.region, route.leader?.store()))
    }

    /// The start of the region that has the keys just below `end`, which is empty for no bound.
    pub fn start_below(&self, end: &[u8]) -> Option<Bytes> {
        let table = &self.core.state.lock().table;
        let entry = if end.is_empty() { table.last() } else { table.before(end) };
        entry.map(|it| it.descriptor.start.clone())
    }

    /// The end that a region had at `version`, if this store has seen it since it started.
    pub fn end_at(&self, region: RegionId, version: u64) -> Option<Bytes> {
        self.core.state.lock().table.end_at(region, version).cloned()
    }

    /// Waits for the next tick, or for news of regions or stores.
    pub async fn await_news(&self) -> Result<(), PdError> {
        self.core.pause().await
    }

    /// Updates this agent's safe points to those that placement has stored, by a linearizable read.
    pub async fn refresh_safe_point(&self) -> Result<(), PdError> {
        let PlacementReply::Catalog(catalog) = self.core.read(PlacementQuery::Catalog).await?
        else {
            return Err(unexpected_reply());
        };
        self.core.state.lock().adopt(catalog, self.core.now());
        Ok(())
    }
}
