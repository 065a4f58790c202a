//! Operators' requests about balance: the load, the scheduler's settings, and draining a store.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_sorted::SharedSort;
use quorate_tikv_placement::{
    DiskState, LoadRates, PlacementCommand, PlacementQuery, PlacementReply, RegionEntry,
    SchedulerChange, SchedulerMode, SchedulerSettings, SettingName, StoreCondition, StoreLocation,
    StoreProfile, StoreStage, ZoneRule,
};
use quorate_tikv_region::{RegionDescriptor, RegionId, ReplicaId, StoreId};

use super::{Core, PdAgent, State, StoreView, unexpected_reply};
use crate::PdError;

/// A region that is not idle, with the store that leads it.
pub(crate) type ActiveRegion = (Arc<RegionDescriptor>, Option<StoreId>, LoadRates);

/// The progress of a drain.
pub(crate) struct DrainStatus {
    pub(crate) stage: StoreStage,
    pub(crate) replicas: usize,
    pub(crate) leaders: usize,
    /// The obstacle to its completion, as far as this store knows.
    pub(crate) obstacle: Option<String>,
}

impl PdAgent {
    /// Suspends or resumes the moves that even out counts, while this store leads placement.
    pub fn hold_balancing(&self, holds: bool) {
        self.core.state.lock().scheduler.hold_counts(holds);
    }

    /// The stores that were drained and never take a replica again.
    pub fn retired_stores(&self) -> BTreeSet<StoreId> {
        let catalog = &self.core.state.lock().catalog;
        catalog
            .stores
            .keys()
            .copied()
            .filter(|it| catalog.stage(*it) == StoreStage::Retired)
            .collect()
    }
}

impl State {
    /// Whether a majority of these stores is up.
    pub(super) fn has_quorum(&self, stores: &BTreeSet<StoreId>) -> bool {
        2 * stores.iter().filter(|store| self.peers.is_up(**store)).count() > stores.len()
    }
}

impl Core {
    /// The cluster's stores, once it is known which those are.
    pub(super) fn profiles(&self, state: &State) -> Option<BTreeMap<StoreId, StoreProfile>> {
        Some(self.profiles_of(state, state.peers.conditions(self.now())?))
    }

    /// The stores as far as they are known now.
    pub(super) fn known_profiles(&self, state: &State) -> BTreeMap<StoreId, StoreProfile> {
        self.profiles_of(state, state.peers.known_conditions(self.now()))
    }

    fn profiles_of(
        &self,
        state: &State,
        conditions: BTreeMap<StoreId, StoreCondition>,
    ) -> BTreeMap<StoreId, StoreProfile> {
        let profile = |(store, condition)| {
            let record = state.catalog.stores.get(&store);
            let location = record.map_or_default(|it| StoreLocation::of(&it.info.labels));
            let stage = state.catalog.stage(store);
            let disk = self.disk_of(state, store);
            let is_evicted = state.is_evicted(store);
            (store, StoreProfile { condition, stage, disk, location, is_evicted })
        };
        conditions.into_iter().map(profile).collect()
    }

    pub(super) fn disk_of(&self, state: &State, store: StoreId) -> DiskState {
        let (used_bytes, free_bytes) = self.space_of(state, store);
        DiskState::of(used_bytes, free_bytes, self.setting(state, SettingName::SplitSize))
    }

    pub(crate) fn store_loads(&self) -> BTreeMap<StoreId, LoadRates> {
        let state = self.state.lock();
        state.load.by_store(&state.table)
    }

    /// The busiest regions first.
    pub(crate) fn active_regions(&self, limit: usize) -> Vec<ActiveRegion> {
        let state = self.state.lock();
        let active = state.load.active(&state.table).map(|(entry, load)| {
            (Arc::clone(&entry.descriptor), entry.leader().map(ReplicaId::store), load.rates())
        });
        let mut regions: Vec<ActiveRegion> = active.filter(|(.., it)| it.load() > 0).collect();
        drop(state);
        regions.shared_sort_by_key(|(.., rates)| Reverse(rates.load()));
        regions.truncate(limit);
        regions
    }

    /// The latest settings known to this store.
    pub(crate) fn known_settings(&self) -> SchedulerSettings {
        self.state.lock().catalog.scheduler
    }

    /// The settings, by a linearizable read.
    pub(crate) async fn settings(self: &Arc<Self>) -> Result<SchedulerSettings, PdError> {
        self.take_catalog(self.read(PlacementQuery::Catalog).await?)?;
        Ok(self.known_settings())
    }

    pub(crate) async fn set_settings(
        self: &Arc<Self>,
        change: SchedulerChange,
    ) -> Result<SchedulerSettings, PdError> {
        self.take_catalog(self.write(PlacementCommand::SetScheduler(change)).await?)?;
        Ok(self.known_settings())
    }

