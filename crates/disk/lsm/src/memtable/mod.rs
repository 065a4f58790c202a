//! Commits that are not in files yet.
//!
//! Each table is a stack of immutable sorted runs, and runs of like size are merged as they come
//! (the logarithmic method of Bentley and Saxe). A copy costs one pointer for each table and needs
//! no lock. Merges of larger runs move only slots, which carry enough of the key to be ordered
//! without a look at the data. The [newest small commits](recent) lie above the runs.

mod cursor;
mod recent;

use std::{
    borrow::Cow,
    cmp::Ordering,
    iter,
    ops::Deref,
    ptr,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use quorate_engine::{Batch, PackedRun, Table, Write};

pub(crate) use self::cursor::MemoryCursor;
use self::recent::RecentCommits;
use crate::{
    codec::narrow,
    keys::{Span, compare, count_leading, gallop, hash, shared_prefix, stem},
    sharing::{Copies, may_share},
    table::{Tally, filter::place},
};

/// A merge copies the data too while it is smaller than this, so that chunks are not tiny.
const REPACK_BYTES: usize = 16 << 10;
/// Chunks of this average size are not copied again, unless that drops overwritten data.
const PACKED_CHUNK_BYTES: usize = 2 << 10;
/// A value of this size is shared with its reader, unless it would pin a much larger chunk.
const SHARED_VALUE_BYTES_MIN: usize = 4 << 10;
/// The filter has one word of 64 bits per this many bytes of the memtable.
const BYTES_PER_FILTER_WORD: usize = 512;

#[derive(Clone)]
pub(crate) struct Memtable {
    /// Newer than all runs.
    recent: RecentCommits,
    /// The newest run of each table, ordered by table.
    tables: Arc<Vec<(Table, Arc<MemoryRun>)>>,
    shared: Arc<Shared>,
    /// The memory of the runs, with those that were [taken](Self::take_writes).
    held_bytes: usize,
    /// The bytes of the runs' chunks.
    chunk_bytes: usize,
}

/// The state shared by all copies of a memtable.
pub(crate) struct Shared {
    /// A Bloom filter of all keys so far. Older copies see later keys as false positives. There is
    /// one writer, and a copy reaches another thread only through synchronisation.
    filter: Box<[AtomicU64]>,
    /// The memory of the newest copy.
    pub(crate) held_bytes: AtomicUsize,
}

/// Writes to one table; the keys of `slots` ascend strictly, and there is at least one.
pub(crate) struct MemoryRun {
    slots: Vec<Slot>,
    chunks: Vec<Chunk>,
    chunk_bytes: usize,
    /// The length of the common prefix of all keys.
    prefix_bytes: usize,
    older: Option<Arc<Self>>,
}

/// Keys and values, shared by the runs that a merge has made of each other.
#[derive(Clone)]
enum Chunk {
    /// A copy of a small batch's buffer, in one allocation.
    Copied(Arc<[u8]>),
    /// A buffer that was moved here.
    Moved(Arc<Vec<u8>>),
}

impl Deref for Chunk {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Copied(bytes) => bytes,
            Self::Moved(bytes) => bytes,
        }
    }
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

/// The newest write to a key.
pub(crate) struct Found<'a> {
    /// `None` for a deletion.
    value: Option<&'a [u8]>,
    /// The chunk that holds it; `None` in a recent commit.
    chunk: Option<&'a Chunk>,
}

impl Found<'_> {
    /// `None` for a deletion.
    pub(crate) fn value(&self) -> Option<Bytes> {
        let value = self.value?;
        let is_shared = |chunk: &&Chunk| self.is_large() && may_share(value.len(), chunk.len());
        Some(match self.chunk.filter(is_shared) {
            Some(chunk) => Bytes::from_owner(chunk.clone()).slice_ref(value),
            None => Bytes::copy_from_slice(value),
        })
    }

    fn is_large(&self) -> bool {
        self.value.is_some_and(|it| it.len() >= SHARED_VALUE_BYTES_MIN)
    }

    /// Stores each value beside its write. Neighbours that fill much of a chunk share it.
    pub(crate) fn store_values(found: &mut [(Self, &mut Option<Bytes>)], copies: &mut Copies) {
        let address = |found: &Self| found.chunk.map(ptr::from_ref);
        for together in found.chunk_by_mut(|one, next| address(&one.0) == address(&next.0)) {
            let bytes = together.iter().filter_map(|(it, _)| it.value).map(<[u8]>::len).sum();
            let chunk = together.first().and_then(|(first, _)| first.chunk);
            let chunk = chunk.filter(|it| together.len() > 1 && may_share(bytes, it.len()));
            let chunk = chunk.cloned().map(Bytes::from_owner);
            for (write, value) in together {
                **value = match &chunk {
                    Some(chunk) => write.value.map(|it| chunk.slice_ref(it)),
                    None if write.is_large() => write.value(),
                    None => write.value.map(|it| copies.of(it)),
                };
            }
        }
    }
}

