//! The agent's interface for the TiKV service on the same store.

use std::{sync::Arc, time::Duration};

use quorate_tikv_placement::{PlacementQuery, PlacementReply};
use quorate_tikv_region::{PLACEMENT_REGION, RegionDescriptor, StoreId};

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
