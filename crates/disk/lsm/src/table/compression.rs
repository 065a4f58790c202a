//! Compression of data blocks in format 2. A block's last byte names its encoding.

use lz4_flex::block::{
    CompressTable, compress_into_with_table, decompress_into, get_maximum_output_size,
};

use super::{Format, PAIR_BYTES_MAX};
use crate::codec::narrow;

const PLAIN: u8 = 0;
const LZ4: u8 = 1;
/// LZ4 cannot expand its input by more than this factor.
const EXPANSION_MAX: usize = 255;
/// The most blocks that are stored plain without a try, after a series that did not compress.
const SKIPPED_BLOCKS: usize = 16;

#[derive(Default)]
pub(crate) struct Compressor {
    table: CompressTable,
    /// Only grows, so it is zeroed once.
    buffer: Vec<u8>,
    /// Tries since the last one that paid.
    failures: usize,
    to_skip: usize,
}

impl Compressor {
    /// Encodes the block that `out` holds from `start` on. It is compressed if that saves a
    /// quarter, since every read pays for it.
    pub(crate) fn encode(&mut self, out: &mut Vec<u8>, start: usize) {
        if self.to_skip > 0 {
            self.to_skip -= 1;
        } else {
            let block = out.split_at(start).1;
            let buffer = at_least(&mut self.buffer, get_maximum_output_size(block.len()));
            let compressed = compress_into_with_table(block, buffer, &mut self.table).ok();
            if let Some(bytes) = compressed.filter(|bytes| bytes + 4 <= block.len() / 4 * 3) {
                self.failures = 0;
                let block_bytes = narrow(block.len());
                out.truncate(start);
                out.extend_from_slice(buffer.split_at(bytes).0);
                out.extend_from_slice(&block_bytes.to_le_bytes());
                return out.push(LZ4);
            }
            self.failures += 1;
            self.to_skip = (self.failures / 4).min(SKIPPED_BLOCKS);
        }
        out.push(PLAIN);
    }
}

/// The first `bytes` of a reused buffer, which grows if it must.
fn at_least(buffer: &mut Vec<u8>, bytes: usize) -> &mut [u8] {
    if buffer.len() < bytes {
        buffer.resize(bytes, 0);
    }
    buffer.split_at_mut(bytes).0
}

/// A data block as it is stored.
pub(crate) enum Stored<'a> {
    /// The block is this many leading bytes.
    Plain(usize),
    Compressed(Compressed<'a>),
}

pub(crate) struct Compressed<'a> {
    input: &'a [u8],
    /// The size of the block.
    pub(crate) bytes: usize,
}

impl<'a> Stored<'a> {
    /// `None` if `stored` is malformed.
    pub(crate) fn parse(stored: &'a [u8], format: Format) -> Option<Self> {
        match (format, stored.split_last()?) {
            (Format::V1, _) => Some(Self::Plain(stored.len())),
            (Format::V2, (&PLAIN, block)) => Some(Self::Plain(block.len())),
            (Format::V2, (&LZ4, rest)) => {
                let (input, bytes) = rest.split_last_chunk()?;
                let bytes = u32::from_le_bytes(*bytes) as usize;
                let most = input.len().saturating_mul(EXPANSION_MAX).min(2 * PAIR_BYTES_MAX);
                (bytes <= most).then_some(Self::Compressed(Compressed { input, bytes }))
            }
            (Format::V2, _) => None,
        }
    }
}

impl Compressed<'_> {
    /// Fills `block`; `None` if the input is malformed.
    pub(crate) fn expand(&self, block: &mut [u8]) -> Option<()> {
        (decompress_into(self.input, block).ok()? == self.bytes).then_some(())
    }
}
