//! Replaces a damaged key range of the state by another member's rows.
//!
//! 1. [`Store::request_rows`](crate::Store::request_rows) names the range and the applied entry
//!    *A*, and from then on the store keeps its own writes to that range in a `journal`.
//! 2. A peer that has applied *P* ≥ *A* answers with a page of its rows (`source`).
//! 3. At any applied entry *N* ≥ *P*, the store writes the journal over the page, and replaces the
//!    range by the result (`patch`). A row that was written after *A* is in the journal, and every
//!    other row is the same at *P* and at *N*.
//!
//! The history's two tables need less, since a command only adds rows of a new revision to them:
//! rows of a later state serve once the later revisions are dropped. So a store that cannot apply
//! entry *N* + 1 is repaired too. But members purge at their own pace, which `cut` accounts for.
//!
//! `docs/decisions/0091-a-bad-block-costs-one-block.md` has the whole argument.

mod cut;
mod incomplete;
mod journal;
mod patch;
mod source;

use bytes::Bytes;
use quorate_engine::TableRange;

pub use self::patch::Patched;
pub(crate) use self::{incomplete::Loaded, journal::Journal};
use crate::TABLES;

/// A page ends with the row that brings it to this many bytes.
pub const ROWS_PAGE_BYTES: usize = 256 << 10;
/// The bytes that a row counts for beside its key and value.
const ROW_OVERHEAD_BYTES: usize = 16;

/// The question for the rows of a damaged range.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RowsRequest {
    /// The name of the table.
    #[prost(string, tag = "1")]
    pub table: String,
    /// The first key.
    #[prost(bytes = "vec", tag = "2")]
    pub start: Vec<u8>,
    /// The first key behind the range; `None` for the rest of the table.
    #[prost(bytes = "vec", optional, tag = "3")]
    pub end: Option<Vec<u8>>,
    /// The applied entry from which on the caller knows its own writes to the range.
    #[prost(uint64, tag = "4")]
    pub applied_index: u64,
    /// The term of that entry.
    #[prost(uint64, tag = "5")]
    pub applied_term: u64,
    /// The caller's compacted revision at that entry.
    #[prost(int64, tag = "6")]
    pub compact_revision: i64,
}

impl RowsRequest {
    /// `None` if the key space has no such table.
    fn range(&self) -> Option<TableRange> {
        let table = TABLES.into_iter().find(|table| table.0 == self.table)?;
        Some(TableRange { table, start: self.start.clone(), end: self.end.clone() })
    }
}

/// All rows of one applied state in a part of the requested range.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Rows {
    /// The first key of that part.
    #[prost(bytes = "vec", tag = "1")]
    pub start: Vec<u8>,
    /// The first key behind it; `None` for the rest of the table.
    #[prost(bytes = "vec", optional, tag = "2")]
    pub end: Option<Vec<u8>>,
    /// The state's applied index.
    #[prost(uint64, tag = "3")]
    pub applied_index: u64,
    /// The state's revision.
    #[prost(int64, tag = "4")]
    pub revision: i64,
    /// The state may be a standby's, whose history can be replaced.
    #[prost(bool, tag = "5")]
    pub may_rewrite_history: bool,
    /// The rows, by ascending key.
    #[prost(message, repeated, tag = "6")]
    pub rows: Vec<Row>,
}

/// One pair of a table.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Row {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The value.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

impl Row {
    fn page_bytes(&self) -> usize {
        self.key.len() + self.value.len() + ROW_OVERHEAD_BYTES
    }
}

/// The reason why a state has no rows for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoRows {
    /// It has not applied the caller's entry yet.
    Behind,
    /// It has purged versions that the caller has not compacted.
    Purged,
    /// It cannot read any part of the range.
    Unreadable,
    /// It belongs to another history.
    Foreign,
}
