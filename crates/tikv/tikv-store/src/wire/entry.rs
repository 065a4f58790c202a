//! The content of a region's log entry, behind the node's envelope.
//!
//! | First byte | Then |
//! |---|---|
//! | 0, a write | the region's `version` as 8 bytes, little endian; the machine's command |
//! | 1, an admin command | the command in `quorate_tikv_region::codec`'s encoding |

use bytes::{BufMut, Bytes, BytesMut};
use quorate_node::{ENVELOPE_BYTES, Envelope};
use quorate_tikv_region::{AdminCommand, StoreId, codec};

const WRITE: u8 = 0;
const ADMIN: u8 = 1;
const WRITE_HEAD_BYTES: usize = 9;

/// An entry's content without its envelope.
#[derive(Debug)]
pub(crate) enum Content {
    Write { version: u64, command: Bytes },
    Admin(Box<AdminCommand>),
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
    let mut entry = BytesMut::new();
    Envelope::begin(origin.node(), sequence, &mut entry);
    entry.put_u8(ADMIN);
    entry.put_slice(&codec::encode(command));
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
        _ => None,
    }
}
