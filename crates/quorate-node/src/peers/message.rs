//! What crosses the wire between nodes.

use bytes::Bytes;
use quorate_raft::{GroupId, Message, SnapshotMeta, Term};

use crate::log::Entry;

/// One message from a node to another.
///
/// The transport may lose, delay and repeat messages; everything here bears that. `Snapshot*` and `Service*` are the
/// runtime's, the others are [`Node`](crate::Node)'s.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum PeerMessage {
    /// The sender's node is there: for groups that are quiet, which say nothing themselves.
    Alive,
    /// The Raft protocol's own. Entries share their content with log and state machine.
    Raft {
        /// Whose.
        group: GroupId,
        /// What.
        message: Message<Vec<Entry>>,
    },
    /// Proposals for the leader, numbered without gaps from 0 in each (sender, incarnation, term), so that a resend is never
    /// appended twice.
    Forward {
        /// Whose.
        group: GroupId,
        /// The only term in which they may be appended.
        term: Term,
        /// Which run of the sender's process; unique to it.
        incarnation: u64,
        /// Number of the first proposal.
        number: u64,
        /// Sealed proposals, in order.
        #[cfg_attr(feature = "serde", serde(with = "crate::serde_base64::list"))]
        proposals: Vec<Bytes>,
    },
    /// The answer to `Forward`: everything before `next` was taken in, or is appended already.
    ForwardAck {
        /// Whose.
        group: GroupId,
        /// The term of the `Forward`.
        term: Term,
        /// The incarnation of the `Forward`.
        incarnation: u64,
        /// The number expected next.
        next: u64,
        /// Whether the `Forward` began behind `next`: what lies between was lost and must be sent again.
        gap: bool,
    },
    /// The other answer to `Forward`: these are not appended in this term, since not every member could apply them.
    ForwardRefused {
        /// Whose.
        group: GroupId,
        /// The term of the `Forward`.
        term: Term,
        /// The incarnation of the `Forward`.
        incarnation: u64,
        /// Their numbers.
        numbers: Vec<u64>,
    },
    /// A call of something only the leader does, such as renewing a lease.
    ServiceRequest {
        /// The caller's number for it.
        id: u64,
        /// What is called.
        #[cfg_attr(feature = "serde", serde(with = "crate::serde_base64"))]
        body: Bytes,
    },
    /// The answer to `ServiceRequest`.
    ServiceReply {
        /// The caller's number.
        id: u64,
        /// The result.
        #[cfg_attr(feature = "serde", serde(with = "crate::serde_base64"))]
        body: Bytes,
    },
    /// A piece of a snapshot file. The sender sends the next one when the receiver acknowledged enough.
    SnapshotChunk {
        /// Whose.
        group: GroupId,
        /// The leader's term.
        term: Term,
        /// The leader's number for this transfer; a new one for each attempt.
        transfer: u64,
        /// What the whole is.
        snapshot: SnapshotMeta,
        /// Which piece, from 0.
        number: u64,
        /// Whether it is the last one.
        last: bool,
        /// The piece.
        #[cfg_attr(feature = "serde", serde(with = "crate::serde_base64"))]
        data: Bytes,
    },
    /// The first piece of a snapshot is there, and more are to come: which pieces of the state does the receiver have?
    SnapshotAsk {
        /// Whose.
        group: GroupId,
        /// The transfer's number.
        transfer: u64,
        /// Which part of the answer is wanted, from 0; a part that comes makes the one before it unnecessary.
        part: u64,
        /// How large pieces are on average, in bytes.
        piece_bytes: u32,
    },
    /// The answer to `SnapshotAsk`.
    SnapshotHas {
        /// Whose.
        group: GroupId,
        /// The transfer's number.
        transfer: u64,
        /// Which part it is.
        part: u64,
        /// Whether it is the last one.
        last: bool,
        /// Names of pieces, 16 bytes each.
        #[cfg_attr(feature = "serde", serde(with = "crate::serde_base64"))]
        names: Bytes,
    },
    /// The answer to `SnapshotChunk`.
    SnapshotAck {
        /// Whose.
        group: GroupId,
        /// The transfer's number.
        transfer: u64,
        /// How far the receiver is.
        progress: SnapshotProgress,
    },
}

/// How far a snapshot transfer is at its receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum SnapshotProgress {
    /// All pieces before this one are there; this one is expected next.
    Expect(u64),
    /// Everything is there, checked and durable.
    Done,
    /// The transfer is off: another one runs, a piece was bad, or the disk failed.
    Refused,
}

impl PeerMessage {
    /// The group that it is about; `None`: it is a service's, or of the whole node.
    pub fn group(&self) -> Option<GroupId> {
        match self {
            Self::Raft { group, .. }
            | Self::Forward { group, .. }
            | Self::ForwardAck { group, .. }
            | Self::ForwardRefused { group, .. }
            | Self::SnapshotChunk { group, .. }
            | Self::SnapshotAsk { group, .. }
            | Self::SnapshotHas { group, .. }
            | Self::SnapshotAck { group, .. } => Some(*group),
            Self::Alive | Self::ServiceRequest { .. } | Self::ServiceReply { .. } => None,
        }
    }

    /// Whether it must not queue behind bulk: elections, signs of life, reads, acknowledgements and leader-only calls.
    pub fn is_urgent(&self) -> bool {
        match self {
            Self::Raft { message, .. } => match message {
                Message::AppendEntries { .. } | Message::InstallSnapshot { .. } => false,
                Message::RequestVote { .. }
                | Message::RequestVoteReply { .. }
                | Message::AppendEntriesReply { .. }
                | Message::Heartbeat { .. }
                | Message::HeartbeatReply { .. }
                | Message::ReadIndex { .. }
                | Message::ReadIndexReply { .. }
                | Message::TimeoutNow { .. } => true,
            },
            Self::Forward { .. }
            | Self::SnapshotChunk { .. }
            | Self::SnapshotAsk { .. }
            | Self::SnapshotHas { .. } => false,
            Self::Alive
            | Self::ForwardAck { .. }
            | Self::ForwardRefused { .. }
            | Self::ServiceRequest { .. }
            | Self::ServiceReply { .. }
            | Self::SnapshotAck { .. } => true,
        }
    }

    /// How much content it carries, in bytes: what is worth counting of its size.
    pub fn content_bytes(&self) -> u64 {
        let sum = |sizes: &mut dyn Iterator<Item = usize>| sizes.sum::<usize>() as u64;
        match self {
            Self::Raft { message: Message::AppendEntries { entries, .. }, .. } => {
                sum(&mut entries.iter().map(|entry| entry.payload.len()))
            }
            Self::Forward { proposals, .. } => sum(&mut proposals.iter().map(Bytes::len)),
            Self::SnapshotChunk { data, .. } => data.len() as u64,
            Self::SnapshotHas { names, .. } => names.len() as u64,
            Self::ServiceRequest { body, .. } | Self::ServiceReply { body, .. } => {
                body.len() as u64
            }
            Self::Alive
            | Self::Raft { .. }
            | Self::ForwardAck { .. }
            | Self::ForwardRefused { .. }
            | Self::SnapshotAsk { .. }
            | Self::SnapshotAck { .. } => 0,
        }
    }
}
