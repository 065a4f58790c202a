//! What a store needs of etcd's group. A member reads it from its own state; a joined store asks.

use std::{fmt::Debug, time::Duration};

use quorate_etcd_kv::StoreTable;
use quorate_tikv_region::StoreId;

/// For how long a process that is cut off from etcd's majority believes that authentication is off.
pub(super) const AUTH_STATE_AGE_MAX: Duration = Duration::from_secs(5);

/// Whether etcd's authentication is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AuthState {
    /// It is off.
    Off,
    /// It was on when this process last heard.
    On,
    /// It is off in the state of this member, which has long had no leader.
    OffWithoutLeader,
    /// No member has confirmed lately that it is off.
    Unknown,
}

/// A store's view of etcd's group.
pub(super) trait StoreCluster: Debug + Send + Sync {
    /// Runs at every call of a client.
    fn auth(&self) -> AuthState;

    /// The cluster's feature level, as far as this process knows it. Runs at every tick.
    fn feature_level(&self) -> u8;

    /// The id and the peer URLs under which PD's API lists this process, which runs `store`.
    fn own(&self, store: StoreId) -> (u64, Vec<String>);

    /// The store table, if it differs from `known`. Runs at every tick.
    fn newer_table(&self, known: &StoreTable) -> anyhow::Result<Option<StoreTable>>;

    /// The store table as this process has it now. Any thread may ask.
    fn current_table(&self) -> anyhow::Result<Option<StoreTable>> {
        self.newer_table(&StoreTable::default())
    }

    /// Takes a drained or lost store out of the table for good, if this process can.
    fn remove(&self, _store: StoreId) {}

    /// Whether balancing waits for a trough of the load. Runs at every tick.
    fn holds_balancing(&self, _wait: &mut quorate_etcd_server::TroughWait) -> bool {
        false
    }

    /// The store has begun to serve.
    fn opened(&self) {}
}
