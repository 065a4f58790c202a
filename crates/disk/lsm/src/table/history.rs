//! The history in adjacent data blocks of a versioned table, arranged for scans at any version.
//!
//! A scan at an old version wants one entry of each stem. With hundreds of versions, that entry is
//! in another block for each stem, and each block costs a lookup in the cache and a search. A
//! [`History`] replaces those blocks in the cache. It has a directory of its stems, and each stem's
//! entries have one size, so the wanted one is found by interpolation.
//!
//! It exists only in memory. In order, it has the records of all stems, the directory, and the
//! directory's offset. A record is a version, a value's length plus one or 0 for a deletion, and
//! the value with padding.

use bytes::Bytes;
use quorate_engine::VERSION_BYTES;

use super::{
    block::{Block, BlockBuilder},
    newest::KeyVersion,
};
use crate::{
    codec::{Decoder, narrow, put_bytes, put_varint},
    keys::{search_near, shared_prefix},
};

/// The data blocks of one history, unless their index block ends earlier.
pub(super) const HISTORY_BLOCKS: usize = 16;
const RECORD_HEAD_BYTES: usize = VERSION_BYTES + 1;

pub(super) struct History(pub(super) Bytes);

/// An entry of the directory.
struct StemHistory<'a> {
    stem: &'a [u8],
    /// The versions of its first and its last record.
    newest: u64,
    oldest: u64,
    record_bytes: usize,
    count: usize,
    records: &'a [u8],
}

impl History {
    /// A block with each stem's first entry from `version` on, or else its last one, so that a scan
    /// can count its work. `None` for the empty history of blocks that cannot have one.
    pub(super) fn at(&self, version: KeyVersion) -> Option<Block> {
        let version = u64::from_be_bytes(version);
        let stems: Vec<_> = self.stems()?.map(|it| (it.guess(version), it)).collect();
        // These loads overlap, whereas each search would wait for its own.
        let firsts = stems.iter().filter_map(|(guess, it)| it.record(*guess)?.first());
        std::hint::black_box(firsts.fold(0, |all, byte| all | byte));

        let mut block = BlockBuilder::default();
        let mut out =
            Vec::with_capacity(stems.iter().map(|(_, it)| it.stem.len() + it.record_bytes).sum());
        let mut key = Vec::new();
        for (guess, history) in &stems {
            let is_newer = |nth| Some(version_in(history.record(nth)?)? < version);
            let nth = search_near(history.count, *guess, is_newer)?.min(history.count - 1);
            let ([its_version @ .., tag], rest) =
                history.record(nth)?.split_first_chunk::<RECORD_HEAD_BYTES>()?;
            let shared = shared_prefix(&key, history.stem);
            key.truncate(shared);
            key.extend_from_slice(history.stem.split_at(shared).1);
            key.extend_from_slice(its_version);
            let value = usize::from(*tag).checked_sub(1).and_then(|bytes| rest.get(..bytes));
            block.add(&key, shared, value, &mut out);
        }
        block.finish(&mut out);
        Block::parse(out.into())
    }

    fn stems(&self) -> Option<impl Iterator<Item = StemHistory<'_>>> {
        let (rest, offset) = self.0.split_last_chunk()?;
        let (mut all, directory) = rest.split_at_checked(u32::from_le_bytes(*offset) as usize)?;
        let mut directory = Decoder(directory);
        Some(std::iter::from_fn(move || {
            let stem = directory.bytes()?;
            let newest = version_in(directory.take(VERSION_BYTES)?)?;
            let oldest = version_in(directory.take(VERSION_BYTES)?)?;
            let record_bytes = directory.length()?;
            let count = directory.length()?;
            let records = all.split_off(..record_bytes * count)?;
            Some(StemHistory { stem, newest, oldest, record_bytes, count, records })
        }))
    }
}

impl StemHistory<'_> {
    #[inline]
    fn record(&self, nth: usize) -> Option<&[u8]> {
        self.records.get(nth * self.record_bytes..(nth + 1) * self.record_bytes)
    }

    /// The likely position of its first record from `version` on.
    fn guess(&self, version: u64) -> usize {
        let gap = (self.oldest - self.newest) / (self.count as u64 - 1).max(1);
        let guess = version.saturating_sub(self.newest) / gap.max(1);
        usize::try_from(guess).unwrap_or(usize::MAX).min(self.count - 1)
    }
}

#[inline]
fn version_in(record: &[u8]) -> Option<u64> {
    record.first_chunk().copied().map(u64::from_be_bytes)
}

#[derive(Default)]
pub(super) struct HistoryBuilder {
    records: Vec<u8>,
    directory: Vec<u8>,
    stem: Vec<u8>,
    /// The version and the tag of each entry of `stem`, and their values one after another.
    heads: Vec<(KeyVersion, u8)>,
    values: Vec<u8>,
}

impl HistoryBuilder {
    /// Takes the next entry. `None` if it has no version, or its value is too long for a record.
    #[inline]
    pub(super) fn add(&mut self, key: &[u8], value: Option<&[u8]>) -> Option<()> {
        let (stem, version) = key.split_last_chunk()?;
        let tag = u8::try_from(value.map_or(0, |value| value.len() + 1)).ok()?;
        if stem != self.stem {
            self.end_stem();
            stem.clone_into(&mut self.stem);
        }
        self.heads.push((*version, tag));
        self.values.extend_from_slice(value.unwrap_or_default());
        Some(())
    }

    fn end_stem(&mut self) {
        let Some((newest, oldest)) = self.heads.first().zip(self.heads.last()) else { return };
        let value_bytes = |tag: u8| usize::from(tag.saturating_sub(1));
        let longest = self.heads.iter().map(|(_, tag)| value_bytes(*tag)).max().unwrap_or(0);
        let record_bytes = RECORD_HEAD_BYTES + longest;
        put_bytes(&mut self.directory, &self.stem);
        self.directory.extend_from_slice([newest.0, oldest.0].as_flattened());
        put_varint(&mut self.directory, record_bytes as u64);
        put_varint(&mut self.directory, self.heads.len() as u64);
        let mut values = self.values.as_slice();
        for (version, tag) in self.heads.drain(..) {
            let end = self.records.len() + record_bytes;
            self.records.extend_from_slice(&version);
            self.records.push(tag);
            let value = values.split_off(..value_bytes(tag));
            self.records.extend_from_slice(value.unwrap_or_default());
            self.records.resize(end, 0);
        }
        self.values.clear();
    }

    /// The history, in memory of exactly its size, since the cache counts that.
    pub(super) fn finish(mut self) -> History {
        self.end_stem();
        let offset = narrow(self.records.len()).to_le_bytes();
        History([&self.records[..], &self.directory, &offset].concat().into())
    }
}
