//! Lookups of many keys at once, run by run, as in `MultiGet` of `RocksDB`.
//!
//! Keys in one block share its lookup, and adjacent blocks share one read. While reads miss the
//! system's cache, all reads of a run are started before the first is awaited.
//!
//! Values that fill much of a block, or of the buffer of one read, are slices of it. So a list of
//! neighbours is not copied here, except into the cache. The others are copied side by side.

use std::{
    ops::Range,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

use bytes::Bytes;
use quorate_engine::Error;
use quorate_vfs::disk_wait;

use super::{
    BlockPointer,
    block::Block,
    file::{Fault, Lookup, TableFile},
    index_cursor::IndexCursor,
};
use crate::{
    keys::hash,
    segment::{Run, Segment, containing, overlapping},
    sharing::{Copies, may_share},
    tree::Tree,
};

/// Adjacent blocks are read together up to this size.
const READ_BYTES_MAX: u64 = 64 << 10;
/// The most keys that are looked up together. Each may hold a cached block.
const BATCH_KEYS: usize = 256;
/// Prefetching stops after this many keys or ranges in a row that did not need it.
const NEEDLESS_MAX: u32 = 64;
/// From then on, one batch in this many tries its first.
const SAMPLED_BATCHES: u32 = 16;

/// Tracks whether prefetching pays: it is wasted work while the system caches the files.
#[derive(Default)]
pub(crate) struct PrefetchGauge {
    credit: AtomicU32,
    batches_to_skip: AtomicU32,
}

impl PrefetchGauge {
    /// Runs as many of `prefetches` as pay. Each says whether it was needed.
    fn run(&self, prefetches: impl Iterator<Item = bool>) {
        // The thread that repeats a refused read starts them.
        if disk_wait::is_refused() {
            return;
        }
        let mut credit = self.credit.load(Relaxed);
        if credit == 0
            && let Some(left) = self.batches_to_skip.load(Relaxed).checked_sub(1)
        {
            return self.batches_to_skip.store(left, Relaxed);
        }
        for was_needed in prefetches {
            credit = if was_needed { NEEDLESS_MAX } else { credit.saturating_sub(1) };
            if credit == 0 {
                // Only here, so that an empty batch leaves its turn to the next. Callers that
                // alternate between empty and full batches could otherwise miss every sample.
                self.batches_to_skip.store(SAMPLED_BATCHES - 1, Relaxed);
                break;
            }
        }
        self.credit.store(credit, Relaxed);
    }
}

/// A data block, and the positions of the keys that it may have.
struct Wanted<'a> {
    file: &'a TableFile,
    pointer: BlockPointer,
    keys: Range<usize>,
    block: Option<Block>,
    was_cached: bool,
    /// The offset and size of the read whose buffer holds the block, unless it has its own.
    read: Option<(u64, usize)>,
}

/// A key, and the place for its value until its newest entry is found.
type Open<'a> = (&'a [u8], Option<&'a mut Option<Bytes>>);

impl<'a> Wanted<'a> {
    /// The block of `cursor`, for the key at `position`.
    fn at(cursor: &IndexCursor<'a>, position: usize) -> Self {
        let file = cursor.file;
        let pointer = cursor.data;
        let block = file.directory.cache.get((file.number, pointer.offset)).and_then(Block::parse);
        let was_cached = block.is_some();
        Self { file, pointer, keys: position..position + 1, block, was_cached, read: None }
    }

    /// Whether this block and `next` lie in one buffer.
    fn shares_buffer(&self, next: &Self) -> bool {
        self.read.is_some() && self.read == next.read && self.file.number == next.file.number
    }

    /// The memory that a slice of its block keeps alive.
    fn buffer_bytes(&self) -> usize {
        let own_bytes = self.block.as_ref().map_or(0, |block| block.buffer().len());
        self.read.map_or(own_bytes, |(_, bytes)| bytes)
    }

    /// Whether one read fetches this block and `next`.
    fn joins(&self, next: &Self) -> bool {
        let offset = self.pointer.offset;
        let next_offset = next.pointer.offset;
        (self.block.is_none() && next.block.is_none())
            && self.file.number == next.file.number
            && offset + self.pointer.bytes as u64 == next_offset
            && offset / READ_BYTES_MAX == next_offset / READ_BYTES_MAX
    }
}

