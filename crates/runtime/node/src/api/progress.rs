//! The commit and apply positions of a group, and its pending requests.

use quorate_raft::Index;

/// The positions and pending requests of a group on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The last entry that is committed and durable here.
    pub committed: Index,
    /// The last entry given to the state machine, which gets more as it applies.
    pub handed: Index,
    /// The last entry that the state machine has applied.
    pub applied: Index,
    /// Proposals of this node without an answer.
    pub proposals: usize,
    /// Reads of this node without an answer.
    pub reads: usize,
    /// Proposals of other nodes that wait to be appended, and their content in bytes.
    pub forwarded: (usize, u64),
}
