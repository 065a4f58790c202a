//! The table in which an engine keeps its own records.

use bytes::Bytes;
use quorate_engine::Table;

use crate::snapshot::SnapshotHead;

/// The engine's own table; no other may have its name.
pub const OWN_TABLE: Table = Table("quorate.engine");
/// Key in [`OWN_TABLE`]: bytes of all keys and values, as a little-endian `u64`.
pub const LIVE_BYTES_KEY: &[u8] = b"live-bytes";
/// Key in [`OWN_TABLE`]: index and term of the snapshot the state began with, two little-endian
/// `u64`, and its header.
pub const INSTALLED_KEY: &[u8] = b"installed-snapshot";

/// Encodes the engine's record of an installed snapshot.
pub(super) fn origin(head: &SnapshotHead) -> Bytes {
    let mut bytes = Vec::with_capacity(16 + head.header.len());
    bytes.extend_from_slice(&head.index.to_le_bytes());
    bytes.extend_from_slice(&head.term.to_le_bytes());
    bytes.extend_from_slice(&head.header);
    bytes.into()
}