impl Tree {
    /// Looks up ascending keys, and stores each value beside its key.
    pub(crate) fn get_sorted(
        &self,
        keys: Vec<(&[u8], &mut Option<Bytes>)>,
        gauge: &PrefetchGauge,
        copies: &mut Copies,
    ) -> Result<(), Error> {
        let mut keys = keys.into_iter().map(|(key, value)| (key, Some(value)));
        while keys.len() > 0 {
            self.get_batch(keys.by_ref().take(BATCH_KEYS).collect(), gauge, copies)?;
        }
        Ok(())
    }

    fn get_batch(
        &self,
        mut open: Vec<Open<'_>>,
        gauge: &PrefetchGauge,
        copies: &mut Copies,
    ) -> Result<(), Error> {
        for (nth, run) in self.runs.values().enumerate() {
            let is_oldest = nth + 1 == self.runs.len();
            // The keys are expected to exist, so a filter excludes none unless an older run has it.
            let needs_filter = |segment: &Segment| {
                let mut older = self.runs.values().skip(nth + 1);
                older.any(|run| !overlapping(run, segment.span()).is_empty())
            };
            let mut wanted = locate(run, open.iter().map(|(key, _)| *key), needs_filter)?;
            start_reads(&wanted, gauge);
            let mut missed_bytes = 0;
            for blocks in wanted.chunk_by_mut(Wanted::joins) {
                // A block that fails stays missing.
                let _ = read_joined(blocks);
                missed_bytes += look_up(blocks, &mut open, is_oldest, copies)?;
                // At once, so that the next block gets memory that the processor has cached.
                for it in blocks {
                    it.block = None;
                }
            }
            if let Some(first) = wanted.first().filter(|_| missed_bytes > 0) {
                let directory = &first.file.directory;
                directory.cache.list_missed(missed_bytes, &directory.config);
            }
            open.retain(|(_, place)| place.is_some());
        }
        Ok(())
    }

    /// Starts reading the blocks that may have `keys`, or in a versioned table their stems.
    pub(crate) fn prefetch(&self, keys: impl Iterator<Item = Vec<u8>>, gauge: &PrefetchGauge) {
        gauge.run(keys.map(|key| {
            let runs = self.runs.values().zip(1..);
            // The read that follows reports an error.
            let wanted = runs.filter_map(|(run, nth)| {
                let file = &containing(run, &key)?.file;
                let found = file.locate(&key, hash(&key), nth == self.runs.len()).ok()??;
                Some(Wanted::at(&found, 0))
            });
            wanted.fold(false, |was_needed, it| was_needed | extent(&[it]).is_some_and(prefetch))
        }));
    }
}

/// The blocks of `run` that may have `keys`, in order. Those in the cache are taken from there.
fn locate<'a, 'k>(
    run: &'a Run,
    keys: impl Iterator<Item = &'k [u8]>,
    needs_filter: impl Fn(&Segment) -> bool,
) -> Result<Vec<Wanted<'a>>, Error> {
    let mut wanted = Vec::<Wanted<'a>>::new();
    let mut keys = keys.enumerate().peekable();
    while let Some(&(_, first)) = keys.peek() {
        let Some(segment) = containing(run, first) else {
            keys.next();
            continue;
        };
        let file = &*segment.file;
        let is_filtered = needs_filter(segment);
        let mut cursor = None::<IndexCursor<'a>>;
        while let Some((position, key)) = keys.next_if(|(_, key)| segment.span().ends_after(key)) {
            if let Some((last, at)) = wanted.last_mut().zip(cursor.as_ref())
                && last.keys.end == position
                && at.tile_ends_after(key)
            {
                last.keys.end += 1;
                continue;
            }
            if is_filtered {
                cursor = file.locate(key, hash(key), false)?;
            } else if !cursor.as_mut().map_or(Ok(false), |at| at.seek_nearby(key))? {
                cursor = IndexCursor::at_or_after(file, key)?;
            }
            wanted.extend(cursor.as_ref().map(|at| Wanted::at(at, position)));
        }
    }
    Ok(wanted)
}

/// A range of a file: its offset and its size.
type Extent<'a> = (&'a TableFile, u64, usize);

/// The range to read for blocks that [join](Wanted::joins); `None` if they need no read.
fn extent<'a>(blocks: &[Wanted<'a>]) -> Option<Extent<'a>> {
    let first = blocks.first().filter(|first| first.block.is_none())?;
    first.file.check_bounds(blocks.last()?.pointer).ok()?;
    Some((first.file, first.pointer.offset, blocks.iter().map(|it| it.pointer.bytes).sum()))
}