#[derive(Clone, Copy)]
struct Slot {
    /// The first eight bytes of the key behind the run's prefix, padded with zeroes.
    head: u64,
    chunk: u32,
    /// The key's offset in its chunk. The value follows it.
    offset: u32,
    key_bytes: u32,
    /// [`DELETION`] if there is no value.
    value_bytes: u32,
}

const DELETION: u32 = u32::MAX;

/// How far a search expects its key to be.
#[derive(Clone, Copy)]
enum Distance {
    Any,
    /// As the end of a range is: a key's versions are few, and other ranges have any length.
    NextOrAny,
    Near,
}

impl Slot {
    /// The slot of a write at `offset` in a run's first chunk.
    #[inline]
    fn new(write: Write<'_>, offset: u32, prefix_bytes: usize) -> Self {
        let (key, value) = write;
        Self {
            head: head(key.split_at(prefix_bytes).1),
            chunk: 0,
            offset,
            key_bytes: narrow(key.len()),
            value_bytes: value.map_or(DELETION, |value| narrow(value.len())),
        }
    }

    /// The bytes of its key and value.
    fn bytes(&self) -> usize {
        let value_bytes = if self.value_bytes == DELETION { 0 } else { self.value_bytes };
        self.key_bytes as usize + value_bytes as usize
    }
}

#[inline]
fn head(bytes: &[u8]) -> u64 {
    bytes.first_chunk().map_or_else(
        || bytes.iter().zip((0..8).rev()).map(|(&byte, at)| u64::from(byte) << (8 * at)).sum(),
        |word| u64::from_be_bytes(*word),
    )
}

/// The hash under which a memtable's filter has `key`.
#[inline]
pub(crate) fn filter_hash(key: &[u8], is_versioned: bool) -> u64 {
    hash(if is_versioned { stem(key) } else { key })
}

impl Shared {
    /// The word of the filter for a key, and its bits in that word.
    #[inline]
    fn probe(&self, hash: u64) -> (&AtomicU64, u64) {
        let word = self.filter.get(place(hash, self.filter.len())).expect("a filter has a word");
        (word, 1 << (hash & 63) | 1 << (hash >> 6 & 63) | 1 << (hash >> 12 & 63))
    }

    /// Adds `key` to the filter, and returns its hash.
    #[inline]
    fn note(&self, key: &[u8], is_versioned: bool) -> u64 {
        let hash = filter_hash(key, is_versioned);
        let (word, bits) = self.probe(hash);
        word.store(word.load(Relaxed) | bits, Relaxed);
        hash
    }
}

impl Memtable {
    /// An empty one whose filter suits about `bytes` of writes.
    pub(crate) fn new(bytes: usize) -> Self {
        let words = (bytes / BYTES_PER_FILTER_WORD).clamp(1, 1 << 20);
        let filter = iter::repeat_with(AtomicU64::default).take(words).collect();
        let shared = Arc::new(Shared { filter, held_bytes: AtomicUsize::new(0) });
        let (recent, tables) = Default::default();
        Self { recent, tables, shared, held_bytes: 0, chunk_bytes: 0 }
    }

    /// Moves the writes out, all in runs. The filter and the count of memory continue until the
    /// next flush.
    pub(crate) fn take_writes(&mut self) -> Self {
        self.sort_recent();
        let taken = self.clone();
        (self.tables, self.chunk_bytes) = (Arc::default(), 0);
        taken
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.tables.is_empty() && self.recent.is_empty()
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.held_bytes + self.recent.held_bytes()
    }

