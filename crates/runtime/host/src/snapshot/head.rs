//! The head of a snapshot file: its last entry, its size and its membership.

use quorate_raft::{EntryId, Index, Membership, SnapshotMeta, Term};
use quorate_storage::snapshot::SnapshotHead;

/// The head of a snapshot whose state has `held_bytes` of keys and values.
pub fn head(snapshot: &SnapshotMeta, held_bytes: u64) -> SnapshotHead {
    let SnapshotMeta { last, membership } = snapshot;
    let mut header = held_bytes.to_le_bytes().to_vec();
    header.extend(membership.to_bytes());
    SnapshotHead { index: last.index.0, term: last.term.0, header: header.into() }
}

/// Decodes a head; `None` if it is malformed.
pub(crate) fn read_head(head: &SnapshotHead) -> Option<SnapshotMeta> {
    let membership = Membership::from_bytes(head.header.get(8..)?)?;
    let last = EntryId { term: Term(head.term), index: Index(head.index) };
    Some(SnapshotMeta { last, membership })
}
