//! Walks the segments of one sorted run, in either direction.

use std::{
    slice,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::{Bytes, BytesMut};
use quorate_engine::{Direction, Error};

use super::{
    BlockPointer,
    block::{Block, BlockCursor},
    compression::Stored,
    file::{Fault, TableFile, verify},
    history::{History, HistoryBuilder},
    index_cursor::IndexCursor,
    newest::{KeyVersion, NewestScan},
};
use crate::{
    cache::BlockId,
    cache_size::LIST_PASSES,
    keys::{Span, behind_prefix, compare},
    segment::{Segment, overlapping},
};

/// A scan puts this many blocks of a run into the cache. Beyond that it is taken for a long one,
/// which reads ahead and leaves the cache alone.
const CACHED_BLOCKS: usize = 32;
const READ_AHEAD_BYTES: usize = 64 << 10;

pub(crate) struct RunCursor<'a> {
    segments: slice::Iter<'a, Arc<Segment>>,
    span: Span<'a>,
    direction: Direction,
    /// In the current segment, and the keys that are wanted of it.
    position: Option<(IndexCursor<'a>, Span<'a>)>,
    entries: BlockCursor,
    /// Whether the wanted keys end within the current block.
    is_last_block: bool,
    /// With this, only each stem's first entry from this version on is wanted.
    newest_from: Option<KeyVersion>,
    /// The last history that it has looked for.
    history_id: Option<BlockId>,
    reader: BlockReader,
}

struct BlockReader {
    /// The number of further blocks that are read through the cache.
    cached_blocks: usize,
    /// The buffers of a long scan: the stored bytes, and the last block that was decompressed.
    buffers: Option<Box<(ReadAhead, Bytes)>>,
}

/// A window of a file's bytes.
#[derive(Default)]
pub(super) struct ReadAhead {
    file: u64,
    offset: u64,
    bytes: Bytes,
}

impl<'a> RunCursor<'a> {
    /// Before the first entry of `run` in `span`.
    pub(crate) fn new(run: &'a [Arc<Segment>], span: Span<'a>, direction: Direction) -> Self {
        Self {
            segments: overlapping(run, span).iter(),
            span,
            direction,
            position: None,
            entries: BlockCursor::default(),
            is_last_block: false,
            newest_from: None,
            history_id: None,
            reader: BlockReader { cached_blocks: CACHED_BLOCKS, buffers: None },
        }
    }

    /// The same, for one pass over files that will be removed.
    pub(crate) fn streaming(run: &'a [Arc<Segment>], span: Span<'a>) -> Self {
        let mut cursor = Self::new(run, span, Direction::Forward);
        cursor.reader.cached_blocks = 0;
        cursor
    }

    /// Reads ahead from the second block on. A merge may need only the first entry of this run.
    pub(crate) fn expect_long_scan(&mut self) {
        self.reader.cached_blocks = 1;
    }

    /// Lets a forward cursor leave out all but each stem's first entry from `version` on.
    pub(crate) fn want_newest(&mut self, version: KeyVersion) {
        self.newest_from = Some(version);
    }

