//! The inputs of a node.

use bytes::Bytes;
use quorate_raft::{Fault, GroupId, Index, IoToken, NodeId, SnapshotMeta, Term};

use super::membership::MembershipChange;
use crate::peers::PeerMessage;

/// One input to a node.
#[derive(Clone, Debug)]
pub enum NodeEvent {
    /// Time has passed; given no later than [`Node::next_deadline`](crate::Node::next_deadline).
    Wake,
    /// A peer's message.
    Peer {
        /// The sender.
        from: NodeId,
        /// The message. `Service*` and `Snapshot*` messages belong to the runtime and are ignored
        /// here.
        message: PeerMessage,
    },
    /// A peer is reachable again. Messages that may have been lost are resent.
    PeerUp {
        /// The peer.
        node: NodeId,
    },
    /// The connection to this peer is lost, and with it the messages in flight of all groups.
    PeerDown {
        /// The peer.
        node: NodeId,
    },
    /// The peer's process appears to have ended: its connections are closed and its port refuses
    /// new ones.
    PeerGone {
        /// The peer.
        node: NodeId,
    },
    /// A message of this group could not be sent. Other groups are unaffected.
    Unsent {
        /// The group.
        group: GroupId,
        /// The new leader.
        to: NodeId,
    },
    /// The newest command version that every member is known to apply; 0 until this event arrives.
    /// A leader appends nothing newer.
    CommandVersion {
        /// The version.
        version: u8,
    },
    /// A client's command. Answered by the state machine once it is applied, or by an
    /// [`Answer`](crate::Answer).
    Propose {
        /// The group.
        group: GroupId,
        /// The proposal.
        proposal: Proposal,
    },
    /// A linearizable read. Always answered by a [`ReadAnswer`](crate::ReadAnswer).
    Read {
        /// The group.
        group: GroupId,
        /// The runtime's number for it.
        id: u64,
    },
    /// The state machine has applied everything up to here.
    Applied {
        /// The group.
        group: GroupId,
        /// The last index applied.
        index: Index,
    },
    /// The state machine is durable up to here, so the log may be compacted that far.
    Checkpointed {
        /// The group.
        group: GroupId,
        /// The last index that is durable in it.
        index: Index,
        /// The bytes to keep before `index` for lagging members, even beyond the group's numbers of
        /// entries and `log_bytes_max`. An entry counts 64 bytes besides its payload.
        log_bytes_kept: u64,
        /// The most payload bytes to keep before `index` for lagging members, however few entries
        /// that is.
        log_bytes_max: u64,
        /// The log to retain for members that are receiving a snapshot, if that is more than
        /// [`NodeConfig::log_hold_bytes_max`](crate::NodeConfig::log_hold_bytes_max).
        log_hold_bytes: u64,
    },
    /// This group's records in [`NodeEffects::io`](crate::NodeEffects) are durable up to `token`.
    IoDone {
        /// The group.
        group: GroupId,
        /// The newest durable token.
        token: IoToken,
    },
    /// The disk failed.
    Fault {
        /// The group.
        group: GroupId,
        /// The kind of failure.
        fault: Fault,
    },
    /// The disk that failed works again, and lost nothing.
    Repaired {
        /// The group.
        group: GroupId,
    },
    /// Sending a requested snapshot succeeded or failed.
    SnapshotSent {
        /// The group.
        group: GroupId,
        /// The new leader.
        to: NodeId,
        /// The snapshot that was sent; `None` on failure.
        snapshot: Option<SnapshotMeta>,
    },
    /// A leader's snapshot was received, verified and made durable, but is not installed.
    SnapshotReceived {
        /// The group.
        group: GroupId,
        /// The sender.
        from: NodeId,
        /// The sender's term.
        term: Term,
        /// The snapshot's metadata.
        snapshot: SnapshotMeta,
    },
    /// Changes the membership if this node leads. Always answered by a
    /// [`ChangeAnswer`](crate::ChangeAnswer).
    ChangeMembership {
        /// The group.
        group: GroupId,
        /// The runtime's number for it.
        id: u64,
        /// The current and the wanted membership.
        change: Box<MembershipChange>,
    },
    /// Transfers leadership.
    TransferLeader {
        /// The group.
        group: GroupId,
        /// The new leader.
        to: NodeId,
    },
}

impl NodeEvent {
    /// The group that the event is for; `None` if it concerns the whole node.
    pub fn group(&self) -> Option<GroupId> {
        match self {
            Self::Wake
            | Self::PeerUp { .. }
            | Self::PeerDown { .. }
            | Self::PeerGone { .. }
            | Self::CommandVersion { .. } => None,
            Self::Peer { message, .. } => message.group(),
            Self::Unsent { group, .. }
            | Self::Propose { group, .. }
            | Self::Read { group, .. }
            | Self::Applied { group, .. }
            | Self::Checkpointed { group, .. }
            | Self::IoDone { group, .. }
            | Self::Fault { group, .. }
            | Self::Repaired { group }
            | Self::SnapshotSent { group, .. }
            | Self::SnapshotReceived { group, .. }
            | Self::ChangeMembership { group, .. }
            | Self::TransferLeader { group, .. } => Some(*group),
        }
    }
}

/// A command that waits to be ordered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// This node's number for it, the one in its envelope; unique among all runs of this node.
    pub sequence: u64,
    /// The sealed command; see [`Envelope`](crate::Envelope).
    pub payload: Bytes,
    /// Where it may be proposed.
    pub scope: Scope,
}

/// Where a proposal may be proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// At the current or any later leader: it is forwarded, and proposed again when it is provably
    /// lost.
    Anywhere,
    /// Only on this node and in this term; never forwarded or retried. An example is the expiry of
    /// a lease that this leader observed.
    LeaderOf(Term),
}
