//! Whether a store can be retired at once, without a drain.

use std::collections::BTreeSet;

use quorate_duties::{GroupCopies, UnsafeStep};
use quorate_placement::CopyFacts;
use quorate_region::{RegionId, StoreId};

use super::PdAgent;

impl PdAgent {
    /// Refuses if retiring `store` would cost a region its majority or its last whole copy. Only
    /// the `live` stores count. It judges by this store's region table.
    pub fn check_removal(
        &self,
        store: StoreId,
        live: &BTreeSet<StoreId>,
    ) -> Result<(), UnsafeStep> {
        let state = self.core.state.lock();
        let mut stores = self.core.profiles(&state).unwrap_or_default();
        stores.retain(|store, _| live.contains(store));
        CopyFacts { table: &state.table, stores: &stores, rules: &[] }.check_store_loss(store)
    }

    /// The known regions that have a replica on `store`, and whether all regions are known.
    pub fn copies_on(&self, store: StoreId) -> (Vec<GroupCopies>, bool) {
        let state = self.core.state.lock();
        let stores = self.core.profiles(&state).unwrap_or_default();
        let facts = CopyFacts { table: &state.table, stores: &stores, rules: &[] };
        let regions = state.table.on_store_after(store, RegionId(0));
        (regions.map(|entry| facts.group(&entry.descriptor)).collect(), state.table.is_complete())
    }
}
