//! The record of each proposal and read, against which the promises to clients are checked.

use quorate_node::ProposeError;
use quorate_raft::{GroupId, Mono, NodeId};

/// One proposal or read as its client sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Open,
    Applied,
    Failed(ProposeError),
    /// Its node crashed, so it gets no answer.
    Lost,
}

#[derive(Clone, Debug)]
pub(crate) struct Asked {
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    pub(crate) at: Mono,
    pub(crate) answered_at: Mono,
    pub(crate) outcome: Outcome,
    /// For a read: how many numbers were acknowledged when it began.
    pub(crate) must_see: usize,
}
