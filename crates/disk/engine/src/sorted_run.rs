//! Writes to one table in key order, packed into one buffer, and a merging iterator over several
//! such runs.

use std::{
    cmp::Ordering,
    fmt,
    ops::Bound,
    slice,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use crate::{Direction, KeyBounds};

/// A key and its new value; `None` removes it.
pub type Write<'a> = (&'a [u8], Option<&'a [u8]>);

/// A value in pieces; `None` for a removal.
pub(crate) type Parts<'a> = Option<&'a [&'a [u8]]>;

/// A write that is not stored yet.
#[derive(Clone, Copy)]
pub(crate) struct NewWrite<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) value: Parts<'a>,
    /// The size of both.
    pub(crate) bytes: usize,
}

impl<'a> NewWrite<'a> {
    #[inline]
    pub(crate) fn new(key: &'a [u8], value: Parts<'a>) -> Self {
        Self { key, value, bytes: write_bytes(key, value) }
    }
}

#[inline]
pub(crate) fn write_bytes(key: &[u8], value: Parts<'_>) -> usize {
    key.len() + value.unwrap_or_default().iter().map(|part| part.len()).sum::<usize>()
}

/// The maximum size of a run, by writes or by merging. It bounds the longest copy.
pub(crate) const SORTED_RUN_BYTES_MAX: usize = 256 << 10;
/// A run's initial capacity, unless it follows a full run.
const FIRST_BYTES: usize = 512;
/// The largest buffer that a drained run keeps for its next writes.
const SPARE_BYTES_MAX: usize = 64 << 10;
/// A run with more writes accepts new ones only at its end, since an insertion in the middle shifts
/// the rest.
const UNORDERED_WRITES_MAX: usize = 256;

/// The position of one write in the buffer: its key, directly followed by its value.
#[derive(Clone, Copy)]
struct Slot {
    start: u32,
    key_bytes: u32,
    /// [`Slot::REMOVAL`] for a removal.
    value_bytes: u32,
}

impl Slot {
    const REMOVAL: u32 = u32::MAX;
}

/// Invariant: the keys of `slots` ascend strictly.
#[derive(Default)]
pub(crate) struct SortedRun {
    buffer: Vec<u8>,
    slots: Vec<Slot>,
    /// Bytes of the keys and values that are put.
    pub(crate) put_bytes: usize,
    /// The ledger that counts its memory. The run is immutable once this is set.
    ledger: OnceLock<Arc<AtomicUsize>>,
}

impl SortedRun {
    /// An empty run for the writes that `before` did not accept: one of `first_bytes`, and about
    /// `more_bytes` after it.
    pub(crate) fn after(before: Option<&Self>, first_bytes: usize, more_bytes: usize) -> Self {
        let mut run = Self::default();
        let full = before.filter(|before| before.held_bytes() + first_bytes > SORTED_RUN_BYTES_MAX);
        let guess = full.filter(|_| more_bytes == 0).map_or(FIRST_BYTES, |_| SORTED_RUN_BYTES_MAX);
        run.reserve(first_bytes, more_bytes, guess);
        run.slots.reserve_exact(full.map_or(0, |full| full.slots.len()));
        run
    }

    /// Makes room in an empty run for a write of `first_bytes` and about `more_bytes` after it.
    fn reserve(&mut self, first_bytes: usize, more_bytes: usize, least: usize) {
        let expected = first_bytes.saturating_add(more_bytes).clamp(least, SORTED_RUN_BYTES_MAX);
        self.buffer.reserve_exact(expected.max(first_bytes));
    }

    /// Empties it for reuse, if it is worth keeping. Returns whether it did.
    #[inline]
    pub(crate) fn try_clear(&mut self) -> bool {
        let is_kept = self.ledger.get().is_none() && self.buffer.capacity() <= SPARE_BYTES_MAX;
        if is_kept {
            self.buffer.clear();
            self.slots.clear();
            self.put_bytes = 0;
        }
        is_kept
    }

    /// Merges runs, given oldest first.
    pub(crate) fn merge(runs: &[Arc<Self>]) -> Self {
        let mut merged = Self::default();
        merged.buffer.reserve_exact(runs.iter().map(|run| run.buffer.len()).sum());
        merged.slots.reserve_exact(runs.iter().map(|run| run.slots.len()).sum());
        for write in MergedWrites::new(runs, crate::ALL_KEYS, Direction::Forward) {
            let slot = merged.pack(&NewWrite::new(write.0, write.1.as_ref().map(slice::from_ref)));
            merged.slots.push(slot);
        }
        merged
    }

    #[inline]
    pub(crate) fn held_bytes(&self) -> usize {
        self.buffer.len() + self.slots.len() * size_of::<Slot>()
    }

    #[inline]
    pub(crate) fn write_count(&self) -> usize {
        self.slots.len()
    }

