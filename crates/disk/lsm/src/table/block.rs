//! Blocks of sorted, prefix-compressed entries.
//!
//! A *restart* is an entry that stores its whole key. The block ends with the offsets of its
//! restarts, for binary search. In an index block every entry is a restart.
//!
//! Readers answer `None` for a malformed block.

use std::ops::Range;

use bytes::Bytes;

use super::file::Lookup;
use crate::{
    codec::{Decoder, narrow, put_varint},
    keys::{begins_with, compare, shared_prefix},
    sharing::{hand_out, may_share},
};

/// Entries from one restart to the next in a data block.
pub(crate) const RESTART_INTERVAL: usize = 16;
/// A search for a near key first looks this many restarts ahead.
const FIRST_STEP_RESTARTS: usize = 4;
/// Room for a stored key to be longer than the one that was sought, without a second allocation.
const KEY_SLACK_BYTES: usize = 32;
/// The unit in which a processor loads memory.
const CACHE_LINE_BYTES: usize = 64;

/// Builds a block at the end of the caller's buffer, so that a plain one is never moved.
#[derive(Default)]
pub(crate) struct BlockBuilder {
    /// The size of the entries so far.
    pub(crate) entry_bytes: usize,
    restarts: Vec<u32>,
    /// Entries that may follow before the next restart.
    until_restart: usize,
}

impl BlockBuilder {
    /// Appends an entry whose key has `shared` leading bytes in common with the one before.
    #[inline]
    pub(crate) fn add(
        &mut self,
        key: &[u8],
        mut shared: usize,
        value: Option<&[u8]>,
        out: &mut Vec<u8>,
    ) {
        if self.until_restart == 0 {
            self.restarts.push(narrow(self.entry_bytes));
            (self.until_restart, shared) = (RESTART_INTERVAL, 0);
        }
        self.until_restart -= 1;
        let suffix = key.split_at(shared).1;
        let start = out.len();
        put_varint(out, shared as u64);
        put_varint(out, suffix.len() as u64);
        put_varint(out, value.map_or(0, |value| value.len() as u64 + 1));
        out.extend_from_slice(suffix);
        out.extend_from_slice(value.unwrap_or_default());
        self.entry_bytes += out.len() - start;
    }

    pub(crate) fn len(&self) -> usize {
        self.entry_bytes + 4 * self.restarts.len()
    }

    /// Ends the block, and begins the next one.
    pub(crate) fn finish(&mut self, out: &mut Vec<u8>) {
        let count = narrow(self.restarts.len());
        for word in self.restarts.drain(..).chain([count]) {
            out.extend_from_slice(&word.to_le_bytes());
        }
        (self.entry_bytes, self.until_restart) = (0, 0);
    }
}

/// Builds an index block in a buffer of its own.
#[derive(Default)]
pub(crate) struct IndexBuilder {
    block: BlockBuilder,
    entries: Vec<u8>,
}

impl IndexBuilder {
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.block.until_restart = 0;
        self.block.add(key, 0, Some(value), &mut self.entries);
    }

    pub(crate) fn len(&self) -> usize {
        self.block.len()
    }

    /// Appends the block to `out`, and begins the next one.
    pub(crate) fn finish(&mut self, out: &mut Vec<u8>) {
        out.append(&mut self.entries);
        self.block.finish(out);
    }
}

#[derive(Clone, Default)]
pub(crate) struct Block {
    bytes: Bytes,
    /// The offset at which the entries end and the restart offsets begin.
    entries_end: usize,
    restarts: usize,
}

/// The lengths in front of an entry, and the input behind them.
#[inline]
fn entry_head(entry: &[u8]) -> Option<([usize; 3], &[u8])> {
    if let Some((&[shared, suffix, value], rest)) = entry.split_first_chunk()
        && (shared | suffix | value) < 0x80
    {
        return Some(([shared.into(), suffix.into(), value.into()], rest));
    }
    let mut input = Decoder(entry);
    Some(([input.length()?, input.length()?, input.length()?], input.0))
}

impl Block {
    pub(crate) fn parse(bytes: Bytes) -> Option<Self> {
        let (rest, count) = bytes.split_last_chunk()?;
        let restarts = u32::from_le_bytes(*count) as usize;
        let entries_end = rest.len().checked_sub(restarts.checked_mul(4)?)?;
        (restarts > 0).then_some(Self { bytes, entries_end, restarts })
    }

    pub(crate) fn restarts(&self) -> usize {
        self.restarts
    }

