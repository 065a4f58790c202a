//! What an initial member knows about whether its cluster is new. `new_cluster` acts on it.

use std::collections::BTreeSet;

use quorate_raft::NodeId;

/// The state of a cluster's first raise of the feature level.
#[derive(Debug, Default)]
pub(crate) struct BootstrapState {
    /// This process started with an empty state, and has seen no earlier build and no earlier use.
    pub(crate) may_be_new: bool,
    /// This process caught up before any member had served a client.
    pub(crate) saw_unused: bool,
    /// The initial members that have not connected yet.
    pub(crate) unmet: BTreeSet<NodeId>,
    /// The highest level that all peers that have connected support.
    pub(crate) level_max: u8,
    /// A raise is in flight.
    pub(crate) is_raising: bool,
}
