//! One atomic change to an engine. Many of them, layered, also form an engine's memtable.
//!
//! Each table is a stack of sorted runs, and small runs are merged into larger ones as they come
//! (the logarithmic method of Bentley and Saxe). A run that is shared never changes, so a copy of a
//! batch costs a pointer for each run and needs no lock.

use std::{
    slice,
    sync::{Arc, atomic::AtomicUsize},
};

use crate::{
    Direction, KeyBounds, Table,
    sorted_run::{MergedWrites, NewWrite, PackedRun, SORTED_RUN_BYTES_MAX, SortedRun, Write},
};

/// A run is merged with the newer ones unless it is more than this many times their size. A larger
/// factor means fewer runs to search, and more copying.
const GROWTH: usize = 2;

/// A table and its runs, oldest first.
type TableRuns = (Table, Vec<Arc<SortedRun>>);

/// Writes that become visible together. Later writes to a key win over earlier ones. Keys and
/// values are below 2 GiB.
#[derive(Debug, Default)]
pub struct Batch {
    /// Ordered by table. Each has a run, and no run is empty.
    tables: Vec<TableRuns>,
    /// At most one empty run for each table, whose memory an earlier [drain](Self::drain) has left.
    spare: Vec<TableRuns>,
}

impl Clone for Batch {
    fn clone(&self) -> Self {
        Self { tables: self.tables.clone(), spare: Vec::new() }
    }
}

impl Batch {
    /// An empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets `key` to `value`. Cheapest in key order.
    pub fn put(&mut self, table: Table, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.insert(table, (key.as_ref(), Some(value.as_ref())));
    }

    /// Sets `key` to the concatenation of `parts`. About `more_bytes` will follow in this table; the
    /// room for them is made at once, so that the value is not moved again.
    #[inline]
    pub fn put_parts(&mut self, table: Table, key: &[u8], parts: &[&[u8]], more_bytes: usize) {
        self.insert_parts(table, NewWrite::new(key, Some(parts)), more_bytes);
    }

    /// Removes `key`; nothing happens when it is not there.
    pub fn delete(&mut self, table: Table, key: impl AsRef<[u8]>) {
        self.insert(table, (key.as_ref(), None));
    }

    /// Adds all writes of `later`. Copies 512 KiB for each table at most, however large either is.
    pub fn append(&mut self, later: Self) {
        for (table, later) in later.tables {
            let runs = self.runs_mut(table, |_| Vec::new());
            // The newest run may have grown by single writes, and a smaller one would bury it.
            merge_newest(runs);
            runs.extend(later);
            merge_newest(runs);
        }
    }

    /// Removes all writes, and passes them to `visit` in sorted runs: by table, and oldest first.
    /// The batch keeps the memory of one run for each table, for its next writes.
    pub fn drain(&mut self, mut visit: impl FnMut(Table, PackedRun<'_>)) {
        for (table, mut runs) in self.tables.drain(..) {
            for run in &mut runs {
                visit(table, PackedRun(run));
            }
            runs.truncate(1);
            if runs.first_mut().and_then(Arc::get_mut).is_some_and(SortedRun::try_clear) {
                match self.spare.iter_mut().find(|(other, _)| other.is(table)) {
                    Some((_, earlier)) => *earlier = runs,
                    None => self.spare.push((table, runs)),
                }
            }
        }
    }

    /// Whether it holds no write.
    pub fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    /// The tables that it writes to, by name.
    pub fn tables(&self) -> impl Iterator<Item = Table> {
        self.tables.iter().map(|(table, _)| *table)
    }

    /// The last write to each key of `table`, in key order.
    #[inline]
    pub fn writes(&self, table: Table) -> impl Iterator<Item = Write<'_>> {
        MergedWrites::all(self.runs_of(table))
    }

    /// The bytes of the keys and values that it leaves in `table`, and whether it removes a key.
    pub fn net_bytes(&self, table: Table) -> (usize, bool) {
        if let [only] = self.runs_of(table) {
            return only.net_bytes();
        }
        self.writes(table).fold((0, false), |(bytes, removes), (key, value)| {
            (bytes + value.map_or(0, |value| key.len() + value.len()), removes || value.is_none())
        })
    }

    /// An upper bound on the number of its writes; overwritten ones may be counted too.
    #[inline]
    pub fn write_count(&self) -> usize {
        self.sum(SortedRun::write_count)
    }

    /// The memory that its writes occupy, in bytes.
    #[inline]
    pub fn held_bytes(&self) -> usize {
        self.sum(SortedRun::held_bytes)
    }

    /// An upper bound on the bytes of the keys and values that it puts; overwritten ones may be
    /// counted too.
    pub fn put_bytes(&self) -> usize {
        self.sum(|run| run.put_bytes)
    }

