//! The state that snapshots are taken of: a port that each state machine fills.

use std::{fmt, sync::Arc};

use quorate_engine::{Table, View};
use quorate_raft::EntryId;

/// The newest state of a group that others may see, as a snapshot is taken of it.
#[derive(Clone, Debug)]
pub struct NewestState {
    /// It does not change any more.
    pub view: Arc<dyn View>,
    /// Which tables are the state.
    pub tables: Vec<Table>,
    /// The last entry in it.
    pub applied: EntryId,
    /// How many bytes of keys and values it holds, at least.
    pub held_bytes: u64,
}

/// Where a group's newest state is found.
pub trait StateSource: fmt::Debug + Send + Sync {
    /// The newest one that can be given away. It is no older than what the state machine last said to be durable: the log may be cut
    /// behind that, and whoever gets this state goes on with the entries that follow it.
    fn newest(&self) -> NewestState;

    /// The tables that a witness gets of it: what it needs to be a member, and no data.
    fn witness_tables(&self) -> Vec<Table>;
}
