//! The log's metadata: its start, and the term and size of each entry (paper 5.3, 7).
//!
//! Raft's rules compare only indices and terms, and flow control needs only sizes, so the content
//! stays with the driver. Terms are kept as runs, since a term rarely changes; a log of a million
//! entries of one term costs one run and four bytes an entry.
//!
//! Compaction keeps the id of the last entry that it drops, as `compacted`. The consistency check
//! needs it for the first entry after a snapshot, and an election needs it when the log is empty.
//!
//! Invariants:
//! - `sizes` has exactly one element for each index in `(compacted.index, last.index]`.
//! - `runs` is empty exactly when the log is; its first run starts at `compacted.index + 1`; starts
//!   and terms both rise strictly; no run's term is below that of `compacted`.
//! - `last` is `compacted` when the log is empty, else the index and term of its end.

use std::collections::VecDeque;

use crate::{EntryId, EntryRange, Index, Term};

/// Consecutive entries of one term, up to the next run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TermRun {
    pub(crate) first: Index,
    pub(crate) term: Term,
}

/// Indices, terms and sizes; no content.
#[derive(Clone, Debug)]
pub(crate) struct Log {
    pub(crate) compacted: EntryId,
    pub(crate) last: EntryId,
    pub(crate) runs: VecDeque<TermRun>,
    pub(crate) sizes: VecDeque<u32>,
}

impl Log {
    /// An empty log that starts after `compacted`.
    pub(crate) fn new(compacted: EntryId) -> Self {
        Self { compacted, last: compacted, runs: VecDeque::new(), sizes: VecDeque::new() }
    }

    /// The entry just before the first one held.
    pub(crate) fn compacted(&self) -> EntryId {
        self.compacted
    }

    /// The last entry, or [`compacted`](Self::compacted).
    pub(crate) fn last(&self) -> EntryId {
        self.last
    }