    #[inline]
    fn restart_offset(&self, nth: usize) -> Option<usize> {
        Some(Decoder(self.bytes.get(self.entries_end + 4 * nth..)?).u32()? as usize)
    }

    /// The key and value of a restart.
    #[inline]
    pub(crate) fn restart(&self, nth: usize) -> Option<(&[u8], &[u8])> {
        let entry = self.bytes.get(self.restart_offset(nth)?..self.entries_end)?;
        let ([_, key_bytes, value_tag], rest) = entry_head(entry)?;
        let (key, rest) = rest.split_at_checked(key_bytes)?;
        Some((key, rest.get(..value_tag.saturating_sub(1))?))
    }

    /// The first restart for which `is_before` is false, or their number.
    #[inline]
    pub(crate) fn search(&self, is_before: impl Fn(usize) -> Option<bool>) -> Option<usize> {
        Self::search_among(0..self.restarts, is_before)
    }

    #[inline]
    fn search_among(
        restarts: Range<usize>,
        is_before: impl Fn(usize) -> Option<bool>,
    ) -> Option<usize> {
        let Range { start: mut low, end: mut high } = restarts;
        while low < high {
            let middle = low.midpoint(high);
            if is_before(middle)? {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Some(low)
    }

    /// The first restart whose key is above `key`, or their number.
    #[inline]
    pub(crate) fn first_above(&self, key: &[u8]) -> Option<usize> {
        self.search(|nth| Some(compare(self.restart(nth)?.0, key).is_le()))
    }

    /// The same, for a key that is not below the restarts before `low`, and probably near it.
    #[inline]
    pub(crate) fn first_above_from(&self, mut low: usize, key: &[u8]) -> Option<usize> {
        let is_before = |nth| Some(compare(self.restart(nth)?.0, key).is_le());
        let mut step = FIRST_STEP_RESTARTS;
        while low + step < self.restarts && is_before(low + step)? {
            low += step + 1;
            step *= 2;
        }
        Self::search_among(low..self.restarts.min(low + step), is_before)
    }

    /// The offset of the first entry at or above `key`, or of the entries' end. The bytes that this
    /// entry shares with the one before are a prefix of `key`, so no key has to be assembled.
    #[inline]
    fn offset_of(&self, key: &[u8]) -> Option<usize> {
        let restart = self.restart_offset(self.first_above(key)?.saturating_sub(1))?;
        self.skip_below(key, restart, 0)
    }

    /// The same, from the entry at `offset` on. The entry before that is below `key`, and has
    /// `matched` bytes in common with it.
    #[inline]
    fn skip_below(&self, key: &[u8], offset: usize, mut matched: usize) -> Option<usize> {
        let mut entries = self.bytes.get(offset..self.entries_end)?;
        while !entries.is_empty() {
            let ([shared, suffix_bytes, value_tag], rest) = entry_head(entries)?;
            let (suffix, rest) = rest.split_at_checked(suffix_bytes)?;
            if shared <= matched {
                let wanted = key.get(shared..)?;
                let more = shared_prefix(suffix, wanted);
                if suffix.get(more) >= wanted.get(more) {
                    break;
                }
                matched = shared + more;
            }
            entries = rest.get(value_tag.saturating_sub(1)..)?;
        }
        Some(self.entries_end - entries.len())
    }

    /// Loads the block into the processor's cache. These loads overlap, whereas a walk that skips
    /// entries waits for each line before it knows where the next entry is.
    pub(crate) fn preload(&self) {
        let lines = self.bytes.as_chunks::<CACHE_LINE_BYTES>().0;
        std::hint::black_box(lines.iter().fold(0, |all, line| all | line[0]));
    }

    /// The memory of the block.
    pub(crate) fn buffer(&self) -> &Bytes {
        &self.bytes
    }

    /// The entry for `key`. Its value is copied if it would pin a much larger block.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Lookup> {
        Some(match self.find(key)? {
            Lookup::Absent => Lookup::Absent,
            Lookup::Deleted => Lookup::Deleted,
            Lookup::Found(value) => {
                let is_shared = may_share(value.len(), self.bytes.len());
                Lookup::Found(hand_out(&self.bytes, value, is_shared))
            }
        })
    }

    /// The entry for `key`, with its value in place.
    #[inline]
    pub(crate) fn find(&self, key: &[u8]) -> Option<Lookup<&[u8]>> {
        let entry = self.bytes.get(self.offset_of(key)?..self.entries_end)?;
        if entry.is_empty() {
            return Some(Lookup::Absent);
        }
        let ([shared, suffix_bytes, value_tag], rest) = entry_head(entry)?;
        let (suffix, rest) = rest.split_at_checked(suffix_bytes)?;
        let value = rest.get(..value_tag.saturating_sub(1))?;
        Some(match value_tag {
            _ if key.get(shared..)? != suffix => Lookup::Absent,
            0 => Lookup::Deleted,
            _ => Lookup::Found(value),
        })
    }
}

/// A position in a data block. The moves answer whether there is an entry.
#[derive(Default)]
pub(crate) struct BlockCursor {
    block: Block,
    key: Vec<u8>,
    /// The offsets of the entry, of its value, and of their end.
    offset: usize,
    value_offset: usize,
    next_offset: usize,
    is_put: bool,
}

impl BlockCursor {
    /// Goes before the first entry of `block`.
    pub(crate) fn reset(&mut self, block: Block) {
        self.block = block;
        self.key.clear();
        (self.offset, self.next_offset) = (0, 0);
    }

    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        &self.key
    }

