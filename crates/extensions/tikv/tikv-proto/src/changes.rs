//! Quorate's own service `quorate.RegionChanges`, from which the archive reads what has changed in
//! the regions. TiKV does not have it. `docs/formats/archive-regions.md` gives the rules.

use prost::{Message, bytes::Bytes};

use crate::{
    errorpb,
    kvrpcpb::{Context, LockInfo},
};

/// The method that takes a [`MarkRequest`] and returns a [`JournalCursor`].
pub const MARK_PATH: &str = "/quorate.RegionChanges/Mark";
/// The method that takes a [`LocateRequest`] and returns a [`LocateResponse`].
pub const LOCATE_PATH: &str = "/quorate.RegionChanges/Locate";
/// The method that takes a [`ChangesRequest`] and returns a [`ChangesResponse`].
pub const READ_PATH: &str = "/quorate.RegionChanges/Read";

/// The number of key spaces, which are numbered as in a backup of regions.
pub const SPACES: u32 = 5;

/// A place in one store's journal of written keys.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct JournalCursor {
    /// The store.
    #[prost(uint64, tag = "1")]
    pub store_id: u64,
    /// Identifies the store's process, since the journal is in memory.
    #[prost(fixed64, tag = "2")]
    pub run: u64,
    /// The first generation of the journal after this place.
    #[prost(uint64, tag = "3")]
    pub generation: u64,
}

/// Asks a store for a new cursor, and starts its journal if that is off.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct MarkRequest {
    /// The oldest cursor that the caller still needs.
    #[prost(message, optional, tag = "1")]
    pub keep: Option<JournalCursor>,
}

/// Asks a store in which of its regions something may have changed.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct LocateRequest {
    /// The keys that were written before this place are left out. Without it, all keys count.
    #[prost(message, optional, tag = "1")]
    pub cursor: Option<JournalCursor>,
    /// Versions above this timestamp are wanted.
    #[prost(uint64, tag = "2")]
    pub from_ts: u64,
    /// The store computes no commit timestamp at or below this one afterwards.
    #[prost(uint64, tag = "3")]
    pub to_ts: u64,
}

/// The keys that must be read at their leaders, as far as one store knows.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LocateResponse {
    /// Ascending, and usually one for each region.
    #[prost(message, repeated, tag = "1")]
    pub scopes: Vec<ChangeScope>,
}

/// A range of region keys in some of the spaces.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ChangeScope {
    /// The first space.
    #[prost(uint32, tag = "1")]
    pub first_space: u32,
    /// The space after the last.
    #[prost(uint32, tag = "2")]
    pub end_space: u32,
    /// The first key.
    #[prost(bytes = "bytes", tag = "3")]
    pub start: Bytes,
    /// The key after the last; empty for no bound.
    #[prost(bytes = "bytes", tag = "4")]
    pub end: Bytes,
    /// The versions of `start` up to this timestamp were in the page before.
    #[prost(uint64, tag = "5")]
    pub resume_ts: u64,
}

impl ChangeScope {
    /// The keys from `start` up to `end`, which is empty for no bound, in all spaces.
    pub fn of_range(start: Bytes, end: Bytes) -> Self {
        Self { first_space: 0, end_space: SPACES, start, end, resume_ts: 0 }
    }
}

/// Asks a region's leader for a page of changes.
#[derive(Clone, PartialEq, Message)]
pub struct ChangesRequest {
    /// The region, which has the scope's first key, and the locks that are passed, as for a scan.
    #[prost(message, optional, tag = "1")]
    pub context: Option<Context>,
    /// The keys to read.
    #[prost(message, optional, tag = "2")]
    pub scope: Option<ChangeScope>,
    /// The keys that were written before this place are left out. Without it, all keys are read.
    #[prost(message, optional, tag = "3")]
    pub cursor: Option<JournalCursor>,
    /// Versions above this timestamp are read.
    #[prost(uint64, tag = "4")]
    pub from_ts: u64,
    /// Versions up to this timestamp are read. No transaction commits at or below it afterwards.
    #[prost(uint64, tag = "5")]
    pub to_ts: u64,
}

/// A page of changes, or the reason why there is none.
#[derive(Clone, PartialEq, Message)]
pub struct ChangesResponse {
    /// The request must be sent again, perhaps to another store.
    #[prost(message, optional, boxed, tag = "1")]
    pub region_error: Option<Box<errorpb::Error>>,
    /// The GC safe point, if it is above `from_ts`.
    #[prost(uint64, tag = "2")]
    pub passed_safe_point: u64,
    /// Locks that must be resolved first.
    #[prost(message, repeated, tag = "3")]
    pub locks: Vec<LockInfo>,
    /// The changes.
    #[prost(message, repeated, tag = "4")]
    pub sections: Vec<ChangeSection>,
    /// The parts of the scope that this page does not cover, the nearest last.
    #[prost(message, repeated, tag = "5")]
    pub rest: Vec<ChangeScope>,
    /// `locks` has all that block the scope below this region key, which is empty for no bound.
    /// Release 0.4.0 does not set it.
    #[prost(bytes = "bytes", optional, tag = "6")]
    pub locks_end: Option<Bytes>,
    /// Beside `locks`: the cluster's `tikv-gc-life-time`. Release 0.5.0 does not set it.
    #[prost(uint64, optional, tag = "7")]
    pub gc_life_time_ms: Option<u64>,
}

/// Changes in one space.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ChangeSection {
    /// The space.
    #[prost(uint32, tag = "1")]
    pub space: u32,
    /// A range that has no other keys than those in `changes`.
    #[prost(message, optional, tag = "2")]
    pub replaced: Option<ReplacedRange>,
    /// Ascending by key, and then by timestamp.
    #[prost(message, repeated, tag = "3")]
    pub changes: Vec<KeyChange>,
}

/// A range of region keys.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReplacedRange {
    /// The first key.
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    /// The key after the last; empty for no bound.
    #[prost(bytes = "bytes", tag = "2")]
    pub end: Bytes,
}

/// A committed version, or the state in which a key was found.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct KeyChange {
    /// The region key: memcomparable, except for raw keys of API V1.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The version's timestamp; 0 for a state.
    #[prost(uint64, tag = "2")]
    pub commit_ts: u64,
    /// `None`: the key is deleted.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub value: Option<Bytes>,
    /// The Unix time at which a raw key expires; 0: never.
    #[prost(uint64, tag = "4")]
    pub expiry_ms: u64,
}