    /// As [`Batch::net_bytes`](crate::Batch::net_bytes).
    pub(crate) fn net_bytes(&self) -> (usize, bool) {
        self.slots.iter().fold((0, false), |(bytes, removes), slot| match slot.value_bytes {
            Slot::REMOVAL => (bytes, true),
            value_bytes => (bytes + slot.key_bytes as usize + value_bytes as usize, removes),
        })
    }

    /// Inserts the write if that is cheap, as it always is for an empty run, which also makes room
    /// for about `more_bytes`. Returns whether it did.
    #[inline]
    pub(crate) fn try_insert(&mut self, write: &NewWrite<'_>, more_bytes: usize) -> bool {
        if self.held_bytes() >= SORTED_RUN_BYTES_MAX || self.ledger.get().is_some() {
            return false;
        }
        let mut place = Err(self.slots.len());
        if let Some(last) = self.slots.last() {
            // Growing a buffer of the full size would move all of it.
            let overflows = self.buffer.len() + write.bytes > self.buffer.capacity();
            if overflows && self.buffer.capacity() >= SORTED_RUN_BYTES_MAX {
                return false;
            }
            if self.key(last) >= write.key {
                if self.slots.len() >= UNORDERED_WRITES_MAX {
                    return false;
                }
                place = self.find(write.key);
            }
        } else {
            self.reserve(write.bytes, more_bytes, FIRST_BYTES);
        }
        let slot = self.pack(write);
        match place {
            Ok(at) => *self.slots.get_mut(at).expect("the key was found there") = slot,
            Err(at) => self.slots.insert(at, slot),
        }
        true
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Write<'_>> {
        // In an append-only history, most lookups are for keys below the whole run.
        self.slots.first().filter(|first| self.key(first) <= key)?;
        self.slots.get(self.find(key).ok()?).map(|slot| self.write(slot))
    }

    pub(crate) fn count_in(&self, ledger: &Arc<AtomicUsize>) {
        self.ledger.get_or_init(|| {
            ledger.fetch_add(self.held_bytes(), Relaxed);
            Arc::clone(ledger)
        });
    }

    fn find(&self, key: &[u8]) -> Result<usize, usize> {
        self.slots.binary_search_by(|slot| self.key(slot).cmp(key))
    }

    #[inline]
    fn pack(&mut self, write: &NewWrite<'_>) -> Slot {
        let NewWrite { key, value, bytes } = *write;
        let narrow = |bytes| {
            let bytes = i32::try_from(bytes).expect("no key or value has 2 GiB");
            bytes.cast_unsigned()
        };
        let slot = Slot {
            start: narrow(self.buffer.len()),
            key_bytes: narrow(key.len()),
            value_bytes: value.map_or(Slot::REMOVAL, |_| narrow(bytes - key.len())),
        };
        self.put_bytes += value.map_or(0, |_| bytes);
        self.buffer.reserve(bytes);
        self.buffer.extend_from_slice(key);
        for part in value.unwrap_or_default() {
            self.buffer.extend_from_slice(part);
        }
        slot
    }

    #[inline]
    fn bytes(&self, start: u32, bytes: u32) -> &[u8] {
        let start = start as usize;
        self.buffer.get(start..start + bytes as usize).expect("a slot lies in its buffer")
    }

    #[inline]
    fn key(&self, slot: &Slot) -> &[u8] {
        self.bytes(slot.start, slot.key_bytes)
    }

    #[inline]
    fn write(&self, slot: &Slot) -> Write<'_> {
        let value = || self.bytes(slot.start + slot.key_bytes, slot.value_bytes);
        (self.key(slot), (slot.value_bytes != Slot::REMOVAL).then(value))
    }

    fn within(&self, range: KeyBounds<'_>) -> &[Slot] {
        let (low, high) = range;
        if (low, high) == (Bound::Unbounded, Bound::Unbounded) {
            return &self.slots;
        }
        let is_before = |slot: &Slot| match low {
            Bound::Included(low) => self.key(slot) < low,
            Bound::Excluded(low) => self.key(slot) <= low,
            Bound::Unbounded => false,
        };
        let is_not_behind = |slot: &Slot| match high {
            Bound::Included(high) => self.key(slot) <= high,
            Bound::Excluded(high) => self.key(slot) < high,
            Bound::Unbounded => true,
        };
        if self.slots.last().is_none_or(is_before) || !self.slots.first().is_some_and(is_not_behind)
        {
            return &[];
        }
        let (_, from_low) = self.slots.split_at(self.slots.partition_point(is_before));
        if !from_low.first().is_some_and(is_not_behind) {
            return &[];
        }
        from_low.split_at(from_low.partition_point(is_not_behind)).0
    }
}

impl Drop for SortedRun {
    fn drop(&mut self) {
        if let Some(ledger) = self.ledger.get() {
            ledger.fetch_sub(self.held_bytes(), Relaxed);
        }
    }
}

impl fmt::Debug for SortedRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SortedRun").field("writes", &self.slots.len()).finish_non_exhaustive()
    }
}