    #[inline]
    pub(crate) fn value(&self) -> Option<&[u8]> {
        self.block.bytes.get(self.value_offset..self.next_offset).filter(|_| self.is_put)
    }

    #[inline]
    pub(crate) fn step(&mut self) -> Option<bool> {
        self.offset = self.next_offset;
        let entry = self.block.bytes.get(self.offset..self.block.entries_end)?;
        if entry.is_empty() {
            return Some(false);
        }
        let ([shared, suffix_bytes, value_tag], rest) = entry_head(entry)?;
        let (suffix, rest) = rest.split_at_checked(suffix_bytes)?;
        let value_bytes = value_tag.saturating_sub(1);
        if shared > self.key.len() || value_bytes > rest.len() {
            return None;
        }
        self.key.truncate(shared);
        self.key.extend_from_slice(suffix);
        self.value_offset = self.block.entries_end - rest.len();
        self.next_offset = self.value_offset + value_bytes;
        self.is_put = value_tag > 0;
        Some(true)
    }

    pub(crate) fn step_back(&mut self) -> Option<bool> {
        let target = self.offset;
        let behind = self.block.search(|nth| Some(self.block.restart_offset(nth)? < target))?;
        let Some(restart) = behind.checked_sub(1) else { return Some(false) };
        self.go_to_restart(restart)?;
        while self.next_offset < target && self.step()? {}
        (self.next_offset == target).then_some(true)
    }

    /// Goes to the first entry at or above `key`, or behind the last one.
    pub(crate) fn seek(&mut self, key: &[u8]) -> Option<bool> {
        self.next_offset = self.block.offset_of(key)?;
        self.key.clear();
        self.key.reserve(key.len() + KEY_SLACK_BYTES);
        self.key.extend_from_slice(key);
        self.step()
    }

    /// The same from an entry below `key`, for one that is likely to be near.
    #[inline]
    pub(crate) fn seek_forward(&mut self, key: &[u8]) -> Option<bool> {
        let matched = shared_prefix(&self.key, key);
        self.next_offset = self.block.skip_below(key, self.next_offset, matched)?;
        self.key.truncate(matched);
        self.key.extend_from_slice(key.get(matched..)?);
        self.step()
    }

    /// Passes the following entries that begin with the current key's first `bytes`. Returns
    /// whether the next step finds an entry.
    #[inline]
    pub(crate) fn pass_prefix(&mut self, bytes: usize) -> Option<bool> {
        let prefix = self.key.get(..bytes)?;
        let mut entries = self.block.bytes.get(self.next_offset..self.block.entries_end)?;
        while !entries.is_empty() {
            let ([shared, suffix_bytes, value_tag], rest) = entry_head(entries)?;
            let (suffix, rest) = rest.split_at_checked(suffix_bytes)?;
            if let Some(wanted @ [first, ..]) = prefix.get(shared..)
                && !(suffix.first() == Some(first) && begins_with(suffix, wanted))
            {
                break;
            }
            entries = rest.get(value_tag.saturating_sub(1)..)?;
        }
        // The next entry shares less than the prefix with the one before, so the key can stay.
        self.next_offset = self.block.entries_end - entries.len();
        Some(!entries.is_empty())
    }

    /// [Preloads](Block::preload) the block.
    pub(crate) fn preload(&self) {
        self.block.preload();
    }

    pub(crate) fn seek_last(&mut self) -> Option<bool> {
        self.offset = self.block.entries_end;
        self.step_back()
    }

    fn go_to_restart(&mut self, nth: usize) -> Option<()> {
        self.key.clear();
        self.next_offset = self.block.restart_offset(nth)?;
        Some(())
    }
}
