//! Table files: sorted, immutable, made of data blocks, a two-level index and filters.
//!
//! A block's checksum is stored in the pointer to it, and the root's pointer in the manifest. A
//! misdirected read or a file from elsewhere therefore fails like a flipped bit.
//!
//! An index key is an exclusive upper bound, so the blocks of a file tile its key range. A damaged
//! block costs exactly its tile, and a read outside that tile never loads it.

pub(crate) mod batch_read;
pub(crate) mod block;
mod compression;
pub(crate) mod cursor;
pub(crate) mod file;
pub(crate) mod filter;
mod history;
pub(crate) mod index_cursor;
pub(crate) mod newest;
mod verify;
pub(crate) mod writer;

use std::iter::Sum;

use crate::codec::{Decoder, put_varint};

const MAGIC: [u8; 8] = *b"QUORATET";

/// A version of the files' format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Format {
    V1 = 1,
    /// Adds compressed data blocks, and the manifest's base.
    V2 = 2,
}

impl Format {
    pub(crate) fn of(version: u64) -> Option<Self> {
        [Self::V1, Self::V2].into_iter().find(|format| *format as u64 == version)
    }

    /// The first bytes of a file.
    pub(crate) fn header(self, magic: [u8; 8]) -> Vec<u8> {
        magic.into_iter().chain((self as u32).to_le_bytes()).collect()
    }
}

/// The largest key and value together: twice a peer's frame, since escaping may double a key.
pub(crate) const PAIR_BYTES_MAX: usize = 128 << 20;

/// A block's location and its CRC-32C.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BlockPointer {
    pub(crate) offset: u64,
    pub(crate) bytes: usize,
    pub(crate) checksum: u32,
}

impl BlockPointer {
    pub(crate) fn to(block: &[u8], offset: u64) -> Self {
        Self { offset, bytes: block.len(), checksum: crc32c::crc32c(block) }
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        put_varint(out, self.offset);
        put_varint(out, self.bytes as u64);
        out.extend_from_slice(&self.checksum.to_le_bytes());
    }

    #[inline]
    pub(crate) fn decode(input: &mut Decoder<'_>) -> Option<Self> {
        Some(Self { offset: input.varint()?, bytes: input.length()?, checksum: input.u32()? })
    }
}

/// The size of some entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    /// The size of keys and values, before prefix compression.
    pub(crate) bytes: u64,
    /// Puts and deletions.
    pub(crate) entries: u64,
    pub(crate) deletions: u64,
}

impl Tally {
    #[inline]
    pub(crate) fn count(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.bytes += (key.len() + value.map_or(0, <[u8]>::len)) as u64;
        self.entries += 1;
        self.deletions += u64::from(value.is_none());
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            bytes: operation(self.bytes, other.bytes),
            entries: operation(self.entries, other.entries),
            deletions: operation(self.deletions, other.deletions),
        }
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        for number in [self.bytes, self.entries, self.deletions] {
            put_varint(out, number);
        }
    }

    #[inline]
    pub(crate) fn decode(input: &mut Decoder<'_>) -> Option<Self> {
        Some(Self { bytes: input.varint()?, entries: input.varint()?, deletions: input.varint()? })
    }
}

impl Sum for Tally {
    fn sum<I: Iterator<Item = Self>>(tallies: I) -> Self {
        tallies.fold(Self::default(), Self::plus)
    }
}
