//! The messages in the queues of the Raft loop and of the apply loops.

use std::{collections::BTreeMap, sync::Arc};

use quorate_node::{Apply, GroupConfig, MembershipChange, NodeEvent, PeerMessage, RoleChange};
use quorate_raft::{EntryId, GroupId, Index, NodeId, SnapshotMeta};

use super::{Floors, Inspection, Replica, Statement};
use crate::{
    log::{CompletedJob, EndedSync},
    requests::Waiter,
};

/// An input of the Raft loop.
#[derive(Debug)]
pub(crate) enum RaftInput {
    /// An event for the node.
    Event(NodeEvent),
    /// A linearizable read.
    Read(GroupId, Waiter<()>),
    /// A request for a group's Raft state.
    Inspect(GroupId, Waiter<Inspection>),
    /// A membership change, if this process leads the group.
    Change(GroupId, Box<MembershipChange>, Waiter<()>),
    /// The group's replica is paused.
    Pause(GroupId),
    /// The host's tuning has changed.
    Tune,
    /// The node of each replica that has an id of its own.
    Aliases(BTreeMap<NodeId, NodeId>),
    /// Adds a group to this process.
    Add(Box<NewGroup>, Waiter<()>),
    /// Removes a group from this process.
    Remove(GroupId, Waiter<()>),
    /// The group's new state machine has applied the entries up to this index.
    Rewind(GroupId, Index, Waiter<()>),
    /// Erases the first group's entries up to this index from the log's files.
    EraseLog(Index, Waiter<()>),
    /// The outcome of writing a group's tombstone.
    Retired(GroupId, anyhow::Result<()>),
    /// Wakes the loop, usually because entries were applied that it waits for.
    Applied,
    /// A message to send with those of the next round.
    Send(NodeId, PeerMessage),
    /// The log loop completed or failed a job.
    LogDone(Box<CompletedJob>),
    /// A sync has ended that ran apart from its job.
    LogSynced(Box<EndedSync>),
    /// The group's state machine has installed the snapshot.
    Installed(GroupId),
    /// Adds the logs' summaries to this statement for a peer, or else shows them to the guard.
    ShowLogs(Option<Box<(NodeId, Statement)>>),
    /// The bounds on what this process, an old copy, has forgotten.
    Floors(Floors),
    /// Writes the flight recordings to files.
    KeepRecording,
    /// A request for a group's flight recording.
    Recording(GroupId, Waiter<Option<Vec<u8>>>),
    /// A fatal error outside the log: the loop ends with it at once.
    Failed(anyhow::Error),
    /// Stops the loop, after transferring leadership if that is quick.
    Stop,
}

impl RaftInput {
    /// Whether it is a local or a forwarded proposal.
    pub(crate) fn is_proposal(&self) -> bool {
        matches!(
            self,
            Self::Event(
                NodeEvent::Propose { .. }
                    | NodeEvent::Peer { message: PeerMessage::Forward { .. }, .. }
            )
        )
    }
}

/// A group that is added while the process runs.
#[derive(Debug)]
pub(crate) struct NewGroup {
    pub(crate) replica: Arc<Replica>,
    pub(crate) config: GroupConfig,
    /// The last entry of the state that it begins with; the default for an empty one.
    pub(crate) applied: EntryId,
}

/// An input of an apply loop. Inputs are processed in order.
#[derive(Debug)]
pub(crate) enum ApplyInput {
    /// Committed entries.
    Entries(Apply),
    /// This member's role changed.
    Role(RoleChange),
    /// Installs this snapshot and reports back; the log is about to restart after it.
    Install(SnapshotMeta),
    /// Offers a snapshot whose entries are committed and durable in the log.
    SkipTo(SnapshotMeta),
    /// Wakes the state machine for its own inputs.
    Look,
    /// Makes a checkpoint and stops the loop.
    Stop,
}