    /// The term at `index`; known from `compacted` to the end.
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.compacted.index {
            return Some(self.compacted.term);
        }
        if index < self.compacted.index || index > self.last.index {
            return None;
        }
        let newest = self.runs.back()?;
        // Nearly all lookups are of the newest term, and need no search.
        if newest.first <= index {
            return Some(newest.term);
        }
        let after = self.runs.partition_point(|run| run.first <= index);
        self.runs.get(after.checked_sub(1)?).map(|run| run.term)
    }

    /// The id at `index`; known from `compacted` to the end.
    pub(crate) fn id_at(&self, index: Index) -> Option<EntryId> {
        self.term_at(index).map(|term| EntryId { term, index })
    }

    /// The first entry of each term, in order.
    pub(crate) fn terms(&self) -> impl DoubleEndedIterator<Item = EntryId> + ExactSizeIterator {
        self.runs.iter().map(|run| EntryId { term: run.term, index: run.first })
    }

    /// Appends entries of one term, not below the last entry's, and returns their range.
    pub(crate) fn append(
        &mut self,
        term: Term,
        sizes: impl IntoIterator<Item = u32>,
    ) -> EntryRange {
        debug_assert!(term >= self.last.term, "terms in a log never fall");
        let first = self.last.index.next();
        let before = self.sizes.len();
        self.sizes.extend(sizes);
        let count = (self.sizes.len() - before) as u64;
        if count == 0 {
            return EntryRange::empty_at(first);
        }
        if self.runs.back().is_none_or(|run| run.term != term) {
            self.runs.push_back(TermRun { first, term });
        }
        self.last = EntryId { term, index: Index(self.last.index.0 + count) };
        EntryRange { first, last: self.last.index }
    }

    /// Drops the tail from `first` on; nothing up to `compacted` is ever dropped.
    pub(crate) fn truncate_from(&mut self, first: Index) {
        let end = first.previous().max(self.compacted.index);
        if end >= self.last.index {
            return;
        }
        let term = self.term_at(end).unwrap_or(self.compacted.term);
        self.sizes.truncate(self.offset(end.next()));
        while self.runs.back().is_some_and(|run| run.first > end) {
            self.runs.pop_back();
        }
        self.last = EntryId { term, index: end };
    }

    /// Drops the head up to `upto`, which becomes `compacted`. Returns whether anything was
    /// dropped.
    pub(crate) fn compact(&mut self, upto: Index) -> bool {
        if upto <= self.compacted.index {
            return false;
        }
        let Some(compacted) = self.id_at(upto) else { return false };
        self.sizes.drain(..self.offset(upto.next()).min(self.sizes.len()));
        while self.runs.get(1).is_some_and(|run| run.first <= upto.next()) {
            self.runs.pop_front();
        }
        if upto == self.last.index {
            self.runs.clear();
        } else if let Some(run) = self.runs.front_mut() {
            run.first = upto.next();
        }
        self.compacted = compacted;
        true
    }

    /// Drops everything; the log restarts empty after `compacted`.
    pub(crate) fn restore(&mut self, compacted: EntryId) {
        self.runs.clear();
        self.sizes.clear();
        self.compacted = compacted;
        self.last = compacted;
    }

    /// The longest range from `first` on within both bounds, and its size in bytes. It has at least
    /// one entry if there is any, or an entry above `bytes_max` could never be sent.
    pub(crate) fn batch_from(
        &self,
        first: Index,
        entries_max: u64,
        bytes_max: u64,
    ) -> (EntryRange, u64) {
        let mut range = EntryRange::empty_at(first);
        let mut bytes = 0_u64;
        if first <= self.compacted.index || first > self.last.index {
            return (range, bytes);
        }
        for size in self.sizes.range(self.offset(first)..) {
            let grown = bytes + u64::from(*size);
            if !range.is_empty() && (grown > bytes_max || range.len() >= entries_max) {
                break;
            }
            bytes = grown;
            range.last = range.last.next();
        }
        (range, bytes)
    }

    /// The total size of the entries in `(after, upto]`, in bytes.
    pub(crate) fn bytes_between(&self, after: Index, upto: Index) -> u64 {
        let after = after.max(self.compacted.index);
        let upto = upto.min(self.last.index);
        if upto <= after {
            return 0;
        }
        let span = self.offset(after.next())..self.offset(upto.next());
        self.sizes.range(span).map(|size| u64::from(*size)).sum()
    }

    /// The last entry that may also be in another log, given that the other log holds `limit` and
    /// cannot match after it. Terms never fall along a log, so that is the last entry that is no
    /// later than `limit` in index and in term. `None` if even `compacted` is later.
    ///
    /// Both sides of [log repair](crate::replication) use it: the follower to compute its hint, and
    /// the leader to find where to resume. It is a variant of the optimisation at the end of
    /// paper 5.3.
    pub(crate) fn last_possible_match(&self, limit: EntryId) -> Option<EntryId> {
        let end = limit.index.min(self.last.index);
        let mut index = end;
        for run in self.runs.iter().rev().skip_while(|run| run.first > end) {
            if run.term <= limit.term {
                return Some(EntryId { term: run.term, index });
            }
            index = run.first.previous();
        }
        (self.compacted.index <= index && self.compacted.term <= limit.term)
            .then_some(self.compacted)
    }

    /// Whether the invariants in the module documentation hold.
    pub(crate) fn is_consistent(&self) -> bool {
        let count = self.last.index.0.checked_sub(self.compacted.index.0);
        let starts = self.runs.front().is_none_or(|run| {
            run.first == self.compacted.index.next() && run.term >= self.compacted.term
        });
        let rises = self
            .runs
            .iter()
            .zip(self.runs.iter().skip(1))
            .all(|(run, next)| run.first < next.first && run.term < next.term);
        let ends = match self.runs.back() {
            None => self.last == self.compacted,
            Some(run) => run.first <= self.last.index && run.term == self.last.term,
        };
        count == Some(self.sizes.len() as u64) && starts && rises && ends
    }

    /// The position of `index` in `sizes`. The entries fit in memory, so the conversion is
    /// lossless.
    fn offset(&self, index: Index) -> usize {
        debug_assert!(index > self.compacted.index, "a compacted entry has no size");
        usize::try_from(index.0.saturating_sub(self.compacted.index.0 + 1)).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A reference model of the log that stores every entry.
    #[derive(Clone, Debug, Default)]
    struct Naive {
        compacted: EntryId,
        entries: Vec<(EntryId, u32)>,
    }

    impl Naive {
        fn last(&self) -> EntryId {
            self.entries.last().map_or(self.compacted, |(id, _)| *id)
        }

        fn ids(&self) -> impl DoubleEndedIterator<Item = EntryId> + '_ {
            std::iter::once(self.compacted).chain(self.entries.iter().map(|(id, _)| *id))
        }

        fn append(&mut self, term: Term, sizes: &[u32]) {
            for size in sizes {
                let id = EntryId { term, index: self.last().index.next() };
                self.entries.push((id, *size));
            }
        }

        fn truncate_from(&mut self, first: Index) {
            self.entries.retain(|(id, _)| id.index < first);
        }

        fn compact(&mut self, upto: Index) {
            let Some(compacted) = self.ids().find(|id| id.index == upto) else { return };
            self.compacted = compacted;
            self.entries.retain(|(id, _)| id.index > upto);
        }

        fn batch_from(&self, first: Index, entries_max: u64, bytes_max: u64) -> (u64, u64) {
            let mut count = 0;
            let mut bytes = 0;
            if first <= self.compacted.index {
                return (0, 0);
            }
            for (_, size) in self.entries.iter().filter(|(id, _)| id.index >= first) {
                if count > 0 && (count >= entries_max || bytes + u64::from(*size) > bytes_max) {
                    break;
                }
                count += 1;
                bytes += u64::from(*size);
            }
            (count, bytes)
        }
    }

    #[derive(Clone, Debug)]
    enum Change {
        Append { term_rise: u64, sizes: Vec<u32> },
        Truncate { back: u64 },
        Compact { ahead: u64 },
        Restore { ahead: u64 },
    }

    fn change() -> impl Strategy<Value = Change> {
        prop_oneof![
            5 => (0_u64..3, prop::collection::vec(0_u32..50, 0..5))
                .prop_map(|(term_rise, sizes)| Change::Append { term_rise, sizes }),
            2 => (0_u64..8).prop_map(|back| Change::Truncate { back }),
            2 => (0_u64..8).prop_map(|ahead| Change::Compact { ahead }),
            1 => (0_u64..8).prop_map(|ahead| Change::Restore { ahead }),
        ]
    }

    fn play(log: &mut Log, naive: &mut Naive, change: Change) {
        match change {
            Change::Append { term_rise, sizes } => {
                let term = Term(naive.last().term.0.max(1) + term_rise);
                log.append(term, sizes.iter().copied());
                naive.append(term, &sizes);
            }
            Change::Truncate { back } => {
                let first = Index(naive.last().index.0.saturating_sub(back));
                log.truncate_from(first);
                naive.truncate_from(first);
            }
            Change::Compact { ahead } => {
                let upto = Index(naive.compacted.index.0 + ahead);
                log.compact(upto);
                naive.compact(upto);
            }
            Change::Restore { ahead } => {
                let last = naive.last();
                let compacted = EntryId {
                    term: Term(last.term.0.max(1)),
                    index: Index(last.index.0 + ahead + 1),
                };
                log.restore(compacted);
                *naive = Naive { compacted, entries: Vec::new() };
            }
        }
    }

    fn compare(log: &Log, naive: &Naive) {
        assert!(log.is_consistent(), "{log:?}");
        assert_eq!((log.compacted(), log.last()), (naive.compacted, naive.last()));
        let end = naive.last().index.0 + 2;
        let total_term = naive.last().term.0 + 1;
        for index in (naive.compacted.index.0.saturating_sub(2)..=end).map(Index) {
            assert_eq!(log.id_at(index), naive.ids().find(|id| id.index == index));
            if index > Index(0) {
                let (range, bytes) = log.batch_from(index, 3, 60);
                assert_eq!((range.len(), bytes), naive.batch_from(index, 3, 60));
            }
            for term in (0..=total_term).map(Term) {
                let limit = EntryId { term, index };
                let expected = naive.ids().rfind(|id| id.index <= index && id.term <= term);
                assert_eq!(log.last_possible_match(limit), expected, "floor of {limit}");
            }
            let bytes: u64 = naive
                .entries
                .iter()
                .filter(|(id, _)| id.index > index)
                .map(|(_, size)| u64::from(*size))
                .sum();
            assert_eq!(log.bytes_between(index, Index(end)), bytes);
        }
    }

    proptest! {
        #[test]
        fn behaves_like_a_list_of_entries(changes in prop::collection::vec(change(), 0..30)) {
            let mut log = Log::new(EntryId::default());
            let mut naive = Naive::default();
            for change in changes {
                play(&mut log, &mut naive, change);
                compare(&log, &naive);
            }
        }
    }
}