    /// Lives for as long as any copy does.
    pub(crate) fn watch(&self) -> Weak<Shared> {
        Arc::downgrade(&self.shared)
    }

    /// The tables that it writes to; some may come twice.
    pub(crate) fn tables(&self) -> impl Iterator<Item = Table> {
        self.tables.iter().map(|(table, _)| *table).chain(self.recent.tables())
    }

    /// Whether some writes are in no run.
    pub(crate) fn has_recent(&self) -> bool {
        !self.recent.is_empty()
    }

    /// The writes to `table` in `span` that are newer than all runs, in key order. `hash` is the
    /// [`filter_hash`] of all keys in `span`, if they have one.
    pub(crate) fn recent(&self, table: Table, span: Span<'_>, hash: Option<u64>) -> Vec<Write<'_>> {
        self.recent.sorted(table, span, hash)
    }

    /// The runs of `table`, newest first.
    pub(crate) fn runs(&self, table: Table) -> impl Iterator<Item = &MemoryRun> {
        let newest = self.tables.iter().find(|(other, _)| other.is(table));
        iter::successors(newest.map(|(_, run)| &**run), |run| run.older.as_deref())
    }

    /// Bytes of keys and values, with some that were written over.
    pub(crate) fn data_bytes(&self) -> usize {
        self.chunk_bytes + self.recent.data_bytes
    }

    /// Takes all writes of `batch`.
    pub(crate) fn apply(&mut self, batch: &mut Batch, versioned: &[Table]) {
        if batch.is_empty() {
            return;
        }
        let note = |table: Table, key: &[u8]| self.shared.note(key, table.is_among(versioned));
        if self.recent.try_push(batch, note) {
            if self.recent.is_full() {
                self.sort_recent();
            }
        } else {
            self.sort_recent();
            batch.drain(|table, packed| {
                let is_versioned = table.is_among(versioned);
                let run = MemoryRun::of(packed, |key| _ = self.shared.note(key, is_versioned));
                self.push(table, run);
            });
        }
        self.shared.held_bytes.store(self.held_bytes(), Relaxed);
    }

    /// Moves the recent commits into runs. Other copies are unchanged.
    pub(crate) fn sort_recent(&mut self) {
        if self.recent.is_empty() {
            return;
        }
        let recent = std::mem::take(&mut self.recent);
        for (table, writes) in recent.by_table() {
            self.push(table, MemoryRun::copy_of(&writes));
        }
    }

    fn push(&mut self, table: Table, mut run: MemoryRun) {
        let tables = Arc::make_mut(&mut self.tables);
        let position = tables.iter().position(|(other, _)| other.is(table));
        let at = position.unwrap_or_else(|| tables.partition_point(|(other, _)| *other < table));
        let mut older = position.map(|at| tables.remove(at).1);
        // Sizes fall by at least a third from run to run, which bounds their number.
        while let Some(next) = older.take_if(|next| 2 * next.slots.len() <= 3 * run.slots.len()) {
            self.held_bytes -= next.held_bytes();
            self.chunk_bytes -= next.chunk_bytes;
            if !run.replaces(&next) {
                if run.chunk_bytes + next.chunk_bytes > REPACK_BYTES {
                    run.repack_if_small();
                }
                run.merge(&next);
            }
            older.clone_from(&next.older);
        }
        run.repack_if_small();
        self.held_bytes += run.held_bytes();
        self.chunk_bytes += run.chunk_bytes;
        run.older = older;
        tables.insert(at, (table, Arc::new(run)));
    }

    /// False only if no key has this [`filter_hash`].
    #[inline]
    pub(crate) fn may_have(&self, hash: u64) -> bool {
        let (word, bits) = self.shared.probe(hash);
        word.load(Relaxed) & bits == bits
    }

    /// The newest write to `key`, whose [`filter_hash`] is `hash`.
    pub(crate) fn find(&self, table: Table, key: &[u8], hash: u64) -> Option<Found<'_>> {
        if let Some((_, value)) = self.recent.find(table, key, hash) {
            return Some(Found { value, chunk: None });
        }
        self.runs(table).find_map(|run| {
            let slot = run.slots.get(run.count_below(key))?;
            let (stored, value) = run.write(slot);
            (stored == key).then(|| Found { value, chunk: Some(run.chunk(slot)) })
        })
    }
}

