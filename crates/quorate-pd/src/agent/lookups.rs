//! What TiKV's service on the same store asks of the agent.

use std::sync::Arc;

use quorate_placement::{PlacementQuery, PlacementReply};
use quorate_region::{RegionDescriptor, StoreId};

use super::{Lookup, PdAgent, unexpected_reply};
use crate::PdError;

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

    /// Brings this agent's safe points up to what placement has stored, by a linearizable read.
    pub async fn refresh_safe_point(&self) -> Result<(), PdError> {
        let PlacementReply::Catalog(catalog) = self.core.read(PlacementQuery::Catalog).await?
        else {
            return Err(unexpected_reply());
        };
        self.core.state.lock().adopt(catalog, self.core.now());
        Ok(())
    }
}
