//! Tracks the regions written since the last pass, and the safe points that the writes in flight
//! passed.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use quorate_tikv_region::RegionId;

/// The kinds of writes that a region has had.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Written {
    pub(super) has_transactions: bool,
    pub(super) has_ttls: bool,
}

#[derive(Debug, Default)]
pub(crate) struct WriteLedger(Arc<Mutex<Entries>>);

#[derive(Debug, Default)]
struct Entries {
    /// The number of transactional writes in flight, by the safe point that they passed.
    in_flight: BTreeMap<u64, usize>,
    written: BTreeMap<RegionId, Written>,
}

/// A write in flight. Drop it when its outcome is visible.
#[derive(Debug)]
pub(crate) struct LedgerEntry {
    entries: Arc<Mutex<Entries>>,
    region: RegionId,
    /// `None`: a raw write with a TTL.
    safe_point: Option<u64>,
}

impl WriteLedger {
    /// Enters a transactional write, and returns the safe point that it must pass. The point is
    /// read under the lock, so a pass either sees the entry or began with a point that is no later.
    pub(crate) fn transaction(
        &self,
        region: RegionId,
        safe_point: impl FnOnce() -> u64,
    ) -> (LedgerEntry, u64) {
        let mut entries = self.0.lock();
        let point = safe_point();
        *entries.in_flight.entry(point).or_default() += 1;
        (LedgerEntry { entries: Arc::clone(&self.0), region, safe_point: Some(point) }, point)
    }

    pub(crate) fn ttl(&self, region: RegionId) -> LedgerEntry {
        LedgerEntry { entries: Arc::clone(&self.0), region, safe_point: None }
    }

    pub(super) fn has_any_below(&self, safe_point: u64) -> bool {
        self.0.lock().in_flight.range(..safe_point).next().is_some()
    }

    pub(super) fn take_written(&self) -> BTreeMap<RegionId, Written> {
        std::mem::take(&mut self.0.lock().written)
    }
}

impl Drop for LedgerEntry {
    fn drop(&mut self) {
        let mut entries = self.entries.lock();
        let written = entries.written.entry(self.region).or_default();
        let Some(point) = self.safe_point else {
            written.has_ttls = true;
            return;
        };
        written.has_transactions = true;
        match entries.in_flight.get_mut(&point) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => drop(entries.in_flight.remove(&point)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn safe_point_is_held_until_the_last_write_that_passed_it_ends() {
        let ledger = WriteLedger::default();
        for write in [(); 3].map(|()| ledger.transaction(RegionId(2), || 5)) {
            assert!(ledger.has_any_below(6) && !ledger.has_any_below(5));
            drop(write);
        }
        assert!(!ledger.has_any_below(6));
        assert!(ledger.take_written()[&RegionId(2)].has_transactions);
    }
}
