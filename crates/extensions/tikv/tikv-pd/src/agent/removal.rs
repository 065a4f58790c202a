//! The information that a member whose own store is closed needs before it gives that store up.

use quorate_duties::GroupCopies;
use quorate_tikv_region::{RegionId, StoreId};

use super::PdAgent;

impl PdAgent {
    /// The known regions that have a replica on `store`, and whether all regions are known.
    pub fn copies_on(&self, store: StoreId) -> (Vec<GroupCopies>, bool) {
        self.core.with_copies(&self.core.state.lock(), |facts| {
            let regions = facts.table.on_store_after(store, RegionId(0));
            let groups = regions.map(|entry| facts.group(&entry.descriptor)).collect();
            (groups, facts.table.is_complete())
        })
    }
}
