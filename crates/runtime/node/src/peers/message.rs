//! The messages between nodes.

use bytes::Bytes;
use quorate_raft::{GroupId, Message, SnapshotMeta, Term};

use crate::log::Entry;

/// The largest body of a service's message that counts as urgent, in bytes.
const URGENT_BODY_BYTES_MAX: usize = 256 << 10;

/// One message from a node to another.
///
/// The transport may lose, delay and repeat messages; every message here tolerates that.
/// `Snapshot*` and `Service*` belong to the runtime, the others to [`Node`](crate::Node).
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum PeerMessage {
    /// The sender's node is alive. Replaces the heartbeats of quiet groups.
    Alive,
    /// A Raft message. Its entries share their payloads with the log and the state machine.
    Raft {
        /// The group.
        group: GroupId,
        /// The message.
        message: Message<Vec<Entry>>,
    },
    /// Proposals for the leader, numbered without gaps from 0 in each (sender, incarnation, term),
    /// so that a resend is never appended twice. One without proposals only asks for an answer.
    Forward {
        /// The group.
        group: GroupId,
        /// The only term in which they may be appended.
        term: Term,
        /// Identifies the run of the sender's process.
        incarnation: u64,
        /// Number of the first proposal.
        number: u64,
        /// Sealed proposals, in order.
        #[cfg_attr(feature = "serde", serde(with = "crate::serde_base64::list"))]
        proposals: Vec<Bytes>,
    },
    /// The answer to `Forward`: all proposals before `next` are queued or appended.
    ForwardAck {
        /// The group.
        group: GroupId,
        /// The term of the `Forward`.
        term: Term,
        /// The incarnation of the `Forward`.
        incarnation: u64,
        /// The number expected next.
        next: u64,
        /// Whether the `Forward` began after `next`: the proposals in between were lost and must be
        /// resent.
        gap: bool,
    },
    /// The other answer to `Forward`: these are not appended in this term, since not every member
    /// could apply them.
    ForwardRefused {
        /// The group.
        group: GroupId,
        /// The term of the `Forward`.
        term: Term,
        /// The incarnation of the `Forward`.
        incarnation: u64,
        /// Their numbers.
        numbers: Vec<u64>,
    },
    /// A call to a service of another member, such as renewing a lease at the leader.
    ServiceRequest {
        /// The caller's number for it.
        id: u64,
        /// The encoded call.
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
    /// A chunk of a snapshot file. The sender continues as the receiver acknowledges.
    SnapshotChunk {
        /// The group.
        group: GroupId,
        /// The leader's term.
        term: Term,
        /// The leader's number for this transfer; a new one for each attempt.
        transfer: u64,
        /// The snapshot's metadata.
        snapshot: SnapshotMeta,
        /// The chunk's number, from 0.
        number: u64,
        /// Whether it is the last one.
        last: bool,
        /// The chunk.
        #[cfg_attr(feature = "serde", serde(with = "crate::serde_base64"))]
        data: Bytes,
    },
    /// Asks which pieces of the state the receiver already has. Sent once the first chunk has
    /// arrived, if more follow.
    SnapshotAsk {
        /// The group.
        group: GroupId,
        /// The transfer's number.
        transfer: u64,
        /// The wanted part of the answer, from 0. Asking for a part releases the previous one.
        part: u64,
        /// How large pieces are on average, in bytes.
        piece_bytes: u32,
    },
    /// The answer to `SnapshotAsk`.
    SnapshotHas {
        /// The group.
        group: GroupId,
        /// The transfer's number.
        transfer: u64,
        /// The part's number.
        part: u64,
        /// Whether it is the last one.
        last: bool,
        /// Names of pieces, 16 bytes each.
        #[cfg_attr(feature = "serde", serde(with = "crate::serde_base64"))]
        names: Bytes,
    },
    /// The answer to `SnapshotChunk`.
    SnapshotAck {
        /// The group.
        group: GroupId,
        /// The transfer's number.
        transfer: u64,
        /// The receiver's progress.
        progress: SnapshotProgress,
    },
}

/// The progress of a snapshot transfer at its receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum SnapshotProgress {
    /// All earlier chunks have arrived, and this one is expected next.
    Expect(u64),
    /// The snapshot is complete, verified and durable.
    Done,
    /// The transfer is aborted: another one is running, a chunk was invalid, or the disk failed.
    Refused,
}

impl PeerMessage {
    /// The message's group; `None` for messages of a service or of the whole node.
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

    /// Whether it must not queue behind bulk data: elections, heartbeats, reads, acknowledgements
    /// and calls of services, unless those are so large that they would hold up the rest.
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
            Self::ServiceRequest { body, .. } | Self::ServiceReply { body, .. } => {
                body.len() <= URGENT_BODY_BYTES_MAX
            }
            Self::Alive
            | Self::ForwardAck { .. }
            | Self::ForwardRefused { .. }
            | Self::SnapshotAck { .. } => true,
        }
    }

    /// Its payload in bytes, which approximates its size.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_service_message_does_not_hold_up_heartbeats() {
        let reply = |bytes| PeerMessage::ServiceReply { id: 1, body: vec![0; bytes].into() };
        assert!(reply(URGENT_BODY_BYTES_MAX).is_urgent());
        assert!(!reply(URGENT_BODY_BYTES_MAX + 1).is_urgent());
    }
}