fn prefetch(extent: Extent<'_>) -> bool {
    let (file, offset, bytes) = extent;
    file.directory.open_table(file.number).is_ok_and(|file| file.prefetch(offset, bytes as u64))
}

/// Starts reading the missing blocks.
fn start_reads(wanted: &[Wanted<'_>], gauge: &PrefetchGauge) {
    // The first is read next in any case.
    let mut later = wanted.chunk_by(Wanted::joins).filter_map(extent).skip(1).peekable();
    if later.peek().is_some() {
        gauge.run(later.map(prefetch));
    }
}

fn read_joined(blocks: &mut [Wanted<'_>]) -> Result<(), Fault> {
    let Some((file, offset, bytes)) = extent(blocks) else { return Ok(()) };
    if let [only] = blocks {
        only.block = Block::parse(file.read_data(only.pointer)?);
        return Ok(());
    }
    let mut rest = file.read_new(offset, bytes)?;
    for wanted in blocks {
        let (block, is_slice) = file.admit(rest.split_to(wanted.pointer.bytes), wanted.pointer)?;
        (wanted.block, wanted.read) = (Block::parse(block), is_slice.then_some((offset, bytes)));
    }
    Ok(())
}

/// Looks up the keys of each block, and takes the places of those that have an entry. Returns the
/// bytes of the values that were not in the cache.
fn look_up(
    wanted: &[Wanted<'_>],
    open: &mut [Open<'_>],
    is_oldest: bool,
    copies: &mut Copies,
) -> Result<usize, Error> {
    let mut missed_bytes = 0;
    for together in wanted.chunk_by(Wanted::shares_buffer) {
        if let [Wanted { block: Some(block), keys, was_cached, read: None, .. }] = together
            && let Some([(key, place)]) = open.get_mut(keys.clone())
            && let Some(Lookup::Found(value)) = block.find(key)
        {
            // A scattered list has one key in most blocks, and needs no list of their values.
            missed_bytes += if *was_cached { 0 } else { value.len() };
            if let Some(place) = place.take() {
                let is_shared = may_share(value.len(), block.buffer().len());
                *place = Some(copies.unless(is_shared, block.buffer(), value));
            }
            continue;
        }
        let mut found = Vec::new();
        for it in together {
            for (key, place) in open.get_mut(it.keys.clone()).unwrap_or_default() {
                match it.block.as_ref().and_then(|block| Some((block, block.find(key)?))) {
                    Some((_, Lookup::Absent)) => {}
                    Some((_, Lookup::Deleted)) => *place = None,
                    Some((block, Lookup::Found(value))) => {
                        missed_bytes += if it.was_cached { 0 } else { value.len() };
                        found.extend(place.take().map(|place| (place, block, value)));
                    }
                    // A single lookup reports the damage, with the keys that it affects.
                    None => match it.file.get(key, hash(key), is_oldest)? {
                        Lookup::Absent => {}
                        Lookup::Deleted => *place = None,
                        Lookup::Found(value) => {
                            if let Some(place) = place.take() {
                                *place = Some(value);
                            }
                        }
                    },
                }
            }
        }
        let bytes = found.iter().map(|(_, _, value)| value.len()).sum();
        let is_shared = may_share(bytes, together.first().map_or(0, Wanted::buffer_bytes));
        for (place, block, value) in found {
            *place = Some(copies.unless(is_shared, block.buffer(), value));
        }
    }
    Ok(missed_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefetching_follows_the_misses() {
        let gauge = PrefetchGauge::default();
        let tried = |batches, is_needed| {
            let mut tried = 0;
            for _ in 0..batches {
                gauge.run(std::iter::repeat_n(is_needed, 100).inspect(|_| tried += 1));
            }
            tried
        };
        assert_eq!(tried(2 * SAMPLED_BATCHES, false), 2);
        assert_eq!(tried(3, true), 300);
        assert_eq!(tried(3, false), NEEDLESS_MAX);
    }

    /// A watch that catches up announces nothing for its stream, and then its history.
    #[test]
    fn prefetching_starts_although_every_other_batch_is_empty() {
        for earlier in 0..SAMPLED_BATCHES {
            let gauge = PrefetchGauge::default();
            let mut tried = 0;
            (0..earlier).for_each(|_| gauge.run([false].into_iter()));
            for _ in 0..SAMPLED_BATCHES {
                gauge.run(std::iter::empty());
                gauge.run(std::iter::repeat_n(true, 100).inspect(|_| tried += 1));
            }
            assert!(tried >= 50 * SAMPLED_BATCHES, "{earlier}: {tried}");
        }
    }
}