    /// Counts its current [held bytes](Self::held_bytes) in `ledger` until no copy holds them. Runs
    /// that copies share are counted once, in the first ledger given.
    pub fn count_in(&self, ledger: &Arc<AtomicUsize>) {
        self.runs().for_each(|run| run.count_in(ledger));
    }

    pub(crate) fn get(&self, table: Table, key: &[u8]) -> Option<Write<'_>> {
        self.runs_of(table).iter().rev().find_map(|run| run.get(key))
    }

    pub(crate) fn writes_in(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
    ) -> MergedWrites<'_> {
        MergedWrites::new(self.runs_of(table), range, direction)
    }

    fn runs(&self) -> impl Iterator<Item = &Arc<SortedRun>> {
        self.tables.iter().flat_map(|(_, runs)| runs)
    }

    #[inline]
    fn sum(&self, of_run: impl Fn(&SortedRun) -> usize) -> usize {
        let mut sum = 0;
        for (_, runs) in &self.tables {
            for run in runs {
                sum += of_run(run);
            }
        }
        sum
    }

    #[inline]
    fn runs_of(&self, table: Table) -> &[Arc<SortedRun>] {
        self.tables.iter().find(|(other, _)| other.is(table)).map_or(&[], |(_, runs)| runs)
    }

    /// The runs of `table`. If there are none, `first` makes them, and may take a spare one.
    fn runs_mut(
        &mut self,
        table: Table,
        first: impl FnOnce(&mut Vec<TableRuns>) -> Vec<Arc<SortedRun>>,
    ) -> &mut Vec<Arc<SortedRun>> {
        let at = self.tables.iter().position(|(other, _)| other.is(table)).unwrap_or_else(|| {
            // Names are short, and differ early.
            let is_before = |(other, _): &&TableRuns| other.0.bytes().lt(table.0.bytes());
            let at = self.tables.iter().take_while(is_before).count();
            self.tables.insert(at, (table, first(&mut self.spare)));
            at
        });
        &mut self.tables.get_mut(at).expect("the table was found or inserted").1
    }

    fn insert(&mut self, table: Table, write: Write<'_>) {
        let (key, value) = write;
        let bytes = key.len() + value.map_or(0, <[u8]>::len);
        self.insert_parts(
            table,
            NewWrite { key, value: value.as_ref().map(slice::from_ref), bytes },
            0,
        );
    }

    fn insert_parts(&mut self, table: Table, write: NewWrite<'_>, more_bytes: usize) {
        let runs = self.runs_mut(table, |spare| {
            let at = spare.iter().position(|(other, _)| other.is(table));
            at.map_or_default(|at| spare.swap_remove(at).1)
        });
        let try_insert = |run: &mut SortedRun| run.try_insert(&write, more_bytes);
        while !runs.last_mut().and_then(Arc::get_mut).is_some_and(try_insert) {
            begin_run(runs, write.bytes, more_bytes);
        }
    }
}

/// Adds an empty run for a write of `bytes`, and about `more_bytes` after it.
#[cold]
fn begin_run(runs: &mut Vec<Arc<SortedRun>>, bytes: usize, more_bytes: usize) {
    merge_newest(runs);
    runs.push(Arc::new(SortedRun::after(runs.last().map(Arc::as_ref), bytes, more_bytes)));
}

impl PartialEq for Batch {
    fn eq(&self, other: &Self) -> bool {
        self.tables().eq(other.tables())
            && self.tables().all(|table| self.writes(table).eq(other.writes(table)))
    }
}

