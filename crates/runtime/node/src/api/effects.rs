//! The outputs of a node: the work that its driver must do.

use std::collections::BTreeSet;

use quorate_raft::{
    Broken, EntryRange, GroupId, HardState, Index, IoToken, NodeId, Notice, Reject, Role,
    SnapshotMeta, Term,
};

use super::membership::ChangeAnswer;
use crate::command::Unreadable;
use crate::log::{Entry, LogError, LogRecord};
use crate::peers::PeerMessage;

/// Effects of one or more steps, in buffers that the caller owns and reuses.
///
/// The runtime's duties, in this order:
/// 1. send everything in `send`; nothing in it waits for the disk (the node holds back messages
///    that do);
/// 2. hand `apply` to the state machine, in order; it is all durable in this node's log;
/// 3. append all of `io` to the log in one call, sync once, and give
///    [`NodeEvent::IoDone`](crate::NodeEvent::IoDone) for [`NodeEffects::tokens`]. Records may be
///    batched over several rounds, or split, if their order is kept. Before an [`NodeIo::Install`]
///    is appended, the state machine must have installed the snapshot durably;
/// 4. deliver the answers;
/// 5. if `fault` is set, stop: the log is not readable.
///
/// If `broken` is set, do none of this: save the result of
/// [`Node::recording`](crate::Node::recording) and stop.
#[derive(Debug, Default)]
pub struct NodeEffects {
    /// Records to make durable, in this order.
    pub io: Vec<NodeIo>,
    /// Messages to send, in this order for each receiver.
    pub send: Vec<(NodeId, PeerMessage)>,
    /// Committed entries for the state machines; without gaps for each group.
    pub apply: Vec<Apply>,
    /// Proposals that failed; the state machine will not answer them.
    pub answers: Vec<Answer>,
    /// Reads that completed or failed.
    pub reads: Vec<ReadAnswer>,
    /// Membership changes that completed or failed.
    pub changes: Vec<ChangeAnswer>,
    /// The group and receiver of each append that was dropped because the log was busy. The driver
    /// must report each as [`NodeEvent::Unsent`](crate::NodeEvent::Unsent), like any unsent
    /// message.
    pub unsent: BTreeSet<(GroupId, NodeId)>,
    /// Peers that need a snapshot.
    pub snapshots: Vec<SnapshotOrder>,
    /// Changes of role, in order.
    pub roles: Vec<RoleChange>,
    /// The core's other notices, for logging.
    pub notices: Vec<(GroupId, Notice)>,
    /// Rejected Raft messages, at most one per sender. A correct peer sends none.
    pub refused: Vec<Refused>,
    /// Peers that sent entries or proposals which this node cannot apply. None of those was
    /// accepted.
    pub unreadable: Vec<(NodeId, Unreadable)>,
    /// Reading the log failed.
    pub fault: Option<LogError>,
    /// A core violated an invariant, possibly several steps ago. No effect of this round may be
    /// executed.
    pub broken: Option<(GroupId, Broken)>,
}

impl NodeEffects {
    /// Empties all buffers and keeps their memory.
    pub fn clear(&mut self) {
        self.io.clear();
        self.send.clear();
        self.apply.clear();
        self.answers.clear();
        self.reads.clear();
        self.changes.clear();
        if !self.unsent.is_empty() {
            self.unsent.clear();
        }
        self.snapshots.clear();
        self.roles.clear();
        self.notices.clear();
        self.refused.clear();
        self.unreadable.clear();
        self.fault = None;
        self.broken = None;
    }

    /// Adds the effects of later steps.
    pub fn append(&mut self, mut later: Self) {
        self.io.append(&mut later.io);
        self.send.append(&mut later.send);
        self.apply.append(&mut later.apply);
        self.answers.append(&mut later.answers);
        self.reads.append(&mut later.reads);
        self.changes.append(&mut later.changes);
        self.unsent.append(&mut later.unsent);
        self.snapshots.append(&mut later.snapshots);
        self.roles.append(&mut later.roles);
        self.notices.append(&mut later.notices);
        self.refused.append(&mut later.refused);
        self.unreadable.append(&mut later.unreadable);
        self.fault = self.fault.take().or(later.fault);
        self.broken = self.broken.take().or(later.broken);
    }

    /// The newest token of each group in `io`.
    pub fn tokens(&self) -> Vec<(GroupId, IoToken)> {
        NodeIo::newest_tokens(&self.io)
    }
}

/// A peer's message that the core rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The group that it was addressed to.
    pub group: GroupId,
    /// The sender.
    pub from: NodeId,
    /// The reason.
    pub why: Reject,
}

/// One record to make durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeIo {
    /// Hard state and entries, as one record.
    Save {
        /// The group.
        group: GroupId,
        /// Reported by `IoDone`.
        token: IoToken,
        /// The hard state, when it changed.
        hard_state: Option<HardState>,
        /// Position of the first entry, or the one after the last when there are none.
        first: Index,
        /// The entries.
        entries: Vec<Entry>,
    },
    /// The received snapshot becomes the state.
    Install {
        /// The group.
        group: GroupId,
        /// Reported by `IoDone`.
        token: IoToken,
        /// The hard state that goes with it.
        hard_state: HardState,
        /// The snapshot's metadata.
        snapshot: SnapshotMeta,
    },
    /// The log now starts after `base`. No `IoDone` is expected.
    Compacted {
        /// The group.
        group: GroupId,
        /// The new start.
        base: SnapshotMeta,
    },
    /// The group left this node and the log drops it. `IoDone` reports it with the token
    /// [`REMOVED`].
    Removed {
        /// The group.
        group: GroupId,
    },
}

