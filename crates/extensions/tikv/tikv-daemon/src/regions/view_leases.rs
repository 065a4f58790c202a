//! A member's record of how long each joined store may still trust a view that it was sent.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use quorate_etcd_kv::StoreTable;
use quorate_host::milliseconds;
use quorate_raft::NodeId;
use quorate_tasks::Moment;

use super::cluster::AUTH_STATE_AGE_MAX;

/// The time for which a store trusts a view, with 1 % more for the drift of its clock.
pub(super) const VIEW_LEASE: Duration =
    AUTH_STATE_AGE_MAX.saturating_add(Duration::from_millis(50));

/// The leases of the views that this member has sent.
#[derive(Debug)]
pub(super) struct ViewLeases(Mutex<State>);

#[derive(Debug)]
struct State {
    /// The end of each store's last lease. Those that have ended are dropped.
    ends: BTreeMap<u32, Moment>,
    /// The end of the leases that are on no member's record: those that this member's previous
    /// process or a removed member has given.
    unrecorded_end: Moment,
    members: Vec<NodeId>,
}

impl ViewLeases {
    /// The record of a process that starts at `now`.
    pub(super) fn new(now: Moment) -> Self {
        let unrecorded_end = now + VIEW_LEASE;
        Self(Mutex::new(State { ends: BTreeMap::new(), unrecorded_end, members: Vec::new() }))
    }

    /// Records a view for `store`. Call it before the view's users are read, so that a view is
    /// either on the record or has every change that was applied when the record was read.
    pub(super) fn grant(&self, now: Moment, store: u32) {
        let mut state = self.0.lock();
        state.ends.retain(|_, end| *end > now);
        state.ends.insert(store, now + VIEW_LEASE);
    }

    /// Notes the present members. A late call only makes the leases look longer.
    pub(super) fn note_members(&self, now: Moment, members: Vec<NodeId>) {
        let mut state = self.0.lock();
        if state.members.iter().any(|member| !members.contains(member)) {
            state.unrecorded_end = now + VIEW_LEASE;
        }
        state.members = members;
    }

    /// The milliseconds that are left of the lease of each joined store in `table`.
    pub(super) fn remaining_ms(&self, now: Moment, table: &StoreTable) -> BTreeMap<u32, u64> {
        let state = self.0.lock();
        let remaining = |store: u32| {
            let end = state.ends.get(&store).copied().unwrap_or_default();
            milliseconds(end.max(state.unrecorded_end).since(now))
        };
        table.joined.iter().map(|store| (store.id, remaining(store.id))).collect()
    }
}

#[cfg(test)]
mod tests {
    use quorate_etcd_kv::JoinedStore;

    use super::*;

    #[test]
    fn lease_runs_from_a_view_a_start_or_the_removal_of_a_member() {
        let at = |seconds| Moment::default() + Duration::from_secs(seconds);
        let joined = [2, 3].map(|id| JoinedStore { id, ..JoinedStore::default() });
        let table = StoreTable { joined: joined.into(), ..StoreTable::default() };
        let leases = ViewLeases::new(at(0));
        let remaining =
            |seconds| Vec::from_iter(leases.remaining_ms(at(seconds), &table).into_values());
        assert_eq!(remaining(1), [4_050, 4_050]);

        leases.note_members(at(9), vec![NodeId(1)]);
        leases.note_members(at(10), vec![NodeId(1), NodeId(2)]);
        leases.grant(at(10), 3);
        assert_eq!(remaining(12), [0, 3_050]);
        leases.grant(at(12), 2);
        assert_eq!(remaining(12), [5_050, 3_050]);

        leases.note_members(at(20), vec![NodeId(1)]);
        assert_eq!(remaining(23), [2_050, 2_050]);
        assert_eq!(remaining(26), [0, 0]);
    }
}
