//! The requests that must be answered during lasting faults: a read and a write of each region.

use std::collections::{BTreeMap, BTreeSet};

use quorate_tikv_region::{RegionDescriptor, RegionId};

use crate::plan::MS;

/// A request without an answer is sent again after this long.
const RESEND_NS: u64 = 200 * MS;

/// One round of them. Regions split and merge meanwhile, so it is the keys that are counted.
#[derive(Debug, Default)]
pub(super) struct Probes {
    /// Whether the writes are puts, or deletions.
    pub(super) grows: bool,
    /// The keys that lack a read (`false`) or a write. The empty key stands for placement.
    unserved: BTreeSet<(bool, String)>,
    /// The open calls by id, each with its region and whether it writes.
    open: BTreeMap<u64, (RegionDescriptor, bool)>,
    /// The newest open call of each region and kind, and its time.
    newest: BTreeMap<(RegionId, bool), (u64, u64)>,
}

fn covers(region: &RegionDescriptor, key: &str) -> bool {
    if key.is_empty() {
        !region.has_range()
    } else {
        region.has_range() && region.contains(key.as_bytes())
    }
}

impl Probes {
    pub(super) fn new(keys: &[String], grows: bool) -> Self {
        let keys = keys.iter().cloned().chain([String::new()]);
        let unserved = keys.flat_map(|key| [(false, key.clone()), (true, key)]).collect();
        Self { grows, unserved, ..Self::default() }
    }

    /// The keys that are not served yet, each with whether it lacks a write.
    pub(super) fn unserved(&self) -> impl Iterator<Item = &(bool, String)> {
        self.unserved.iter()
    }

    /// Whether a call is due. If so, it is noted as sent under `id`.
    pub(super) fn begin(
        &mut self,
        id: u64,
        region: &RegionDescriptor,
        writes: bool,
        now: u64,
    ) -> bool {
        let key = (region.id, writes);
        let is_due = self.newest.get(&key).is_none_or(|(_, at)| now >= at + RESEND_NS);
        if is_due {
            self.newest.insert(key, (id, now));
            self.open.insert(id, (region.clone(), writes));
        }
        is_due
    }

    /// Takes the outcome of any call.
    pub(super) fn end(&mut self, id: u64, is_served: bool) {
        let Some((region, writes)) = self.open.remove(&id) else { return };
        self.newest.retain(|_, (newest, _)| *newest != id);
        if is_served {
            self.unserved.retain(|(kind, key)| *kind != writes || !covers(&region, key));
        }
    }
}
