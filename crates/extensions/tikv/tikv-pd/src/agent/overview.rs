//! The region table for an operator: pages of regions, and how many lack a quorum.
//!
//! All of it is this store's own knowledge, so it needs no quorum. The table is walked in chunks,
//! between which the agent's lock is free. A long walk blocks, and belongs on a thread of its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use quorate_raft::NodeId;
use quorate_tikv_placement::RegionEntry;
use quorate_tikv_region::{PLACEMENT_REGION, RegionDescriptor, RegionId, ReplicaId, StoreId};
use serde::{Deserialize, Serialize};

use super::{Core, PdAgent, State, StoreView};

/// The number of regions examined per acquisition of the lock.
const CHUNK_REGIONS: usize = 512;

/// Whether a region has its replicas, and their stores are up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RegionHealth {
    /// It has all its voters, intact and up.
    Healthy,
    /// It has a quorum, but a voter is down, damaged or missing.
    Degraded,
    /// It has no quorum.
    Unavailable,
}

/// A region as this store knows it.
#[derive(Clone, Debug)]
pub struct RegionOverview {
    /// Its range, epoch and replicas.
    pub region: Arc<RegionDescriptor>,
    /// The store of its leader, if that is known and up.
    pub leader: Option<StoreId>,
    /// Its estimated bytes and keys.
    pub size: Option<(u64, u64)>,
    /// Whether it has its replicas, and their stores are up.
    pub health: RegionHealth,
}

/// A store as this one knows it.
#[derive(Clone, Debug)]
pub struct StoreOverview {
    /// The store.
    pub id: StoreId,
    /// Its name.
    pub name: String,
    /// For how long it has been down; `None` if it is up.
    pub down_for: Option<Duration>,
}

/// Sums over all regions that have a range.
#[derive(Clone, Debug, Default, Serialize)]
pub struct RegionCensus {
    /// Their number.
    pub regions: u64,
    /// The regions that are [`RegionHealth::Degraded`].
    pub degraded: u64,
    /// The regions that are [`RegionHealth::Unavailable`].
    pub unavailable: u64,
    /// Their estimated size, counting one replica of each.
    pub bytes: u64,
    /// For each store, the estimated size of the regions that have a replica on it.
    pub store_bytes: BTreeMap<u32, u64>,
    /// Their estimated keys.
    pub keys: u64,
    /// Whether placement's own region lacks a quorum, so that there are no timestamps.
    pub is_placement_unavailable: bool,
    /// For each store that is down, how many regions without a quorum have a voter on it.
    pub awaited_stores: BTreeMap<u32, u64>,
}

impl PdAgent {
    /// The stores that are neither retired nor removed.
    pub fn store_overviews(&self) -> Vec<StoreOverview> {
        let present = self.core.stores().into_iter().filter(|store| !store.is_tombstone());
        present
            .map(|it| StoreOverview { id: it.info.id, name: it.info.name, down_for: it.down_for })
            .collect()
    }

    /// The names of the retired and removed stores, which recent plans may still mention.
    pub fn former_store_names(&self) -> BTreeMap<u32, String> {
        let former = self.core.stores().into_iter().filter(StoreView::is_tombstone);
        former.map(|store| (store.info.id.0, store.info.name)).collect()
    }

    /// One region, which may be placement's own.
    pub fn region_overview(&self, region: RegionId) -> Option<RegionOverview> {
        let state = self.core.state.lock();
        let wanted = self.core.voters_wanted(&state);
        state.table.get(region).map(|entry| state.overview(entry, wanted))
    }

    /// Visits the regions in key order, from the one that contains `start`.
    pub fn walk_regions(
        &self,
        start: &[u8],
        mut visit: impl FnMut(RegionOverview) -> ControlFlow<()>,
    ) {
        let mut key = Bytes::copy_from_slice(start);
        loop {
            let chunk: Vec<_> = {
                let state = self.core.state.lock();
                let entries = state.table.overlapping(&key, &[]).take(CHUNK_REGIONS);
                let wanted = self.core.voters_wanted(&state);
                entries.map(|entry| state.overview(entry, wanted)).collect()
            };
            key = chunk.last().map_or_default(|last| last.region.end.clone());
            if chunk.into_iter().try_for_each(&mut visit).is_break() || key.is_empty() {
                return;
            }
        }
    }

