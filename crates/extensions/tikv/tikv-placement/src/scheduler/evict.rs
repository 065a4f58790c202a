//! Handing over the leaders of evicted stores, as an operator asks before a restart.
//!
//! The plans count as a drain's, so they need no approval.

use std::collections::BTreeMap;

use quorate_tikv_region::{RegionId, StoreId};

use super::{DiskState, REGIONS_PER_PASS_MAX, StoreProfile, round::Round};
use crate::{Operator, PlanCause, RegionEntry};

impl Round<'_> {
    pub(super) fn is_evicted(&self, store: StoreId) -> bool {
        self.cluster.stores.get(&store).is_some_and(|it| it.is_evicted)
    }

    pub(super) fn takes_leaders(&self, store: StoreId) -> bool {
        self.cluster.stores.get(&store).is_some_and(StoreProfile::takes_leaders)
    }

    pub(super) fn evict_leaders(&mut self, cursors: &mut BTreeMap<StoreId, RegionId>) {
        let table = self.cluster.table;
        let evicted: Vec<_> = table.stores().filter(|store| self.is_evicted(*store)).collect();
        let each = REGIONS_PER_PASS_MAX.div_ceil(evicted.len().max(1));
        cursors.retain(|store, _| evicted.contains(store));
        for store in evicted {
            let cursor = cursors.entry(store).or_insert(RegionId(0));
            for entry in table.on_store_after(store, *cursor).take(each) {
                if !self.may_hand_over() {
                    return;
                }
                if entry.leader().is_some_and(|leader| leader.store() == store) {
                    self.hand_over(entry, store);
                }
                *cursor = entry.descriptor.id;
            }
        }
    }

    /// A rule's leader zone is preferred, but does not keep the leader on a store that will stop.
    fn hand_over(&mut self, entry: &RegionEntry, from: StoreId) {
        let region = entry.descriptor.id;
        let is_able =
            |it: &StoreId| self.takes_leaders(*it) && !self.cluster.table.is_damaged(region, *it);
        let rank = |it: &StoreId| {
            let is_full = self.disk(*it) == DiskState::Full;
            (is_full, !self.may_lead(entry, *it), !self.is_steady(*it), self.share(*it).leaders)
        };
        let heir = entry.descriptor.voter_stores().into_iter().filter(is_able).min_by_key(rank);
        if let Some(heir) = heir.filter(|_| self.is_free(entry, PlanCause::Drain)) {
            let reason = format!("the leaders of store {from} are evicted");
            self.propose(entry, PlanCause::Drain, reason, vec![Operator::Lead(region, heir)], None);
        }
    }
}