    fn enter_segment(
        &self,
        segment: &'a Segment,
        start: &[u8],
    ) -> Result<Option<IndexCursor<'a>>, Error> {
        let scan = |version| NewestScan { version, segment_start: &segment.start };
        IndexCursor::at_or_after_for(&segment.file, start, self.newest_from.map(scan))
    }

    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        self.entries.key()
    }

    #[inline]
    pub(crate) fn value(&self) -> Option<&[u8]> {
        self.entries.value()
    }

    /// Moves to the next entry; false at the end.
    #[inline]
    pub(crate) fn advance(&mut self) -> Result<bool, Error> {
        let moved = match (&self.position, self.direction) {
            (None, _) => Some(false),
            (Some(_), Direction::Forward) => self.entries.step(),
            (Some(_), Direction::Reverse) => self.entries.step_back(),
        };
        if moved == Some(true) && !self.is_last_block {
            Ok(true)
        } else {
            self.skip_to_wanted(moved)
        }
    }

    /// Moves forward from an entry below `target` to the first one that is not; false at the end.
    #[inline]
    pub(crate) fn seek(&mut self, target: &[u8]) -> Result<bool, Error> {
        let moved = self.entries.seek_forward(target);
        if moved == Some(true) && !self.is_last_block {
            Ok(true)
        } else {
            self.continue_seek(moved, target)
        }
    }

    /// Moves forward to the first entry that does not begin with the current key's first `bytes`;
    /// false at the end.
    #[inline]
    pub(crate) fn skip_prefix(&mut self, bytes: usize) -> Result<bool, Error> {
        let has_next = self.entries.pass_prefix(bytes);
        if has_next == Some(true) && !self.is_last_block {
            return self.advance();
        }
        // The prefix may go on in later blocks and segments.
        let Some(target) = behind_prefix(self.key().split_at(bytes).0) else { return Ok(false) };
        let moved = has_next.and_then(|_| self.entries.step());
        self.continue_seek(moved, &target)
    }

    /// As [`Self::skip_to_wanted`], but passes all that is below `target`.
    fn continue_seek(&mut self, mut moved: Option<bool>, target: &[u8]) -> Result<bool, Error> {
        // A scan that seeks would skip much of what it read ahead.
        self.reader.cached_blocks = CACHED_BLOCKS;
        loop {
            let mut has_block = false;
            if let Some((index, wanted)) = &mut self.position {
                let has_entry = moved.ok_or_else(|| index.report(Fault::malformed(index.data)))?;
                if has_entry && (!self.is_last_block || wanted.contains(self.entries.key())) {
                    return Ok(true);
                }
                has_block =
                    !self.is_last_block && wanted.ends_after(target) && index.advance_to(target)?;
            }
            let mut start = target;
            if !has_block {
                self.position = None;
                let segment = self.segments.find(|segment| segment.span().ends_after(target));
                let Some(segment) = segment.filter(|_| self.span.ends_after(target)) else {
                    return Ok(false);
                };
                let wanted = self.span.intersect(segment.span());
                start = target.max(wanted.start);
                let index = self.enter_segment(segment, start)?;
                self.position = index.map(|index| (index, wanted));
            }
            moved = Some(false);
            if self.load_block()? {
                self.entries.preload();
                moved = self.entries.seek(start);
            }
        }
    }

    /// Continues after a move within a block until an entry is wanted, or none is left.
    fn skip_to_wanted(&mut self, mut moved: Option<bool>) -> Result<bool, Error> {
        loop {
            if let Some((index, wanted)) = &mut self.position {
                let has_entry = moved.ok_or_else(|| index.report(Fault::malformed(index.data)))?;
                if has_entry && (!self.is_last_block || wanted.contains(self.entries.key())) {
                    return Ok(true);
                }
                if !self.is_last_block && index.advance(self.direction)? {
                    moved = self.enter_block(false)?;
                    continue;
                }
            }
            self.position = None;
            let Some(segment) = self.direction.next(&mut self.segments) else { return Ok(false) };
            let wanted = self.span.intersect(segment.span());
            let index = match (self.direction, wanted.end) {
                (Direction::Reverse, Some(end)) => IndexCursor::before(&segment.file, end)?,
                (Direction::Forward | Direction::Reverse, _) => {
                    self.enter_segment(segment, wanted.start)?
                }
            };
            self.position = index.map(|index| (index, wanted));
            moved = self.enter_block(true)?;
        }
    }

    /// Loads the block at the position, if there is one.
    #[inline]
    fn load_block(&mut self) -> Result<bool, Error> {
        let Some((index, wanted)) = &mut self.position else { return Ok(false) };
        // Releases the buffer for reuse.
        self.entries.reset(Block::default());
        let mut from_history = None;
        // Only where it enters a history, since that has the entries of its earlier blocks too.
        if let Some(id) = index.history_id().filter(|id| self.history_id != Some(*id)) {
            // A short scan builds none.
            let may_build = self.history_id.replace(id).is_some();
            from_history = self.newest_from.and_then(|it| history(index, id, may_build)?.at(it));
        }
        let block = if let Some(block) = from_history {
            index.pass_history()?;
            Ok(block)
        } else {
            self.reader.block(index.file, index.data, self.direction)
        };
        self.entries.reset(block.map_err(|fault| index.report(fault))?);
        let tile = index.keys();
        self.is_last_block = match self.direction {
            Direction::Forward => tile.end.is_none_or(|end| !wanted.ends_after(end)),
            Direction::Reverse => compare(tile.start, wanted.start).is_le(),
        };
        Ok(true)
    }

    /// Loads the block at the position and moves to its first wanted entry.
    fn enter_block(&mut self, is_first: bool) -> Result<Option<bool>, Error> {
        self.load_block()?;
        let Some((_, wanted)) = &self.position else { return Ok(Some(false)) };
        let entries = &mut self.entries;
        Ok(match (self.direction, wanted.end) {
            (Direction::Forward, _) if is_first => entries.seek(wanted.start),
            (Direction::Forward, _) => entries.step(),
            (Direction::Reverse, Some(end)) if is_first => {
                entries.seek(end).and_then(|_| entries.step_back())
            }
            (Direction::Reverse, _) => entries.seek_last(),
        })
    }
}