/// The token that `IoDone` reports when a group's removal is durable. It is greater than every
/// token of a core.
pub const REMOVED: IoToken = IoToken(u64::MAX);

impl NodeIo {
    /// The newest token of each group in `io`.
    pub fn newest_tokens(io: &[Self]) -> Vec<(GroupId, IoToken)> {
        let mut newest: Vec<_> = io.iter().rev().filter_map(Self::token).collect();
        // The sort is stable, so each group's last record stays in front.
        newest.sort_by_key(|(group, _)| *group);
        newest.dedup_by_key(|(group, _)| *group);
        newest
    }

    /// The record that the log takes.
    pub fn record(&self) -> LogRecord<'_> {
        match self {
            Self::Save { group, hard_state, first, entries, .. } => {
                LogRecord::Save { group: *group, hard_state: *hard_state, first: *first, entries }
            }
            Self::Install { group, hard_state, snapshot, .. } => {
                LogRecord::Install { group: *group, hard_state: *hard_state, snapshot }
            }
            Self::Compacted { group, base } => LogRecord::Compacted { group: *group, base },
            Self::Removed { group } => LogRecord::Removed { group: *group },
        }
    }

    /// The content of its entries, in bytes.
    pub fn bytes(&self) -> u64 {
        let Self::Save { entries, .. } = self else { return 0 };
        entries.iter().map(|entry| entry.payload.len() as u64).sum()
    }

    /// The group and token for `IoDone`, if this record has one.
    pub fn token(&self) -> Option<(GroupId, IoToken)> {
        match self {
            Self::Save { group, token, .. } | Self::Install { group, token, .. } => {
                Some((*group, *token))
            }
            Self::Removed { group } => Some((*group, REMOVED)),
            Self::Compacted { .. } => None,
        }
    }
}

/// Committed entries to apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Apply {
    /// The group.
    pub group: GroupId,
    /// The index of the first entry.
    pub first: Index,
    /// The entries; never empty.
    pub entries: Vec<Entry>,
}

impl Apply {
    /// The indexes that it covers.
    pub fn range(&self) -> EntryRange {
        let last = Index(self.first.0 + (self.entries.len() as u64).saturating_sub(1));
        EntryRange { first: self.first, last }
    }
}

/// A failed proposal, which the state machine of this node will not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The group.
    pub group: GroupId,
    /// The proposal's number.
    pub sequence: u64,
    /// The reason.
    pub error: ProposeError,
}

/// Why a proposal or a read failed. `has_no_effect` tells whether a proposal surely has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// The queues are full, or the state machine is too far behind.
    #[error("too many requests")]
    Overloaded,
    /// It timed out without a leader and was never proposed.
    #[error("no leader")]
    NoLeader,
    /// It timed out after it was sent to a leader that is gone, and there is no new leader.
    #[error("the leader was lost while the proposal was in flight")]
    LeaderLost,
    /// It was bound to a leadership that has ended, and has no effect.
    #[error("not the leader")]
    NotLeader,
    /// It timed out.
    #[error("timed out")]
    Timeout,
    /// A snapshot replaced the entries that may contain it.
    #[error("outcome unknown: a snapshot was installed")]
    Superseded,
    /// Not every member could apply it: it is malformed, or too new for a member's version.
    #[error("the command can't be read by all members: their versions differ")]
    Refused,
    /// The member's disk is faulted.
    #[error("the disk of this member is faulted")]
    Faulted,
    /// The group is not on this node, or was removed before this was proposed.
    #[error("the group is not on this member")]
    NoGroup,
    /// The group was removed from this node while the proposal was in flight.
    #[error("outcome unknown: the group was removed from this member")]
    GroupRemoved,
}

impl ProposeError {
    /// Whether the proposal surely has no effect, now or later.
    pub fn has_no_effect(self) -> bool {
        match self {
            Self::Overloaded
            | Self::NoLeader
            | Self::NotLeader
            | Self::Refused
            | Self::Faulted
            | Self::NoGroup => true,
            Self::LeaderLost | Self::Timeout | Self::Superseded | Self::GroupRemoved => false,
        }
    }
}

/// The outcome of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadAnswer {
    /// The group.
    pub group: GroupId,
    /// The read's number.
    pub id: u64,
    /// `Ok`: the state machine is now recent enough for a linearizable read.
    pub result: Result<(), ProposeError>,
}

/// A peer needs a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotOrder {
    /// The group.
    pub group: GroupId,
    /// The receiver.
    pub to: NodeId,
    /// The leader's term; goes with every chunk.
    pub term: Term,
}

/// This node's role or its known leader changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoleChange {
    /// The group.
    pub group: GroupId,
    /// The role now.
    pub role: Role,
    /// The term now.
    pub term: Term,
    /// The leader, if known.
    pub leader: Option<NodeId>,
}
