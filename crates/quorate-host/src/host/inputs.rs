//! The messages in the queues of the Raft loop and of the apply loops.

use std::sync::Arc;

use quorate_node::{Apply, GroupConfig, MembershipChange, NodeEvent, PeerMessage, RoleChange};
use quorate_raft::{GroupId, NodeId, SnapshotMeta};

use super::{Inspection, Replica};
use crate::{log::CompletedJob, requests::Waiter};

/// What the Raft side is given.
#[derive(Debug)]
pub(crate) enum RaftInput {
    /// For the node.
    Event(NodeEvent),
    /// A linearizable read.
    Read(GroupId, Waiter<()>),
    /// Somebody asks what this side knows.
    Inspect(GroupId, Waiter<Inspection>),
    /// These are to be a group's members, if this process leads it.
    Change(GroupId, Box<MembershipChange>, Waiter<()>),
    /// A group is to be on this process from now on.
    Add(Box<NewGroup>, Waiter<()>),
    /// A group is to be on this process no more.
    Remove(GroupId, Waiter<()>),
    /// It is noted durably that a group is removed, or could not be.
    Retired(GroupId, anyhow::Result<()>),
    /// Something was applied that this side waits for.
    Applied,
    /// To be sent with the messages of the next round.
    Send(NodeId, PeerMessage),
    /// A batch was written to the log, or could not be.
    LogDone(Box<CompletedJob>),
    /// The state machine is the snapshot that it was told to install.
    Installed(GroupId),
    /// Keep the flight recordings.
    KeepRecording,
    /// Somebody wants the flight recording of a group.
    Recording(GroupId, Waiter<Option<Vec<u8>>>),
    /// Something beside the log failed: end at once, with this error.
    Failed(anyhow::Error),
    /// End, after handing leadership over if that is quick.
    Stop,
}

/// A group that is made while the process runs.
#[derive(Debug)]
pub(crate) struct NewGroup {
    pub(crate) replica: Arc<Replica>,
    pub(crate) config: GroupConfig,
}

/// What the apply side is given, in the order in which it must happen.
#[derive(Debug)]
pub(crate) enum ApplyInput {
    /// Committed entries.
    Entries(Apply),
    /// This process plays another part.
    Role(RoleChange),
    /// The log is about to begin behind this snapshot: install it, and say so.
    Install(SnapshotMeta),
    /// The state machine has something of its own to look at.
    Look,
    /// Checkpoint and end.
    Stop,
}