impl MemoryRun {
    /// A run with the writes of `packed`, whose keys are passed to `note`. A large buffer is moved,
    /// and any other is copied.
    fn of(mut packed: PackedRun<'_>, note: impl Fn(&[u8])) -> Self {
        let ends = packed.writes().next().zip(packed.writes().next_back());
        let prefix_bytes = ends.map_or(0, |((_, first), (_, last))| shared_prefix(first.0, last.0));
        let mut live_bytes = 0;
        let slot = |(offset, write): (u32, Write<'_>)| {
            note(write.0);
            live_bytes += write.0.len() + write.1.map_or(0, <[u8]>::len);
            Slot::new(write, offset, prefix_bytes)
        };
        let slots = packed.writes().map(slot).collect();
        let chunk_bytes = packed.buffer().len();
        // Unused capacity would be memory that nothing counts.
        let moves = chunk_bytes > REPACK_BYTES && packed.slack_bytes() <= chunk_bytes / 3;
        let chunk = match moves.then(|| packed.take_buffer()).flatten() {
            Some(buffer) => Chunk::Moved(Arc::new(buffer)),
            None => Chunk::Copied(packed.buffer().into()),
        };
        let mut run = Self { slots, chunks: vec![chunk], chunk_bytes, prefix_bytes, older: None };
        if live_bytes < chunk_bytes / 2 {
            run.repack(live_bytes);
        }
        run
    }

    /// A run with `writes`, whose keys ascend strictly.
    fn copy_of(writes: &[Write<'_>]) -> Self {
        let ends = writes.first().zip(writes.last());
        let prefix_bytes = ends.map_or(0, |(first, last)| shared_prefix(first.0, last.0));
        let bytes = |(key, value): &Write<'_>| key.len() + value.map_or(0, <[u8]>::len);
        let chunk_bytes = writes.iter().map(bytes).sum();
        let mut chunk = Vec::with_capacity(chunk_bytes);
        let copy = |write: &Write<'_>| {
            let slot = Slot::new(*write, narrow(chunk.len()), prefix_bytes);
            chunk.extend_from_slice(write.0);
            chunk.extend_from_slice(write.1.unwrap_or_default());
            slot
        };
        let slots = writes.iter().map(copy).collect();
        let chunks = vec![Chunk::Moved(Arc::new(chunk))];
        Self { slots, chunks, chunk_bytes, prefix_bytes, older: None }
    }

    /// Whether both write the same single key, as each commit does with its applied index.
    fn replaces(&self, older: &Self) -> bool {
        matches!((&*self.slots, &*older.slots), ([new], [old]) if self.key(new) == older.key(old))
    }

    fn live_bytes(&self) -> usize {
        self.slots.iter().map(Slot::bytes).sum()
    }

    fn repack_if_small(&mut self) {
        if self.chunk_bytes > REPACK_BYTES {
            return;
        }
        let chunks = self.chunks.len();
        let live_bytes = self.live_bytes();
        let is_scattered = chunks > 1 && self.chunk_bytes < chunks * PACKED_CHUNK_BYTES;
        if is_scattered || live_bytes < self.chunk_bytes {
            self.repack(live_bytes);
        }
    }

    /// Copies the writes into one chunk.
    fn repack(&mut self, live_bytes: usize) {
        let mut slots = std::mem::take(&mut self.slots);
        let mut chunk = Vec::with_capacity(live_bytes);
        for slot in &mut slots {
            let offset = narrow(chunk.len());
            let rest = self.chunk(slot).split_at(slot.offset as usize).1;
            chunk.extend_from_slice(rest.split_at(slot.bytes()).0);
            (slot.chunk, slot.offset) = (0, offset);
        }
        self.chunks.clear();
        self.chunks.push(Chunk::Moved(Arc::new(chunk)));
        (self.slots, self.chunk_bytes) = (slots, live_bytes);
    }