    /// Walks all regions.
    pub fn region_census(&self) -> RegionCensus {
        let mut census = RegionCensus::default();
        let mut awaited = BTreeMap::<StoreId, u64>::new();
        let mut note_voters = |region: &RegionDescriptor| {
            for store in region.voter_stores() {
                *awaited.entry(store).or_default() += 1;
            }
        };
        self.walk_regions(&[], |found| {
            let (bytes, keys) = found.size.unwrap_or_default();
            census.regions += 1;
            census.bytes = census.bytes.saturating_add(bytes);
            for replica in found.region.replicas() {
                let held = census.store_bytes.entry(replica.store().0).or_default();
                *held = held.saturating_add(bytes);
            }
            census.keys = census.keys.saturating_add(keys);
            census.degraded += u64::from(found.health == RegionHealth::Degraded);
            if found.health == RegionHealth::Unavailable {
                census.unavailable += 1;
                note_voters(&found.region);
            }
            ControlFlow::Continue(())
        });
        if let Some(placement) = self.region_overview(PLACEMENT_REGION)
            && placement.health == RegionHealth::Unavailable
        {
            census.is_placement_unavailable = true;
            note_voters(&placement.region);
        }
        let state = self.core.state.lock();
        let down = awaited.into_iter().filter(|(store, _)| !state.peers.is_up(*store));
        census.awaited_stores = down.map(|(store, regions)| (store.0, regions)).collect();
        census
    }
}

impl Core {
    /// A cluster that has only ever had one store is meant to have no replication.
    fn voters_wanted(&self, state: &State) -> usize {
        let has_had_others = state.catalog.stores.keys().any(|it| *it != self.config.store.id);
        if has_had_others { self.replicas_in(state) } else { 1 }
    }
}

impl State {
    fn overview(&self, entry: &RegionEntry, voters_wanted: usize) -> RegionOverview {
        let is_up = |store| self.peers.is_up(store);
        let region = &entry.descriptor;
        let voters = region.members.voters.iter().map(|voter| ReplicaId::from(*voter).store());
        let intact = voters.filter(|store| !self.table.is_damaged(region.id, *store)).count();
        RegionOverview {
            region: Arc::clone(&entry.descriptor),
            leader: entry.leader().map(ReplicaId::store).filter(|store| is_up(*store)),
            size: entry.measured.size,
            health: health(region, intact < voters_wanted, is_up),
        }
    }
}

/// During a joint change both sets of voters need a majority.
fn health(
    region: &RegionDescriptor,
    is_short: bool,
    is_up: impl Fn(StoreId) -> bool,
) -> RegionHealth {
    let count = |voters: &BTreeSet<NodeId>| {
        let down = voters.iter().filter(|voter| !is_up(ReplicaId::from(**voter).store()));
        (down.count(), voters.len())
    };
    let sets = [&region.members.voters, &region.members.voters_outgoing].map(count);
    if sets.iter().any(|(down, all)| *down > 0 && 2 * down >= *all) {
        RegionHealth::Unavailable
    } else if is_short || sets.iter().any(|(down, _)| *down > 0) {
        RegionHealth::Degraded
    } else {
        RegionHealth::Healthy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joint_region_needs_both_majorities() {
        let on = |stores: [u32; 3]| RegionDescriptor::bootstrap(&stores.map(StoreId).into(), &[]);
        let mut region = on([1, 2, 3]).remove(1);
        let without =
            |region: &_, down: &[u32]| health(region, false, |store| !down.contains(&store.0));
        assert_eq!(without(&region, &[4, 5]), RegionHealth::Healthy);
        assert_eq!(without(&region, &[1]), RegionHealth::Degraded);
        assert_eq!(without(&region, &[1, 3]), RegionHealth::Unavailable);
        region.members.voters_outgoing = on([3, 4, 5]).remove(1).members.voters;
        assert_eq!(without(&region, &[1, 4]), RegionHealth::Degraded);
        assert_eq!(without(&region, &[4, 5]), RegionHealth::Unavailable);
    }
}
