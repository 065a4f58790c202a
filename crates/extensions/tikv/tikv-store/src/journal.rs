//! The keys that the engine was written at, in memory, so that a reader of changes need not scan.
//!
//! The journal belongs to the store and not to a region, so splits, merges and elections do not
//! concern it. It sees every commit of the engine, before the commit is visible. A *mark* begins a
//! new generation; all that earlier generations list was committed in its region before the mark.
//!
//! It also lists the ranges in which a leader has admitted a prewrite whose commit timestamp the
//! store computes. Such a prewrite may commit although no engine has seen it yet.
//!
//! It is off until the first mark, and turns itself off when it is full. A commit only appends to a
//! buffer, which readers sort into the index.

use std::{
    collections::BTreeMap,
    mem::take,
    ops::Bound::{Included, Unbounded},
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_engine::{Batch, Table};
use quorate_lsm::TableRange;

/// The memory of a store's journal.
const JOURNAL_BYTES_MAX: usize = 64 << 20;
/// The memory of a key beyond its bytes.
const KEY_OVERHEAD_BYTES: usize = 56;
/// Every lookup visits all ranges, so each counts as this much, which allows 4,096.
const RANGE_BYTES: usize = 16 << 10;

/// Selects the rows that are listed. It is asked about a range with the empty key.
pub type JournalFilter = fn(Table, &[u8]) -> bool;

/// A store's journal of written keys.
#[derive(Debug)]
pub struct WriteJournal {
    run: u64,
    /// Locked after `index`.
    recent: Mutex<Recent>,
    index: Mutex<Index>,
}

#[derive(Debug, Default)]
struct Recent {
    /// `None` while the journal is off.
    filter: Option<JournalFilter>,
    generation: u64,
    /// The oldest generation that is complete.
    floor: u64,
    /// Of the buffer and the index together.
    bytes: usize,
    buffer: Buffer,
    /// The starts and ends of the ranges with prewrites, each with the last such generation.
    prewritten: BTreeMap<(Bytes, Bytes), u64>,
    /// Later prewrites must commit above this timestamp.
    closed_ts: u64,
}

impl Recent {
    fn turn_off_if_full(&mut self) {
        if self.bytes > JOURNAL_BYTES_MAX {
            self.bytes -= take(&mut self.buffer).bytes();
            self.filter = None;
        }
    }

    fn forget_old_prewrites(&mut self) {
        let old = self.prewritten.extract_if(.., |_, generation| *generation < self.floor);
        self.bytes -= old.map(|(range, _)| prewritten_bytes(&range)).sum::<usize>();
    }
}

fn prewritten_bytes((start, end): &(Bytes, Bytes)) -> usize {
    start.len() + end.len() + 2 * KEY_OVERHEAD_BYTES
}

/// A place at which something may have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalEntry<'a> {
    /// One key.
    Key(&'a [u8]),
    /// The keys from a start up to an end, which is empty for no bound.
    Range(&'a [u8], &'a [u8]),
}

/// Writes of the current generation that are not in the index yet.
#[derive(Debug, Default)]
struct Buffer {
    keys: Vec<u8>,
    /// The table of each key, and its end in `keys`.
    ends: Vec<(Table, usize)>,
    ranges: Vec<TableRange>,
}

/// Keys and replaced ranges, each with the last generation that wrote it.
#[derive(Debug, Default)]
struct Index {
    keys: BTreeMap<Table, BTreeMap<Box<[u8]>, u64>>,
    ranges: Vec<(TableRange, u64)>,
}

impl WriteJournal {
    pub(crate) fn new(run: u64) -> Self {
        Self { run, recent: Mutex::default(), index: Mutex::default() }
    }

    /// A number that differs at each start of the store. Generations count within one run.
    pub fn run(&self) -> u64 {
        self.run
    }

    /// Begins a new generation and returns it. Generations before `keep` are forgotten.
    pub fn mark(&self, filter: JournalFilter, keep: Option<u64>) -> u64 {
        let mut index = self.index.lock();
        let (buffer, generation, floor) = {
            let mut recent = self.recent.lock();
            recent.generation += 1;
            let was_off = recent.filter.replace(filter).is_none();
            let wanted = if was_off { recent.generation } else { keep.unwrap_or(0) };
            recent.floor = recent.floor.max(wanted.min(recent.generation));
            recent.forget_old_prewrites();
            (take(&mut recent.buffer), recent.generation, recent.floor)
        };
        let freed = index.absorb(buffer, generation - 1) + index.forget_before(floor);
        self.recent.lock().bytes -= freed;
        generation
    }

    /// The first `limit` keys from `start` up to `end`, which is empty for no bound, that were
    /// written in generation `since` or later. `None`: any of these keys may have changed.
    ///
    /// The answer covers every view that was taken before the call.
    pub fn written(
        &self,
        since: u64,
        table: Table,
        (start, end): (&[u8], &[u8]),
        limit: usize,
    ) -> Option<Vec<Bytes>> {
        let index = self.current_index(since)?;
        let is_before_end = |key: &[u8]| end.is_empty() || key < end;
        let overlaps = |(range, generation): &(TableRange, u64)| {
            *generation >= since
                && range.table == table
                && is_before_end(&range.start)
                && range.end.as_deref().is_none_or(|its_end| start < its_end)
        };
        if index.ranges.iter().any(overlaps) {
            return None;
        }
        let Some(keys) = index.keys.get(&table) else { return Some(Vec::new()) };
        let keys = keys.range::<[u8], _>((Included(start), Unbounded));
        let keys = keys.take_while(|(key, _)| is_before_end(key));
        let keys = keys.filter(|(_, generation)| **generation >= since).take(limit);
        Some(keys.map(|(key, _)| Bytes::copy_from_slice(key)).collect())
    }

    /// Visits all that generation `since` and later ones list, in no order. Returns false if any
    /// key may have changed.
    ///
    /// The answer covers every view that was taken before the call, and every prewrite that was
    /// [noted](Self::note_prewrite) before it.
    #[must_use]
    pub fn visit(&self, since: u64, mut visit: impl FnMut(JournalEntry<'_>)) -> bool {
        let prewritten = self.recent.lock().prewritten.clone();
        let Some(index) = self.current_index(since) else { return false };
        for ((start, end), _) in prewritten.iter().filter(|(_, it)| **it >= since) {
            visit(JournalEntry::Range(start, end));
        }
        for (range, _) in index.ranges.iter().filter(|(_, it)| *it >= since) {
            visit(JournalEntry::Range(&range.start, range.end.as_deref().unwrap_or_default()));
        }
        for (key, _) in index.keys.values().flatten().filter(|(_, it)| **it >= since) {
            visit(JournalEntry::Key(key));
        }
        true
    }

    /// Makes all prewrites that are [noted](Self::note_prewrite) from now on commit above
    /// `timestamp`.
    pub fn close_timestamp(&self, timestamp: u64) {
        let mut recent = self.recent.lock();
        recent.closed_ts = recent.closed_ts.max(timestamp);
    }

    /// Lists the range of a region whose leader is about to compute a commit timestamp. Returns the
    /// timestamp that this must exceed.
    pub fn note_prewrite(&self, start: &Bytes, end: &Bytes) -> u64 {
        let mut recent = self.recent.lock();
        if recent.filter.is_some() {
            let range = (start.clone(), end.clone());
            let bytes = prewritten_bytes(&range);
            let generation = recent.generation;
            if recent.prewritten.insert(range, generation).is_none() {
                recent.bytes += bytes;
                recent.turn_off_if_full();
            }
        }
        recent.closed_ts
    }

    /// Lists a commit that is about to become visible.
    pub(crate) fn note(&self, replaced: &[TableRange], batch: &Batch) {
        let mut recent = self.recent.lock();
        let Recent { filter: Some(filter), bytes, buffer, .. } = &mut *recent else { return };
        for table in batch.tables().filter(|table| filter(*table, &[])) {
            for (key, _) in batch.writes(table).filter(|(key, _)| filter(table, key)) {
                buffer.keys.extend_from_slice(key);
                buffer.ends.push((table, buffer.keys.len()));
                *bytes += key.len() + KEY_OVERHEAD_BYTES;
            }
        }
        for range in replaced.iter().filter(|range| filter(range.table, &[])) {
            buffer.ranges.push(range.clone());
            *bytes += RANGE_BYTES;
        }
        recent.turn_off_if_full();
    }

    /// The index with all writes so far, if it reaches back to `since`.
    fn current_index(&self, since: u64) -> Option<MutexGuard<'_, Index>> {
        let mut index = self.index.lock();
        let mut recent = self.recent.lock();
        if recent.filter.is_none() || !(recent.floor..=recent.generation).contains(&since) {
            return None;
        }
        let buffer = take(&mut recent.buffer);
        let generation = recent.generation;
        drop(recent);
        let freed = index.absorb(buffer, generation);
        self.recent.lock().bytes -= freed;
        Some(index)
    }
}

impl Buffer {
    fn bytes(&self) -> usize {
        self.keys.len() + self.ends.len() * KEY_OVERHEAD_BYTES + self.ranges.len() * RANGE_BYTES
    }
}

impl Index {
    /// Returns the bytes of the keys that were listed already.
    fn absorb(&mut self, buffer: Buffer, generation: u64) -> usize {
        let mut start = 0;
        let mut freed = 0;
        for (table, end) in buffer.ends {
            let key = buffer.keys.get(start..end).unwrap_or_default();
            if self.keys.entry(table).or_default().insert(key.into(), generation).is_some() {
                freed += key.len() + KEY_OVERHEAD_BYTES;
            }
            start = end;
        }
        self.ranges.extend(buffer.ranges.into_iter().map(|range| (range, generation)));
        freed
    }

    /// Returns the bytes of what is dropped.
    fn forget_before(&mut self, floor: u64) -> usize {
        let ranges = self.ranges.extract_if(.., |(_, generation)| *generation < floor);
        let mut freed = ranges.count() * RANGE_BYTES;
        for keys in self.keys.values_mut() {
            keys.retain(|key, generation| {
                freed += if *generation < floor { key.len() + KEY_OVERHEAD_BYTES } else { 0 };
                *generation >= floor
            });
        }
        freed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROWS: Table = Table("rows");
    const FILTER: JournalFilter = |table, key| table == ROWS && key != b"skipped";

    fn write(journal: &WriteJournal, keys: &[&str]) {
        let mut batch = Batch::new();
        for key in keys {
            batch.delete(ROWS, key);
            batch.put(Table("other"), key, "");
        }
        journal.note(&[], &batch);
    }

    fn written(journal: &WriteJournal, since: u64, start: &str, end: &str) -> Option<String> {
        let keys = journal.written(since, ROWS, (start.as_bytes(), end.as_bytes()), 3)?;
        Some(String::from_utf8(keys.concat()).unwrap())
    }

    #[test]
    fn journal_lists_the_keys_written_since_a_mark() {
        let journal = WriteJournal::new(7);
        write(&journal, &["x"]);
        assert_eq!(written(&journal, 0, "", ""), None);
        let first = journal.mark(FILTER, None);
        write(&journal, &["c", "a", "skipped"]);
        let second = journal.mark(FILTER, Some(first));
        write(&journal, &["b", "c", "d"]);
        assert_eq!(written(&journal, first, "", "").unwrap(), "abc");
        assert_eq!(written(&journal, first, "c", "").unwrap(), "cd");
        assert_eq!(written(&journal, second, "", "d").unwrap(), "bc");
        let third = journal.mark(FILTER, Some(second));
        assert_eq!(written(&journal, first, "", ""), None);
        assert_eq!(written(&journal, third, "", "").unwrap(), "");
        assert_eq!(written(&journal, third + 1, "", ""), None);
        journal.mark(FILTER, Some(third));
        assert_eq!(journal.recent.lock().bytes, 0);
    }

    #[test]
    fn replaced_range_hides_only_the_keys_that_it_overlaps() {
        let journal = WriteJournal::new(7);
        let first = journal.mark(FILTER, None);
        let range = TableRange { table: ROWS, start: b"f".into(), end: Some(b"m".into()) };
        journal.note(&[range], &Batch::new());
        let second = journal.mark(FILTER, None);
        let is_known = |(start, end)| written(&journal, first, start, end).is_some();
        let spans = [("", "f"), ("", "g"), ("l", ""), ("m", "")];
        assert_eq!(spans.map(is_known), [true, false, false, true]);
        assert!(written(&journal, second, "", "").is_some());
    }

    fn visited(journal: &WriteJournal, since: u64) -> Option<String> {
        let mut all = Vec::new();
        let is_known = journal.visit(since, |entry| match entry {
            JournalEntry::Key(key) => all.push(key.to_vec()),
            JournalEntry::Range(start, end) => all.push([start, b"..", end].concat()),
        });
        is_known.then(|| String::from_utf8(all.join(&b' ')).unwrap())
    }

    #[test]
    fn visit_has_the_keys_the_replaced_ranges_and_the_prewrites_since_a_mark() {
        let journal = WriteJournal::new(7);
        journal.note_prewrite(&"off".into(), &"on".into());
        assert_eq!(visited(&journal, 0), None);
        let first = journal.mark(FILTER, None);
        write(&journal, &["a"]);
        journal.note(&[TableRange { table: ROWS, start: b"f".into(), end: None }], &Batch::new());
        for (start, end) in [("m", "n"), ("p", "q")] {
            journal.note_prewrite(&start.into(), &end.into());
        }
        let second = journal.mark(FILTER, Some(first));
        write(&journal, &["b"]);
        journal.note_prewrite(&"p".into(), &"q".into());
        assert_eq!(visited(&journal, first).unwrap(), "m..n p..q f.. a b");
        assert_eq!(visited(&journal, second).unwrap(), "p..q b");
        let third = journal.mark(FILTER, Some(second));
        assert_eq!(visited(&journal, second).unwrap(), "p..q b");
        journal.mark(FILTER, Some(third));
        assert_eq!(journal.recent.lock().bytes, 0);
    }

    #[test]
    fn closed_timestamp_never_falls_and_holds_while_the_journal_is_off() {
        let journal = WriteJournal::new(7);
        journal.close_timestamp(9);
        journal.close_timestamp(5);
        assert_eq!(journal.note_prewrite(&Bytes::new(), &Bytes::new()), 9);
    }

    #[test]
    fn prewrites_count_against_the_bound() {
        let journal = WriteJournal::new(7);
        let first = journal.mark(FILTER, None);
        let start = Bytes::from(vec![0; JOURNAL_BYTES_MAX / 2]);
        journal.note_prewrite(&start, &"a".into());
        journal.note_prewrite(&start, &"a".into());
        assert!(journal.visit(first, |_| ()));
        journal.note_prewrite(&start, &"b".into());
        assert!(!journal.visit(first, |_| ()));
    }

    #[test]
    fn full_journal_answers_nothing_until_the_next_mark() {
        let journal = WriteJournal::new(7);
        let first = journal.mark(FILTER, None);
        write(&journal, &["a"]);
        assert_eq!(written(&journal, first, "", "").unwrap(), "a");
        let key = "k".repeat(1 << 20);
        for _ in 0..JOURNAL_BYTES_MAX >> 20 {
            write(&journal, &[&key]);
        }
        assert_eq!(written(&journal, first, "", ""), None);
        let second = journal.mark(FILTER, Some(first));
        assert_eq!(journal.recent.lock().bytes, 0);
        write(&journal, &["b"]);
        assert_eq!(written(&journal, first, "", ""), None);
        assert_eq!(written(&journal, second, "", "").unwrap(), "b");
    }
}