    /// Adds the writes of the next older run.
    fn merge(&mut self, older: &Self) {
        // The older chunks come first, so that their slots usually stay as they are.
        let prefix = shared_prefix(self.prefix(), older.prefix());
        let rebase = self.rebase(prefix, older.chunks.len());
        let mut new = std::mem::take(&mut self.slots);
        for slot in &mut new {
            *slot = rebase(slot);
        }
        let old: Cow<'_, [Slot]> = if prefix == older.prefix_bytes {
            Cow::Borrowed(&older.slots)
        } else {
            older.slots.iter().map(older.rebase(prefix, 0)).collect()
        };
        let mut chunks = Vec::with_capacity(older.chunks.len() + self.chunks.len());
        chunks.extend_from_slice(&older.chunks);
        chunks.append(&mut self.chunks);
        (self.chunks, self.prefix_bytes) = (chunks, prefix);
        self.slots = self.interleave(&old, &new);
        self.chunk_bytes += older.chunk_bytes;
        if self.chunks.len() > 2 * self.slots.len() {
            self.drop_unused_chunks();
        }
    }

    /// Orders two ascending lists of slots for this run. Of equal keys, the new one stays.
    fn interleave(&self, old: &[Slot], new: &[Slot]) -> Vec<Slot> {
        let order = |new: &Slot, old: &Slot| compare(self.key(new), self.key(old));
        // As in a history, where all new keys follow the old ones.
        if new.first().zip(old.last()).is_some_and(|(new, old)| order(new, old).is_gt()) {
            return [old, new].concat();
        }
        let mut slots = Vec::with_capacity(old.len() + new.len());
        let mut at_new = 0;
        let mut at_old = 0;
        while let (Some(new), Some(old)) = (new.get(at_new), old.get(at_old)) {
            let mut takes_new = new.head < old.head;
            if new.head == old.head {
                let order = order(new, old);
                takes_new = order.is_le();
                at_old += usize::from(order.is_eq());
            }
            slots.push(*std::hint::select_unpredictable(takes_new, new, old));
            at_new += usize::from(takes_new);
            at_old += usize::from(!takes_new);
        }
        slots.extend_from_slice(new.split_at(at_new).1);
        slots.extend_from_slice(old.split_at(at_old).1);
        slots
    }

    #[inline]
    fn prefix(&self) -> &[u8] {
        self.slots.first().map_or(&[], |first| self.key(first).split_at(self.prefix_bytes).0)
    }

    /// Adapts slots to a run with only `prefix` bytes of prefix, and `chunks` chunks before these.
    fn rebase(&self, prefix: usize, chunks: usize) -> impl Fn(&Slot) -> Slot + use<> {
        let lost = self.prefix().split_at(prefix).1;
        let front = head(lost);
        let chunks = narrow(chunks);
        let (shift, mask) = if lost.len() < 8 { (8 * lost.len(), u64::MAX) } else { (0, 0) };
        move |slot| Slot {
            head: front | (slot.head >> shift & mask),
            chunk: slot.chunk + chunks,
            ..*slot
        }
    }

    /// Keeps the list of chunks short when a few keys are written again and again.
    fn drop_unused_chunks(&mut self) {
        let all = std::mem::take(&mut self.chunks);
        let mut all: Vec<_> = all.into_iter().map(|chunk| (chunk, None)).collect();
        for slot in &mut self.slots {
            let (chunk, number) = all.get_mut(slot.chunk as usize).expect("a slot has a chunk");
            slot.chunk = *number.get_or_insert_with(|| {
                self.chunks.push(chunk.clone());
                narrow(self.chunks.len() - 1)
            });
        }
        self.chunk_bytes = self.chunks.iter().map(|chunk| chunk.len()).sum();
    }

    fn held_bytes(&self) -> usize {
        self.chunk_bytes + self.slots.len() * size_of::<Slot>()
    }

    #[inline]
    fn key(&self, slot: &Slot) -> &[u8] {
        self.write(slot).0
    }

    #[inline]
    fn chunk(&self, slot: &Slot) -> &Chunk {
        self.chunks.get(slot.chunk as usize).expect("a slot has a chunk")
    }

    #[inline]
    fn write(&self, slot: &Slot) -> Write<'_> {
        let chunk = self.chunk(slot);
        let (key, rest) = chunk.split_at(slot.offset as usize).1.split_at(slot.key_bytes as usize);
        (key, (slot.value_bytes != DELETION).then(|| rest.split_at(slot.value_bytes as usize).0))
    }

    fn count_below(&self, key: &[u8]) -> usize {
        self.count_among(key, &self.slots, Distance::Any)
    }

    /// The number of `slots` below `key`, found in the way that suits `distance`.
    #[inline]
    fn count_among(&self, key: &[u8], slots: &[Slot], distance: Distance) -> usize {
        let prefix = self.prefix();
        let Some(rest) = key.strip_prefix(prefix) else {
            return if key < prefix { 0 } else { slots.len() };
        };
        let head = head(rest);
        let is_below = |slot: &Slot| match slot.head.cmp(&head) {
            Ordering::Equal => compare(self.key(slot), key).is_lt(),
            order @ (Ordering::Less | Ordering::Greater) => order.is_lt(),
        };
        match distance {
            Distance::Any => slots.partition_point(is_below),
            Distance::NextOrAny => count_leading(slots, is_below),
            Distance::Near => gallop(slots, is_below),
        }
    }

    fn within(&self, span: Span<'_>) -> &[Slot] {
        let rest = self.slots.split_at(self.count_below(span.start)).1;
        let Some(end) = span.end else { return rest };
        rest.split_at(self.count_among(end, rest, Distance::NextOrAny)).0
    }

    /// The writes in `span`, from their slots alone.
    pub(crate) fn tally(&self, span: Span<'_>) -> Tally {
        let tally = |slot: &Slot| Tally {
            bytes: slot.bytes() as u64,
            entries: 1,
            deletions: (slot.value_bytes == DELETION).into(),
        };
        self.within(span).iter().map(tally).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const T: Table = Table("t");

    fn value_in(memtable: &Memtable, key: &[u8]) -> Option<Bytes> {
        memtable.find(T, key, filter_hash(key, false))?.value()
    }

    #[test]
    fn every_copy_keeps_its_values_among_small_and_large_commits() {
        let mut memtable = Memtable::new(1 << 20);
        let mut model = [None; 23];
        let mut copies = Vec::new();
        for commit in 0..200_u8 {
            let mut batch = Batch::new();
            for write in 0..if commit % 37 == 36 { 20 } else { 1 + commit % 3 } {
                let key = (commit % 23 * 7 + write) % 23;
                let value = (commit % 5 > 0).then_some(commit);
                match value {
                    Some(value) => batch.put(T, [key], [value]),
                    None => batch.delete(T, [key]),
                }
                model[usize::from(key)] = value;
            }
            memtable.apply(&mut batch, &[]);
            copies.push((memtable.clone(), model));
        }
        for (mut copy, model) in copies {
            for _ in 0..2 {
                let values = (0..23).map(|key| Some(value_in(&copy, &[key])?[0]));
                assert_eq!(values.collect::<Vec<_>>(), model);
                copy.sort_recent();
            }
            assert_eq!(copy.data_bytes(), copy.runs(T).map(|run| run.chunk_bytes).sum());
        }
    }

    #[test]
    fn a_hot_key_beside_a_large_value_takes_no_more_memory() {
        let mut memtable = Memtable::new(1 << 20);
        let mut put = |key: &str, value: &[u8]| {
            let mut batch = Batch::new();
            batch.put(T, key, value);
            memtable.apply(&mut batch, &[]);
        };
        put("large", &vec![1; 50_000]);
        for number in 0..5_000_u32 {
            put("hot", &number.to_be_bytes());
            put("warm", &number.to_be_bytes());
        }
        assert!(memtable.held_bytes() < 51_000, "{}", memtable.held_bytes());
        let found = |key: &[u8]| value_in(&memtable, key).unwrap().to_vec();
        assert_eq!(found(b"large"), vec![1; 50_000]);
        assert_eq!(found(b"hot"), 4_999_u32.to_be_bytes()[..]);
    }

    #[test]
    fn large_value_goes_from_its_batch_to_a_reader_without_a_copy() {
        let mut memtable = Memtable::new(1 << 20);
        let mut batch = Batch::new();
        batch.put(T, "large", vec![1; 100_000]);
        let address = batch.writes(T).next().unwrap().1.unwrap().as_ptr();
        memtable.apply(&mut batch, &[]);
        assert_eq!(value_in(&memtable, b"large").unwrap().as_ptr(), address);
    }
}
