//! The feed: the changes of the key space, for a consumer outside the quorum.
//!
//! A consumer begins with a base, which is a backup at a known log index, and applies the entries
//! after it. An entry is a command that succeeded and concerns keys, compactions, leases, alarms,
//! users or roles. Applied in order, each succeeds again and leads to its recorded revision.
//! A change of a setting that backups carry is an entry too.
//!
//! [`FeedBuffer`] keeps a member's newest entries. Format: `docs/formats/archive.md`.

mod buffer;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use prost::{Enumeration, Message};

pub use self::buffer::{FeedBuffer, FeedMiss, FeedSlice, FeedSource};
use crate::{Reader, SettingChange};

/// The gRPC method that answers a [`FeedRequest`] with a [`FeedReply`].
pub const FEED_READ_PATH: &str = "/quorate.Feed/Read";

/// The point after one log entry, with enough to tell one history from another.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct FeedPosition {
    /// The entry's index.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The entry's term.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The revision after the entry.
    #[prost(int64, tag = "3")]
    pub revision: i64,
    /// The [mark](FeedEntry::mark) of the feed's last entry up to here; 0 if it is not known.
    #[prost(fixed32, tag = "4")]
    pub mark: u32,
}

impl FeedPosition {
    /// The position of a state.
    pub fn of(reader: &Reader) -> Self {
        let applied = reader.applied();
        Self { index: applied.index, term: applied.term, revision: reader.revision(), mark: 0 }
    }

    /// Whether both may be the same point of the same history.
    pub fn agrees_with(&self, other: &Self) -> bool {
        (self.index, self.term, self.revision) == (other.index, other.term, other.revision)
            && (self.mark == other.mark || self.mark == 0 || other.mark == 0)
    }
}

/// One change.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FeedEntry {
    /// Its index in the source's log.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// When its leader appended it, in Unix milliseconds. Below feature level 8, when the member
    /// that recorded it applied it.
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    /// The revision after it.
    #[prost(int64, tag = "3")]
    pub revision: i64,
    /// The encoded [`Command`](crate::Command), with its caller if it had one.
    #[prost(bytes = "bytes", tag = "4")]
    pub command: Bytes,
    /// A number derived from its proposal's random id, never 0. Clusters that were restored from
    /// the same data reach the same indexes, terms and revisions, but with other marks.
    #[prost(fixed32, tag = "5")]
    pub mark: u32,
    /// A changed setting. The command then has no effect, and the mark is that of the position
    /// before, so standbys and earlier releases see no change.
    #[prost(message, optional, tag = "6")]
    pub setting: Option<SettingChange>,
}

/// All changes between two positions. An index without an entry changed nothing.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FeedBatch {
    /// The position before the first entry.
    #[prost(message, required, tag = "1")]
    pub after: FeedPosition,
    /// The position that the next batch follows.
    #[prost(message, required, tag = "2")]
    pub last: FeedPosition,
    /// The entries, by ascending index.
    #[prost(message, repeated, tag = "3")]
    pub entries: Vec<FeedEntry>,
}

/// Asks a member for changes. A member records them from its first such request on.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct FeedRequest {
    /// The consumer's position. Without one, the reply has no batch, and a backup that this member
    /// takes afterwards is a base from which it can continue.
    #[prost(message, optional, tag = "1")]
    pub after: Option<FeedPosition>,
    /// How long to wait if the log has not advanced.
    #[prost(uint32, tag = "2")]
    pub wait_ms: u32,
}

/// The answer to a [`FeedRequest`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FeedReply {
    /// The source's id, which the consumer compares.
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    /// A [`FeedOutcome`].
    #[prost(enumeration = "FeedOutcome", tag = "2")]
    pub outcome: i32,
    /// The newest position of this member.
    #[prost(message, required, tag = "3")]
    pub head: FeedPosition,
    /// The changes after the requested position.
    #[prost(message, optional, tag = "4")]
    pub batch: Option<FeedBatch>,
    /// The cluster also has regions, whose changes the feed does not carry.
    #[prost(bool, tag = "5")]
    pub has_stores: bool,
}

/// Whether a member can continue from a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum FeedOutcome {
    /// It can.
    Changes = 0,
    /// The position has left its buffer. Another member may have it; else a new base is needed.
    Gone = 1,
    /// The position is not in this cluster's history.
    Diverged = 2,
    /// The cluster is a site or has sites, whose changes the feed does not carry.
    Sites = 3,
}
