//! The part of a simulation that a workload sees: time, random numbers, stores and routes.

use std::{collections::BTreeMap, fmt};

use quorate_engine::Table;
use quorate_random::SplitMix64;
use quorate_tikv_region::{RegionState, ReplicaId, StoreId, codec};
use quorate_tikv_store::{RegionView, StoreHandle};

use super::{
    Host, RegionLocation,
    host::Process,
    table::{RegionTable, is_same_range},
};
use crate::{Breach, Coverage, StoreCheck, StorePlan};

/// The stores of a simulation.
pub struct StoreCluster {
    /// The time in nanoseconds.
    pub now: u64,
    /// The run's random generator.
    pub rng: SplitMix64,
    /// The run's event counts.
    pub coverage: Coverage,
    pub(crate) hosts: BTreeMap<StoreId, Host>,
    pub(crate) table: RegionTable,
    pub(super) trace: Option<Vec<String>>,
}

impl StoreCluster {
    pub(super) fn new(plan: &StorePlan) -> Self {
        Self {
            now: 0,
            rng: SplitMix64::mixed(plan.seed),
            coverage: Coverage::default(),
            hosts: (1..=plan.stores).map(|id| (StoreId(id), Host::default())).collect(),
            table: RegionTable::default(),
            trace: plan.is_traced.then(Vec::new),
        }
    }

    /// All stores, running or not.
    pub fn stores(&self) -> Vec<StoreId> {
        self.hosts.keys().copied().collect()
    }

    /// The handle of a store, if it runs.
    pub fn handle(&self, store: StoreId) -> Option<StoreHandle> {
        Some(self.hosts.get(&store)?.process.as_ref()?.store.handle())
    }

    /// The region of `key`, by the newest reports.
    pub fn locate(&self, key: &[u8]) -> Option<&RegionLocation> {
        self.table.locate(key)
    }

    /// Adds a line to the trace, if there is one.
    pub fn note(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{:>9} us  {}", self.now / 1_000, line()));
        }
    }

    /// Checks the result of a read from a store's view. `None`: an injected fault made it fail.
    pub fn excuse<T>(
        &self,
        store: StoreId,
        read: Result<T, quorate_engine::Error>,
    ) -> Result<Option<T>, Breach> {
        match (read, self.hosts.get(&store)) {
            (Err(error), Some(host)) => host.excuse(&error).map(|()| None),
            (read, _) => Ok(read.ok()),
        }
    }

    /// Checks that a view holds the range that it claims, against the store's record in that view.
    pub fn check_view(&self, store: StoreId, view: &RegionView) -> Result<(), Breach> {
        let row = view.view.get(Table("store.replicas"), &view.region.id.0.to_be_bytes());
        let Some(row) = self.excuse(store, row)? else { return Ok(()) };
        let record = row.and_then(|row| codec::decode::<(ReplicaId, RegionState, u64)>(&row).ok());
        let held = record.map(|(_, state, _)| state.descriptor);
        StoreCheck::StaleView
            .require(held.as_ref().is_some_and(|held| is_same_range(held, &view.region)), || {
                format!("store {store} gave a view of {:?} that holds {held:?}", view.region)
            })
    }

    pub(crate) fn process(&mut self, store: StoreId) -> Option<&mut Process> {
        self.hosts.get_mut(&store)?.process.as_mut()
    }
}

impl fmt::Debug for StoreCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreCluster").field("now", &self.now).finish_non_exhaustive()
    }
}
