//! The region table that placement builds from the stores' reports. It must never have a hole.

use std::{collections::BTreeMap, sync::Arc};

use quorate_tikv_region::{RangeIndex, RegionDescriptor, RegionId, StoreId};
use quorate_tikv_store::{RegionRoute, RegionStatus, StoreEvent};

use crate::{Breach, StoreCheck};

/// A region's location, according to its stores' reports.
#[derive(Clone, Debug)]
pub struct RegionLocation {
    /// Its newest descriptor.
    pub region: Arc<RegionDescriptor>,
    /// The last store that reported itself as the leader.
    pub leader: Option<StoreId>,
    /// Its id and version, and that leader's term.
    pub route: RegionRoute,
}

#[derive(Debug, Default)]
pub(crate) struct RegionTable {
    by_id: BTreeMap<RegionId, RegionLocation>,
    ranges: RangeIndex,
    /// The leader of the last region that was replaced by another. The event loop takes it.
    pub(super) replaced_leader: Option<StoreId>,
}

pub(super) fn is_same_range(one: &RegionDescriptor, other: &RegionDescriptor) -> bool {
    (&one.start, &one.end) == (&other.start, &other.end)
}

impl RegionTable {
    pub(super) fn bootstrap(&mut self, regions: &[RegionDescriptor]) {
        for region in regions {
            self.insert(Arc::new(region.clone()), None);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &RegionLocation> {
        self.by_id.values()
    }

    pub(crate) fn get(&self, region: RegionId) -> Option<&RegionLocation> {
        self.by_id.get(&region)
    }

    pub(super) fn locate(&self, key: &[u8]) -> Option<&RegionLocation> {
        self.get(self.ranges.find(key)?)
    }

    pub(super) fn before(&self, key: &[u8]) -> Option<&RegionLocation> {
        self.get(self.ranges.before(key)?)
    }

    /// Merges the events of one call to an observer.
    pub(super) fn merge(&mut self, events: &[StoreEvent]) -> Result<(), Breach> {
        let mut has_new_range = false;
        for event in events {
            if let StoreEvent::Changed(status) = event {
                has_new_range |= self.update(status);
            }
        }
        if !has_new_range {
            return Ok(());
        }
        let ends = self.iter().map(|location| &location.region.end);
        let hole = ends.map(|end| &**end).chain([&[][..]]).find(|key| self.locate(key).is_none());
        StoreCheck::Reports.require(hole.is_none(), || format!("no region has the key {hole:?}"))
    }

    /// Returns whether the table's ranges have changed.
    fn update(&mut self, status: &RegionStatus) -> bool {
        let region = &status.descriptor;
        let known = self.get(region.id).map(|known| known.region.epoch);
        let mut has_new_range = false;
        if known.is_none_or(|known| known < region.epoch) {
            let overlapping = self.ranges.overlapping(&region.start, &region.end);
            let others: Vec<_> =
                overlapping.filter(|other| region.has_range() && *other != region.id).collect();
            let is_newer = |other: &RegionLocation| other.route.version >= region.epoch.version;
            if others.iter().filter_map(|other| self.get(*other)).any(is_newer) {
                return false;
            }
            for other in others {
                self.replaced_leader = self.remove(other).and_then(|old| old.leader);
            }
            let old = self.remove(region.id);
            has_new_range = old.as_ref().is_none_or(|old| !is_same_range(&old.region, region));
            self.insert(Arc::clone(region), old.as_ref());
        }
        if let Some(known) = self.by_id.get_mut(&region.id)
            && status.leads()
            && known.route.term <= Some(status.term)
        {
            (known.leader, known.route.term) = (Some(status.replica.store()), Some(status.term));
        }
        has_new_range
    }

    fn insert(&mut self, region: Arc<RegionDescriptor>, old: Option<&RegionLocation>) {
        self.ranges.insert(&region);
        let (leader, term) = old.map_or((None, None), |old| (old.leader, old.route.term));
        let route = RegionRoute { region: region.id, version: region.epoch.version, term };
        self.by_id.insert(region.id, RegionLocation { region, leader, route });
    }

    fn remove(&mut self, region: RegionId) -> Option<RegionLocation> {
        let old = self.by_id.remove(&region)?;
        self.ranges.remove(&old.region);
        Some(old)
    }
}