/// The history at `index`, from the cache. It is built when scans miss it repeatedly, since that
/// costs more than one scan of its blocks.
fn history(index: &IndexCursor<'_>, id: BlockId, may_build: bool) -> Option<History> {
    let cache = &index.file.directory.cache;
    if let Some(cached) = cache.get(id) {
        return Some(History(cached));
    }
    if !may_build {
        return None;
    }
    note_missed_history(index);
    if !cache.misses_again(id) {
        return None;
    }
    let mut reader = BlockReader { cached_blocks: 0, buffers: None };
    let mut builder = HistoryBuilder::default();
    let mut entries = BlockCursor::default();
    for pointer in index.history_blocks() {
        entries.reset(Block::default());
        // The scan goes on without a history, and reports a fault if it needs that block.
        entries.reset(reader.block(index.file, pointer?, Direction::Forward).ok()?);
        while entries.step()? {
            if builder.add(entries.key(), entries.value()).is_none() {
                cache.insert_derived(id, &Bytes::new());
                return None;
            }
        }
    }
    let history = builder.finish();
    cache.insert_derived(id, &history.0);
    Some(history)
}

/// Grows the cache for scans that keep missing the histories of a file. Their passes are counted
/// over that file, since it is a small part of the data.
fn note_missed_history(index: &IndexCursor<'_>) {
    let TableFile { directory, missed_history_bytes, size_bytes, .. } = index.file;
    let stored_bytes = index.history_blocks().flatten().map(|block| block.bytes as u64).sum();
    if missed_history_bytes.fetch_add(stored_bytes, Relaxed) >= LIST_PASSES * size_bytes {
        let bytes = index.history_blocks().count() * directory.config.block_bytes;
        directory.cache.grow(bytes, &directory.config);
    }
}

impl BlockReader {
    fn block(
        &mut self,
        file: &TableFile,
        pointer: BlockPointer,
        direction: Direction,
    ) -> Result<Block, Fault> {
        if self.cached_blocks > 0 {
            self.cached_blocks -= 1;
            return file.data_block(pointer);
        }
        let (window, expanded) = &mut **self.buffers.get_or_insert_default();
        let mut stored = window.read(file, pointer, direction)?;
        match Stored::parse(&stored, file.format).ok_or(Fault::malformed(pointer))? {
            Stored::Plain(bytes) => stored.truncate(bytes),
            Stored::Compressed(compressed) => {
                let mut buffer = reuse(expanded, compressed.bytes);
                compressed.expand(&mut buffer).ok_or(Fault::malformed(pointer))?;
                *expanded = buffer.freeze();
                stored = expanded.clone();
            }
        }
        Block::parse(stored).ok_or(Fault::malformed(pointer))
    }
}

/// A buffer of `bytes` with any content, in the memory of `old` unless that is shared.
fn reuse(old: &mut Bytes, bytes: usize) -> BytesMut {
    let mut buffer = std::mem::take(old).try_into_mut().unwrap_or_default();
    buffer.resize(bytes, 0);
    buffer
}

impl ReadAhead {
    /// The checked, stored bytes of a block. Reads those that follow in `direction` with it.
    pub(super) fn read(
        &mut self,
        file: &TableFile,
        pointer: BlockPointer,
        direction: Direction,
    ) -> Result<Bytes, Fault> {
        let stored = if let Some(stored) = self.get(file, pointer) {
            stored
        } else {
            file.check_bounds(pointer)?;
            // A whole number of blocks of this size, so that large ones are not read twice.
            let more = (READ_AHEAD_BYTES / pointer.bytes.max(1)).saturating_sub(1) * pointer.bytes;
            let start = pointer.offset;
            let end = pointer.offset + pointer.bytes as u64;
            let (start, end) = match direction {
                Direction::Forward => (start, file.size_bytes.min(end + more as u64)),
                Direction::Reverse => (start.saturating_sub(more as u64), end),
            };
            let mut buffer = reuse(&mut self.bytes, usize::try_from(end - start).unwrap_or(0));
            match file.read(start, &mut buffer) {
                // A failure further on, as in a truncated file, is not this block's.
                Err(Fault::Damaged(..)) => return file.read_checked(pointer),
                outcome => outcome?,
            }
            *self = Self { file: file.number, offset: start, bytes: buffer.freeze() };
            self.get(file, pointer).ok_or(Fault::malformed(pointer))?
        };
        verify(&stored, pointer).map(|()| stored)
    }

    fn get(&self, file: &TableFile, pointer: BlockPointer) -> Option<Bytes> {
        let start = usize::try_from(pointer.offset.checked_sub(self.offset)?).ok()?;
        let end = start.checked_add(pointer.bytes)?;
        (self.file == file.number && end <= self.bytes.len()).then(|| self.bytes.slice(start..end))
    }
}
