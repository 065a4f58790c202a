//! The state that snapshots are taken of: a port that each state machine fills.

use std::{fmt, sync::Arc};

use quorate_engine::{FileImport, Table, View};
use quorate_raft::EntryId;
use quorate_storage::StateDir;

/// The newest visible state of a group, from which a snapshot is taken.
#[derive(Clone, Debug)]
pub struct NewestState {
    /// An immutable view of it.
    pub view: Arc<dyn View>,
    /// The tables that make up the state.
    pub tables: Vec<Table>,
    /// The last entry in it.
    pub applied: EntryId,
    /// A lower bound of its keys and values, in bytes.
    pub held_bytes: u64,
}

/// Supplies a group's newest state.
pub trait StateSource: fmt::Debug + Send + Sync {
    /// The newest state that can be sent. It must be no older than the last checkpoint: the log may
    /// be compacted up to there, and the receiver continues with the entries after this state.
    fn newest(&self) -> NewestState;

    /// The tables that a witness receives: what it needs as a member, and no data.
    fn witness_tables(&self) -> Vec<Table>;

    /// Whether the state machine runs on beside damage in this state, and repairs it or
    /// [stalls](crate::StateMachine::is_stalled). Otherwise only a snapshot saves the process.
    fn survives_damage(&self) -> bool {
        false
    }

    /// Whether the newest state may be sent. One that was opened beside damage may not even know
    /// its last entry.
    fn is_sendable(&self) -> bool {
        true
    }

    /// A receiver of the sender's table files in `dir`; `None` if a snapshot must come as pairs.
    /// The engine that a [restore](crate::StateMachine::restore) installs into must adopt them.
    fn import_files(&self, _dir: &StateDir) -> Option<Box<dyn FileImport>> {
        None
    }
}
