//! The state of etcd's Raft group that a store needs. A member reads it locally; a joined store
//! queries the members.

use std::{fmt::Debug, sync::Arc, time::Duration};

use quorate_etcd_kv::{StoreStart, StoreTable};
use quorate_etcd_proto::etcdserverpb::Member;
use quorate_tikv_region::StoreId;

use super::users::Policy;

/// The time for which a process that is cut off from etcd's majority assumes that authentication is
/// still off, or that a role still has its grants.
pub(super) const AUTH_STATE_AGE_MAX: Duration = Duration::from_secs(5);

/// Whether etcd's authentication is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AuthState {
    /// It is off.
    Off,
    /// It was on at this process's last update.
    On,
    /// It is off in this member's state, but the member has long been without a leader.
    OffWithoutLeader,
    /// No member has recently confirmed that it is off.
    Unknown,
}

/// A store's view of etcd's group.
pub(super) trait StoreCluster: Debug + Send + Sync {
    /// The authentication state. Called for every client request.
    fn auth(&self) -> AuthState;

    /// The rights of all names, unless authentication was off at the last update. Called for every
    /// client request.
    fn policy(&self) -> Option<Arc<Policy>>;

    /// Whether this process has had contact with etcd's majority within [`AUTH_STATE_AGE_MAX`].
    fn is_confirmed(&self) -> bool;

    /// Whether the feature level has tenants. Called for every client request.
    fn has_tenants(&self) -> bool;

    /// Whether the restore that made the cluster is unfinished. Called for every client request.
    fn is_restoring(&self) -> bool;

    /// etcd's members.
    fn members(&self) -> Vec<Member>;

    /// The cluster's feature level, as far as this process knows it. Runs at every tick.
    fn feature_level(&self) -> u8;

    /// The id and the peer URLs under which PD's API lists this process, which runs `store`.
    fn own(&self, store: StoreId) -> (u64, Vec<String>);

    /// The store table, if it differs from `known`. Runs at every tick.
    fn newer_table(&self, known: &StoreTable) -> anyhow::Result<Option<StoreTable>>;

    /// The store table as this process knows it now. May be called from any thread.
    fn current_table(&self) -> anyhow::Result<Option<StoreTable>> {
        self.newer_table(&StoreTable::default())
    }

    /// Asks for a number that is durable in the store's directory to be recorded in the table.
    fn record_start(&self, start: StoreStart);

    /// Permanently removes a drained or lost store from the table, if this process can.
    fn remove(&self, _store: StoreId) {}

    /// Keeps the ids up to `last_used` from being given out again, if this process can.
    fn skip_used_ids(&self, _table: &StoreTable, _last_used: u32) {}

    /// Whether balancing waits for a period of low load. Runs at every tick.
    fn holds_balancing(&self, _wait: &mut quorate_etcd_server::TroughWait) -> bool {
        false
    }

    /// The settings and zone rules that the key space has saved, if this process has that.
    fn saved_settings(&self) -> anyhow::Result<quorate_tikv_pd::SavedSettings> {
        Ok(quorate_tikv_pd::SavedSettings::default())
    }

    /// Called when the store begins to serve.
    fn opened(&self) {}
}