/// A sorted run that is being [drained](crate::Batch::drain) from its batch. It has a write.
#[derive(Debug)]
pub struct PackedRun<'a>(pub(crate) &'a mut Arc<SortedRun>);

impl PackedRun<'_> {
    /// Its writes in key order, each with the offset of its key in the buffer. The value follows
    /// the key.
    #[inline]
    pub fn writes(&self) -> impl DoubleEndedIterator<Item = (u32, Write<'_>)> + ExactSizeIterator {
        self.0.slots.iter().map(|slot| (slot.start, self.0.write(slot)))
    }

    /// The keys and values, with those that were overwritten.
    #[inline]
    pub fn buffer(&self) -> &[u8] {
        &self.0.buffer
    }

    /// The buffer's unused capacity, in bytes.
    pub fn slack_bytes(&self) -> usize {
        self.0.buffer.capacity() - self.0.buffer.len()
    }

    /// Takes the buffer and leaves no write, unless a copy of the batch shares the run.
    pub fn take_buffer(&mut self) -> Option<Vec<u8>> {
        let run = Arc::get_mut(self.0).filter(|run| run.ledger.get().is_none())?;
        run.slots.clear();
        Some(std::mem::take(&mut run.buffer))
    }
}

/// The newest write to each key of several runs.
pub(crate) struct MergedWrites<'a> {
    /// The cursor of a single run, as most batches have. It needs no allocation.
    only: Option<RunCursor<'a>>,
    /// Ordered so that the last has the next key, and of equal keys the newest write.
    cursors: Vec<RunCursor<'a>>,
    direction: Direction,
}

struct RunCursor<'a> {
    run: &'a SortedRun,
    /// Higher for a newer run.
    rank: usize,
    head: Write<'a>,
    rest: slice::Iter<'a, Slot>,
}

impl RunCursor<'_> {
    /// Moves to the next write. Returns whether there was one.
    #[inline]
    fn advance(&mut self, direction: Direction) -> bool {
        direction.next(&mut self.rest).map(|slot| self.head = self.run.write(slot)).is_some()
    }

    /// Orders cursors so that the one to yield next is greater.
    fn urgency(&self, other: &Self, direction: Direction) -> Ordering {
        direction.compare(other.head.0, self.head.0).then(self.rank.cmp(&other.rank))
    }
}

impl<'a> MergedWrites<'a> {
    /// All writes of `runs`, which are given oldest first, in key order.
    #[inline]
    pub(crate) fn all(runs: &'a [Arc<SortedRun>]) -> Self {
        let direction = Direction::Forward;
        let [run] = runs else { return Self::new(runs, crate::ALL_KEYS, direction) };
        let mut rest = run.slots.iter();
        let only =
            rest.next().map(|first| RunCursor { run, rank: 0, head: run.write(first), rest });
        Self { only, cursors: Vec::new(), direction }
    }

    /// Over `runs`, oldest first.
    pub(crate) fn new(
        runs: &'a [Arc<SortedRun>],
        range: KeyBounds<'_>,
        direction: Direction,
    ) -> Self {
        let mut cursors = runs.iter().enumerate().filter_map(|(rank, run)| {
            let mut rest = run.within(range).iter();
            Some(RunCursor { run, rank, head: run.write(direction.next(&mut rest)?), rest })
        });
        if runs.len() == 1 {
            return Self { only: cursors.next(), cursors: Vec::new(), direction };
        }
        let mut cursors: Vec<_> = cursors.collect();
        cursors.sort_unstable_by(|one, other| one.urgency(other, direction));
        Self { only: None, cursors, direction }
    }

    /// The next write of several cursors.
    fn next_merged(&mut self) -> Option<Write<'a>> {
        let write = self.cursors.last()?.head;
        while !self.step() && self.cursors.last().is_some_and(|older| older.head.0 == write.0) {}
        Some(write)
    }

    /// Advances the last cursor and re-sorts it. Returns whether it is still the last.
    fn step(&mut self) -> bool {
        let Some((last, others)) = self.cursors.split_last_mut() else { return false };
        if !last.advance(self.direction) {
            self.cursors.pop();
            return false;
        }
        let is_sooner = |other: &&RunCursor<'_>| other.urgency(last, self.direction).is_gt();
        let sooner = others.iter().rev().take_while(is_sooner).count();
        let place = others.len() - sooner;
        if sooner > 0 {
            self.cursors.split_at_mut(place).1.rotate_right(1);
        }
        sooner == 0
    }
}

impl<'a> Iterator for MergedWrites<'a> {
    type Item = Write<'a>;

    #[inline]
    fn next(&mut self) -> Option<Write<'a>> {
        if let Some(only) = &mut self.only {
            let write = only.head;
            if !only.advance(self.direction) {
                self.only = None;
            }
            return Some(write);
        }
        if self.cursors.is_empty() { None } else { self.next_merged() }
    }
}
