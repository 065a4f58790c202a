//! The wire formats between stores: packets of messages, and the entries of regions' logs.
//!
//! A packet is a list of [`StoreMessage`]s in `quorate_tikv_region::codec`'s encoding, so the votes
//! and heartbeats of many regions travel together. `docs/formats/regions.md` describes the formats.

pub(crate) mod entry;
mod outbox;

use bytes::Bytes;
use quorate_node::Entry;
use quorate_raft::{EntryId, EntryMeta, Index, Message, Term};
use quorate_tikv_region::{
    MergeAttempt, MergeIntent, RegionId, RegionState, ReplicaId,
    codec::{self, CodecError},
};
use serde::{Deserialize, Serialize};

pub(crate) use self::outbox::Outbox;
use crate::PacketLane;

/// The program's messages up to this size, such as requests for timestamps, don't wait behind
/// entries.
const URGENT_PROGRAM_BYTES: usize = 4 << 10;

/// One message between stores. The order of the variants is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StoreMessage {
    /// The sender is running. It stands in for the heartbeats of all idle regions.
    Alive,
    Raft {
        region: RegionId,
        from: ReplicaId,
        to: ReplicaId,
        message: Message<Vec<WireEntry>>,
    },
    /// The sender never had this replica, and needs a snapshot.
    Absent {
        region: RegionId,
        replica: ReplicaId,
    },
    /// Asks whether the sender's replica is still a member. Only a "no" is answered.
    Query {
        region: RegionId,
        replica: ReplicaId,
    },
    /// A committed change has removed the receiver's replica, or merged its region away.
    Removed {
        region: RegionId,
        replica: ReplicaId,
        is_merged: bool,
    },
    /// The sender's replica is damaged. The leader replaces it once another is verified.
    Damaged {
        region: RegionId,
        replica: ReplicaId,
    },
    /// A merge's target asks for the source to be frozen, or thawed after an abort.
    MergeRequest {
        intent: MergeIntent,
        is_aborted: bool,
    },
    /// The sender holds the frozen source and the absorbing target, durably.
    SourceFrozen(MergeAttempt),
    /// The source is not frozen for this attempt and can't be any more.
    SourceReleased(MergeAttempt),
    /// Opens a transfer. It counts as chunk 0.
    SnapshotOffer {
        transfer: u64,
        offer: Box<SnapshotOffer>,
    },
    SnapshotChunk {
        transfer: u64,
        number: u64,
        chunk: Chunk,
    },
    SnapshotReply {
        transfer: u64,
        reply: SnapshotReply,
    },
    /// The checksum of the sender's replica at an index.
    Checksum {
        region: RegionId,
        index: Index,
        checksum: u32,
    },
    /// For the receiver's observer.
    Program(Bytes),
    /// A hibernating leader asks whether a member's replica exists. Only a "no" is answered, as
    /// `Absent`.
    Probe {
        region: RegionId,
        replica: ReplicaId,
    },
    /// The sender's replica is stalled, and the entries that it can't apply have filled its log.
    LogFull {
        region: RegionId,
        replica: ReplicaId,
    },
    /// The sender can't read these keys, and knows of no intact replica. From feature level 5.
    PatchWanted(RegionSpan),
    /// The answer, for the first of those keys that the sender can read.
    Patch(RangePatch),
    /// The pressure of the sender's engine, from 0 to 1,000. From feature level 5.
    Pressure(u16),
    /// Asks for a `Pong` with this number. From feature level 8.
    Ping(u64),
    Pong(u64),
}

/// A range of keys in one table of a region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RegionSpan {
    pub(crate) region: RegionId,
    /// The position in the machine's list of tables.
    pub(crate) table: usize,
    pub(crate) start: Bytes,
    /// The first key after it; empty for none.
    pub(crate) end: Bytes,
}

/// All pairs of a span, as a replica has them after an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RangePatch {
    pub(crate) span: RegionSpan,
    pub(crate) applied: EntryId,
    /// As in a [`Chunk`].
    pub(crate) pairs: Bytes,
}

/// A log entry in a packet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WireEntry(EntryMeta, Bytes);

impl From<Entry> for WireEntry {
    fn from(entry: Entry) -> Self {
        Self(entry.meta, entry.payload)
    }
}

impl From<WireEntry> for Entry {
    fn from(WireEntry(meta, payload): WireEntry) -> Self {
        Self { meta, payload }
    }
}

/// The description of an offered snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotOffer {
    pub(crate) from: ReplicaId,
    pub(crate) to: ReplicaId,
    /// The term in which the sender leads. A snapshot of a sender that does not lead can create a
    /// replica, but not change one.
    pub(crate) term: Option<Term>,
    pub(crate) state: RegionState,
    pub(crate) applied: EntryId,
}

/// Pairs of one table in key order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chunk {
    /// The position in the machine's list of tables.
    pub(crate) table: usize,
    /// Keys and values, each behind its length as four bytes, little endian.
    pub(crate) pairs: Bytes,
    pub(crate) is_last: bool,
}

/// The receiver's answer to an offer or a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SnapshotReply {
    /// Send the chunk with this number.
    Next(u64),
    /// The snapshot is installed, or not needed.
    Done,
    /// The transfer is dropped. A new one may succeed later.
    Later,
}

impl StoreMessage {
    fn lane(&self) -> PacketLane {
        let is_bulk = matches!(
            self,
            Self::Raft { message: Message::AppendEntries { .. }, .. }
                | Self::SnapshotChunk { .. }
                | Self::Patch(_)
        ) || matches!(self, Self::Program(body) if body.len() > URGENT_PROGRAM_BYTES);
        if is_bulk { PacketLane::Bulk } else { PacketLane::Urgent }
    }

    /// Its approximate size in a packet.
    fn size_hint(&self) -> usize {
        const HEAD_BYTES: usize = 48;
        if let Self::Raft { message: Message::AppendEntries { entries, .. }, .. } = self {
            HEAD_BYTES + entries.iter().map(|entry| entry.1.len() + 16).sum::<usize>()
        } else if let Self::SnapshotChunk { chunk: Chunk { pairs: body, .. }, .. }
        | Self::Patch(RangePatch { pairs: body, .. })
        | Self::Program(body) = self
        {
            HEAD_BYTES + body.len()
        } else {
            HEAD_BYTES
        }
    }
}

/// A received packet.
pub(crate) struct Packet {
    pub(crate) messages: Result<Vec<StoreMessage>, CodecError>,
    /// About the memory that it holds.
    pub(crate) bytes: usize,
}

impl Packet {
    pub(crate) fn decode(encoded: &[u8]) -> Self {
        let messages = decode_packet(encoded);
        Self { bytes: encoded.len() + messages.as_deref().map_or(0, size_of_val), messages }
    }
}

fn decode_packet(packet: &[u8]) -> Result<Vec<StoreMessage>, CodecError> {
    codec::decode(packet)
}

/// Whether `bytes` are a well-formed packet. For fuzzing.
pub fn is_packet(bytes: &[u8]) -> bool {
    decode_packet(bytes).is_ok()
}

/// A packet's messages as text. For traces.
pub fn describe_packet(bytes: &[u8]) -> String {
    decode_packet(bytes).map_or_else(|error| error.to_string(), |messages| format!("{messages:?}"))
}