    /// The rules that tie ranges to zones, after replacing them by `new`.
    pub(crate) async fn rules(
        self: &Arc<Self>,
        new: Option<Vec<ZoneRule>>,
    ) -> Result<Vec<ZoneRule>, PdError> {
        // A restore's rules are in force once the settings are seeded. An answer from before that
        // would have a backup, or the next change, leave them out.
        if !self.config.restored.rules().is_empty() {
            self.refresh().await?;
        }
        self.take_catalog(match new {
            Some(rules) => self.write(PlacementCommand::SetRules(rules)).await?,
            None => self.read(PlacementQuery::Catalog).await?,
        })?;
        Ok(self.state.lock().catalog.rules.clone())
    }

    /// Begins a drain, or takes one back.
    pub(crate) async fn set_stage(
        self: &Arc<Self>,
        store: StoreId,
        stage: StoreStage,
    ) -> Result<DrainStatus, PdError> {
        if self.drain_status(store).await?.stage == StoreStage::Serving
            && stage == StoreStage::Draining
            && let Some(why) = self.drain_obstacle(&self.state.lock(), store)
        {
            return Err(PdError::Invalid(format!("store {store} can't be drained: {why}")));
        }
        let command = PlacementCommand::SetStoreStage { store, stage, replicas: self.replicas() };
        self.take_catalog(self.write(command).await?)?;
        self.known_drain_status(store)
    }

    pub(crate) async fn drain_status(
        self: &Arc<Self>,
        store: StoreId,
    ) -> Result<DrainStatus, PdError> {
        self.take_catalog(self.read(PlacementQuery::Catalog).await?)?;
        // A store is listed from its first heartbeat, but the leader records it a little later.
        // A drain counts the other stores on record, so they are recorded too.
        let is_new = |it: &StoreView| {
            let is_wanted = !it.is_removed && (it.info.id == store || it.down_for.is_none());
            is_wanted && !self.state.lock().catalog.stores.contains_key(&it.info.id)
        };
        let unrecorded: Vec<_> = self.stores().into_iter().filter(is_new).collect();
        for new in unrecorded {
            self.write(PlacementCommand::PutStore(new.info)).await?;
            self.take_catalog(self.read(PlacementQuery::Catalog).await?)?;
        }
        self.known_drain_status(store)
    }

    /// A retired store may have left the cluster by the time its drain is asked about.
    fn known_drain_status(&self, store: StoreId) -> Result<DrainStatus, PdError> {
        let state = self.state.lock();
        let record = state.catalog.stores.get(&store);
        let record = record.filter(|it| !it.is_removed || it.stage == StoreStage::Retired);
        let stage =
            record.ok_or_else(|| PdError::Invalid(format!("store {store} not found")))?.stage;
        let replicas = state.table.replicas_on(store);
        let obstacle = self.stuck_drain(&state, store);
        Ok(DrainStatus { stage, replicas, leaders: state.table.counts(store).leaders, obstacle })
    }

    /// The obstacle that keeps a running drain from finishing.
    pub(super) fn stuck_drain(&self, state: &State, store: StoreId) -> Option<String> {
        if state.catalog.stage(store) != StoreStage::Draining || state.table.replicas_on(store) == 0
        {
            None
        } else if state.catalog.scheduler.mode == SchedulerMode::Paused {
            Some("the scheduler is paused".to_owned())
        } else {
            self.drain_obstacle(state, store)
        }
    }

    fn drain_obstacle(&self, state: &State, store: StoreId) -> Option<String> {
        let stores = self.profiles(state).unwrap_or_default();
        let takes = |it: &StoreProfile| {
            it.condition.is_up && it.stage == StoreStage::Serving && it.disk != DiskState::Full
        };
        let others = stores.iter().filter(|(id, profile)| **id != store && takes(profile)).count();
        let replicas = self.replicas_in(state);
        if others < replicas {
            return Some(format!(
                "too few stores: each region needs {replicas}, and {others} others are up, serving \
                 and not full"
            ));
        }
        let are_all_up = state.table.stores().all(|it| state.peers.is_up(it));
        let is_stuck = |entry: &&RegionEntry| !state.has_quorum(&entry.descriptor.voter_stores());
        let mut regions =
            state.table.on_store_after(store, RegionId(0)).take_while(|_| !are_all_up);
        let region = regions.find(is_stuck)?.descriptor.id;
        Some(format!("region {region} has no quorum: too many of its stores are down"))
    }

    fn take_catalog(&self, reply: PlacementReply) -> Result<(), PdError> {
        let PlacementReply::Catalog(catalog) = reply else { return Err(unexpected_reply()) };
        self.publish(&mut self.state.lock(), catalog);
        Ok(())
    }
}
