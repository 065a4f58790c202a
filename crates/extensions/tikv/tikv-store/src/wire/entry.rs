//! The content of a region's log entry, behind the node's envelope.
//!
//! | First byte | Then |
//! |---|---|
//! | 0, a write | the region's `version` as 8 bytes, little endian; the machine's command |
//! | 1, an admin command | the command in `quorate_tikv_region::codec`'s encoding |
//! | 2, a range's deletion, from feature level 5 | a [`RangeClear`] in that encoding |

use bytes::{BufMut, Bytes, BytesMut};
use quorate_lsm::TableRange;
use quorate_node::{ENVELOPE_BYTES, Entry, Envelope};
use quorate_raft::EntryKind;
use quorate_tikv_region::{AdminCommand, RegionDescriptor, StoreId, codec};
use serde::{Deserialize, Serialize};

use crate::RegionMachine;

const WRITE: u8 = 0;
const ADMIN: u8 = 1;
const CLEAR: u8 = 2;
const WRITE_HEAD_BYTES: usize = 9;

/// An entry's content without its envelope.
#[derive(Debug)]
pub(crate) enum Content {
    Write { version: u64, command: Bytes },
    Admin(Box<AdminCommand>),
    Clear(Box<RangeClear>),
}

/// The deletion of a key range from some tables of a region that has this `version`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RangeClear {
    pub(crate) version: u64,
    /// The tables' names.
    pub(crate) tables: Vec<String>,
    pub(crate) start: Bytes,
    /// The first key after it; empty for none.
    pub(crate) end: Bytes,
}

impl RangeClear {
    /// The part of it that `region` owns.
    pub(crate) fn ranges(
        &self,
        machine: &dyn RegionMachine,
        region: &RegionDescriptor,
    ) -> Vec<TableRange> {
        let start = (&self.start).max(&region.start);
        let end = [&self.end, &region.end].into_iter().filter(|end| !end.is_empty()).min();
        if end.is_some_and(|end| end <= start) {
            return Vec::new();
        }
        let owned = machine.tables(region.id).iter().copied();
        owned
            .filter(|table| self.tables.iter().any(|name| name == table.0))
            .map(|table| TableRange {
                table,
                start: start.to_vec(),
                end: end.map(|it| it.to_vec()),
            })
            .collect()
    }
}

pub(crate) fn seal_write(origin: StoreId, sequence: u64, version: u64, command: &[u8]) -> Bytes {
    let mut entry = BytesMut::with_capacity(ENVELOPE_BYTES + WRITE_HEAD_BYTES + command.len());
    Envelope::begin(origin.node(), sequence, &mut entry);
    entry.put_u8(WRITE);
    entry.put_u64_le(version);
    entry.put_slice(command);
    entry.freeze()
}

pub(crate) fn seal_admin(origin: StoreId, sequence: u64, command: &AdminCommand) -> Bytes {
    seal(origin, sequence, ADMIN, &codec::encode(command))
}

pub(crate) fn seal_clear(origin: StoreId, sequence: u64, clear: &RangeClear) -> Bytes {
    seal(origin, sequence, CLEAR, &codec::encode(clear))
}

fn seal(origin: StoreId, sequence: u64, kind: u8, content: &[u8]) -> Bytes {
    let mut entry = BytesMut::new();
    Envelope::begin(origin.node(), sequence, &mut entry);
    entry.put_u8(kind);
    entry.put_slice(content);
    entry.freeze()
}

/// The content of a sealed entry, and its sequence number if `store` proposed it.
pub(crate) fn open(entry: &Bytes, store: StoreId) -> Option<(Content, Option<u64>)> {
    let envelope = Envelope::open(entry).ok()?;
    let sequence = (envelope.origin == store.node()).then_some(envelope.sequence);
    Some((parse(&entry.slice(ENVELOPE_BYTES..))?, sequence))
}

/// Whether a sealed entry is a write.
pub(crate) fn is_write(entry: &[u8]) -> bool {
    entry.get(ENVELOPE_BYTES) == Some(&WRITE)
}

/// Whether an entry is a write or a range's deletion.
pub(crate) fn changes_data(entry: &Entry) -> bool {
    entry.meta.kind == EntryKind::Normal
        && matches!(entry.payload.get(ENVELOPE_BYTES), Some(&(WRITE | CLEAR)))
}

/// For the node, which takes no entry into a log that can't be applied.
pub(crate) fn version_of(content: &Bytes) -> Option<u8> {
    let is_write = content.first() == Some(&WRITE) && content.len() >= WRITE_HEAD_BYTES;
    (is_write || parse(content).is_some()).then_some(0)
}

fn parse(content: &Bytes) -> Option<Content> {
    match content.split_first()? {
        (&WRITE, rest) => {
            let version = u64::from_le_bytes(*rest.first_chunk()?);
            Some(Content::Write { version, command: content.slice(WRITE_HEAD_BYTES..) })
        }
        (&ADMIN, rest) => codec::decode(rest).ok().map(Content::Admin),
        (&CLEAR, rest) => codec::decode(rest).ok().map(Content::Clear),
        _ => None,
    }
}