/// Merges the newest runs, as far down as their sizes are similar.
fn merge_newest(runs: &mut Vec<Arc<SortedRun>>) {
    let mut above_bytes = 0;
    let joining = runs.iter().rev().take_while(|run| {
        let is_alike = above_bytes == 0 || run.held_bytes() <= GROWTH * above_bytes;
        above_bytes += run.held_bytes();
        is_alike && above_bytes <= SORTED_RUN_BYTES_MAX
    });
    let staying = runs.len() - joining.count();
    if let Some(newest @ [_, _, ..]) = runs.get(staying..) {
        let merged = SortedRun::merge(newest);
        runs.truncate(staying);
        runs.push(Arc::new(merged));
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, ops::RangeBounds, sync::atomic::Ordering::Relaxed};

    use proptest::{collection::vec, prelude::*};

    use super::*;

    const T: Table = Table("t");

    fn one_put(number: u32, value_bytes: usize) -> Batch {
        let mut batch = Batch::new();
        batch.put(T, number.reverse_bits().to_be_bytes(), vec![0; value_bytes]);
        batch
    }

    #[test]
    fn many_small_batches_leave_few_runs_and_none_that_is_large() {
        let mut all = Batch::new();
        for number in 0..10_000 {
            all.append(one_put(number, 400));
            assert!(all.runs().count() <= 32, "{number}");
        }
        assert!(all.runs().all(|run| run.held_bytes() <= SORTED_RUN_BYTES_MAX));
        assert_eq!((all.writes(T).count(), all.put_bytes()), (10_000, 4_040_000));
    }

    /// A transaction that alternates deletions of ranges with puts searches every run for each.
    #[test]
    fn appends_between_puts_leave_few_runs() {
        let mut all = Batch::new();
        for number in 0..1_000 {
            all.append(one_put(number, 1));
            all.put(T, number.to_be_bytes(), [0; 50]);
            assert!(all.runs().count() <= 16, "{number}");
        }
    }

    #[test]
    fn memory_counts_until_the_last_copy_is_gone() {
        let ledger = Arc::default();
        let mut batch = one_put(1, 100);
        batch.count_in(&ledger);
        batch.put(T, [0xff], "behind the first, which must stay as it was counted");
        let copy = batch.clone();
        batch.count_in(&ledger);
        drop(batch);
        assert_eq!(ledger.load(Relaxed), copy.held_bytes());
        drop(copy);
        assert_eq!(ledger.load(Relaxed), 0);
    }

    #[test]
    fn drained_batch_is_empty_and_leaves_its_copies_alone() {
        let mut batch = Batch::new();
        for (round, is_shared) in (0..).zip([false, true, false, false]) {
            batch.put(T, [round], [round]);
            let copy = is_shared.then(|| batch.clone());
            let mut drained = Vec::new();
            batch.drain(|_, mut run| {
                drained.extend(run.writes().map(|(_, (key, _))| key.to_vec()));
                assert_eq!(run.take_buffer().is_none(), is_shared);
            });
            assert_eq!(drained, [[round]]);
            assert!(batch.is_empty() && batch.clone().writes(T).next().is_none());
            assert!(copy.is_none_or(|it| it.get(T, &[round]).is_some()));
        }
    }

    #[test]
    fn drained_batch_keeps_no_large_buffer() {
        for (value_bytes, spare) in [(1_000, 1), (100_000, 0)] {
            let mut batch = one_put(1, value_bytes);
            batch.drain(|_, _| {});
            assert_eq!(batch.spare.len(), spare);
        }
    }

    #[test]
    fn tables_are_told_apart_and_ordered_by_name_wherever_it_is_stored() {
        let mut batch = Batch::new();
        for name in ["rev", "red", "re", "idx", "", &"revs"[..3], String::from("red").leak()] {
            batch.put(Table(name), "key", name);
        }
        assert!(batch.tables().eq(["", "idx", "re", "red", "rev"].map(Table)));
    }

    fn key() -> impl Strategy<Value = Vec<u8>> {
        vec(0..6_u8, 0..6)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 60, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn every_copy_stays_the_map_that_it_was(
            batches in vec(
                prop_oneof![4 => 0..9_usize, 1 => 0..1_500_usize]
                    .prop_flat_map(|writes| (vec((key(), prop::option::of(key())), writes), any::<bool>())),
                1..12,
            ),
            (low, high) in (any::<std::ops::Bound<()>>(), any::<std::ops::Bound<()>>()),
            (from, to) in (key(), key()),
        ) {
            let mut all = Batch::new();
            let mut model = BTreeMap::new();
            let mut copies = Vec::new();
            for (writes, is_direct) in &batches {
                let mut later = Batch::new();
                for (key, value) in writes {
                    if *is_direct { &mut all } else { &mut later }.insert(T, (key, value.as_deref()));
                    model.insert(&key[..], value.as_deref());
                }
                all.append(later);
                copies.push((all.clone(), model.clone()));
            }
            let range = (low.map(|()| &from[..]), high.map(|()| &to[..]));
            for (copy, model) in copies {
                prop_assert_eq!(copy.get(T, &from).is_some(), model.contains_key(&from[..]));
                let net_bytes = model.iter().filter_map(|(key, value)| Some(key.len() + (*value)?.len())).sum();
                prop_assert_eq!(copy.net_bytes(T), (net_bytes, model.values().any(Option::is_none)));
                prop_assert!(copy.writes(T).eq(model.clone()));
                prop_assert!(model.iter().all(|(key, value)| copy.get(T, key) == Some((key, *value))));
                let within: Vec<_> = model.into_iter().filter(|(key, _)| RangeBounds::<[u8]>::contains(&range, *key)).collect();
                prop_assert!(copy.writes_in(T, range, Direction::Forward).eq(within.iter().copied()));
                prop_assert!(copy.writes_in(T, range, Direction::Reverse).eq(within.into_iter().rev()));
            }
        }
    }
}
