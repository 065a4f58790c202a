//! Operators' marks on stores: evicted leaders, and tombstones that are no longer listed.

use std::sync::Arc;

use quorate_sorted::SharedSort;
use quorate_tikv_placement::{
    PlacementCommand, RegionEntry, SchedulerMode, StoreMark, StoreProfile, StoreStage,
};
use quorate_tikv_region::{RegionId, StoreId};
use serde::Serialize;

use super::{Core, State, StoreView};
use crate::PdError;

/// The progress of an eviction.
#[derive(Serialize)]
pub(crate) struct EvictionStatus {
    id: StoreId,
    is_evicted: bool,
    /// The regions that it leads, with placement's own.
    leaders: usize,
    obstacle: Option<String>,
}

impl State {
    pub(super) fn is_evicted(&self, store: StoreId) -> bool {
        self.settings.marks.get(&store) == Some(&StoreMark::Evicted)
    }
}

impl Core {
    /// Begins or ends the eviction of these stores' leaders.
    pub(crate) async fn evict(
        self: &Arc<Self>,
        mut stores: Vec<StoreId>,
        evicts: bool,
    ) -> Result<(), PdError> {
        stores.shared_sort();
        stores.dedup();
        for store in &stores {
            if self.drain_status(*store).await?.stage == StoreStage::Retired {
                return Err(PdError::Invalid(format!("store {store} is retired")));
            }
        }
        let mark = evicts.then_some(StoreMark::Evicted);
        self.settings_after(Some(PlacementCommand::MarkStores { stores, mark })).await.map(drop)
    }

    pub(crate) async fn eviction_status(
        self: &Arc<Self>,
        id: StoreId,
    ) -> Result<EvictionStatus, PdError> {
        self.drain_status(id).await?;
        self.refresh().await?;
        let state = self.state.lock();
        let table = &state.table;
        let stores = self.known_profiles(&state);
        let leads = |it: &&RegionEntry| state.leader_of(it.descriptor.id) == Some(id);
        let led: Vec<_> = table.on_store_after(id, RegionId(0)).filter(leads).collect();
        let has_heir = |entry: &RegionEntry| {
            entry.descriptor.voter_stores().into_iter().any(|store| {
                stores.get(&store).is_some_and(StoreProfile::takes_leaders)
                    && !table.is_damaged(entry.descriptor.id, store)
            })
        };
        let is_evicted = state.is_evicted(id);
        let obstacle = if !is_evicted {
            None
        } else if !table.is_complete() {
            Some("not all regions are known here yet".to_owned())
        } else if state.catalog.scheduler.mode == SchedulerMode::Paused && !led.is_empty() {
            Some("the scheduler is paused".to_owned())
        } else {
            let stuck = led.iter().find(|entry| !has_heir(entry));
            stuck.map(|it| format!("region {} has no other voter that can lead", it.descriptor.id))
        };
        Ok(EvictionStatus { id, is_evicted, leaders: led.len(), obstacle })
    }

    /// Hides the tombstones that no region refers to any more. Nothing is deleted.
    pub(crate) async fn unlist_tombstones(self: &Arc<Self>) -> Result<(), PdError> {
        self.refresh().await?;
        let tombstones = self.stores().into_iter().filter(StoreView::is_tombstone);
        let stores: Vec<StoreId> = tombstones.map(|store| store.info.id).collect();
        for store in &stores {
            let groups = self.with_copies(&self.state.lock(), |facts| facts.groups_on(*store));
            let groups = groups.map_err(|why| PdError::Unavailable(why.to_string()))?;
            if let Some(group) = groups.first() {
                let why = format!("{} has yet to replace its replica on store {store}", group.name);
                return Err(PdError::Invalid(why));
            }
        }
        let mark = Some(StoreMark::Unlisted);
        self.settings_after(Some(PlacementCommand::MarkStores { stores, mark })).await.map(drop)
    }
}
