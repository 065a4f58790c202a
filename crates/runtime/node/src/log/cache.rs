//! The recent entries of one group's log, in memory.
//!
//! Invariants
//! - the entries are consecutive and end where the log ends.
//! - every entry that is not yet in the log store is here: the caller evicts only durable ones.

use std::collections::VecDeque;

use quorate_raft::{EntryRange, Index, Mono};

use super::store::Entry;

/// The overhead counted for each entry, in bytes.
const ENTRY_OVERHEAD_BYTES: u64 = 64;
/// Applied entries stay for one to two such periods. A follower that lags more is served from the
/// log.
const AGING_PERIOD_NS: u64 = 5_000_000_000;

/// The tail of a log.
#[derive(Clone, Debug)]
pub(crate) struct EntryCache {
    first: Index,
    entries: VecDeque<Entry>,
    bytes: u64,
    /// The time of the next aging.
    ages_at: Mono,
    /// The entries before this one were here at the last aging.
    aged_before: Index,
}

impl EntryCache {
    /// An empty cache for a log that continues at `next`.
    pub(crate) fn new(next: Index) -> Self {
        Self {
            first: next,
            entries: VecDeque::new(),
            bytes: 0,
            ages_at: Mono(0),
            aged_before: next,
        }
    }

    /// The index of the first cached entry, or of the next one if the cache is empty.
    pub(crate) fn first(&self) -> Index {
        self.first
    }

    /// The size of the cached entries with overhead, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Replaces everything from `first` on. Where that would leave a hole, only the new entries
    /// stay.
    pub(crate) fn replace_from(&mut self, first: Index, entries: &[Entry]) {
        if first < self.first || first > self.next() {
            *self = Self::new(first);
        }
        while self.next() > first {
            self.bytes -= self.entries.pop_back().as_ref().map_or(0, cost);
        }
        self.bytes += entries.iter().map(cost).sum::<u64>();
        self.entries.extend(entries.iter().cloned());
    }

    /// The entries of `range` from its first on, as many as have `bytes_max` bytes of content but
    /// at least one. `None` if the first is not here.
    pub(crate) fn get(&self, range: EntryRange, bytes_max: u64) -> Option<Vec<Entry>> {
        let skip = usize::try_from(range.first.0.checked_sub(self.first.0)?).ok()?;
        if range.first >= self.next() || range.is_empty() {
            return None;
        }
        let count = usize::try_from(range.len()).unwrap_or(usize::MAX);
        let end = skip.saturating_add(count).min(self.entries.len());
        let mut bytes = 0;
        let fitting = self.entries.range(skip..end).enumerate().take_while(|(nth, entry)| {
            bytes += entry.payload.len() as u64;
            *nth == 0 || bytes <= bytes_max
        });
        // Counted first, so that the list is allocated once.
        Some(self.entries.range(skip..skip + fitting.count()).cloned().collect())
    }

    /// Drops the oldest entries while there are more than `bytes_max` bytes, but none after `upto`.
    #[inline]
    pub(crate) fn evict(&mut self, upto: Index, bytes_max: u64) {
        if self.bytes > bytes_max {
            self.drop_oldest(upto, bytes_max);
        }
    }

    /// Apart, so that the check of each round is inlined.
    #[inline(never)]
    fn drop_oldest(&mut self, upto: Index, bytes_max: u64) {
        while self.bytes > bytes_max && self.first <= upto {
            let Some(entry) = self.entries.pop_front() else { return };
            self.bytes -= cost(&entry);
            self.first = self.first.next();
        }
    }

    /// Once in a period, drops the entries that were here a period ago, but none after `upto`.
    #[inline]
    pub(crate) fn age(&mut self, now: Mono, upto: Index) {
        if now >= self.ages_at {
            self.evict(upto.min(self.aged_before.previous()), 0);
            self.entries.shrink_to(2 * self.entries.len());
            self.aged_before = self.next();
            self.ages_at = now.after(AGING_PERIOD_NS);
        }
    }

    fn next(&self) -> Index {
        Index(self.first.0 + self.entries.len() as u64)
    }
}

fn cost(entry: &Entry) -> u64 {
    entry.payload.len() as u64 + ENTRY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_raft::{EntryKind, EntryMeta, Term};

    use super::*;

    fn entries(term: u64, count: usize) -> Vec<Entry> {
        let meta = EntryMeta { term: Term(term), kind: EntryKind::Normal, bytes: 10 };
        vec![Entry { meta, payload: Bytes::from_static(b"0123456789") }; count]
    }

    fn range(first: u64, last: u64) -> EntryRange {
        EntryRange { first: Index(first), last: Index(last) }
    }

    fn terms(cache: &EntryCache, first: u64, last: u64) -> Option<Vec<u64>> {
        let found = cache.get(range(first, last), u64::MAX)?;
        Some(found.iter().map(|entry| entry.meta.term.0).collect())
    }

    #[test]
    fn gives_what_it_has() {
        let mut cache = EntryCache::new(Index(5));
        cache.replace_from(Index(5), &entries(1, 3));
        assert_eq!(terms(&cache, 5, 7), Some(vec![1, 1, 1]));
        assert_eq!(terms(&cache, 6, 9), Some(vec![1, 1]));
        assert_eq!(terms(&cache, 4, 5), None);
        assert_eq!(terms(&cache, 8, 9), None);
        assert_eq!(cache.get(range(5, 7), 25).map(|found| found.len()), Some(2));
        assert_eq!(cache.get(range(5, 7), 1).map(|found| found.len()), Some(1));
    }

    #[test]
    fn replaces_a_tail_and_starts_anew_behind_a_hole() {
        let mut cache = EntryCache::new(Index(1));
        cache.replace_from(Index(1), &entries(1, 3));
        cache.replace_from(Index(2), &entries(2, 1));
        assert_eq!(terms(&cache, 1, 9), Some(vec![1, 2]));
        cache.replace_from(Index(9), &entries(3, 1));
        assert_eq!(terms(&cache, 9, 9), Some(vec![3]));
        assert_eq!(terms(&cache, 2, 2), None);
        assert_eq!(cache.bytes, 10 + ENTRY_OVERHEAD_BYTES);
    }

    #[test]
    fn evicts_only_what_it_may() {
        let two = 2 * (10 + ENTRY_OVERHEAD_BYTES);
        let mut cache = EntryCache::new(Index(1));
        cache.replace_from(Index(1), &entries(1, 5));
        cache.evict(Index(1), two);
        assert_eq!(terms(&cache, 2, 9).map(|found| found.len()), Some(4));
        cache.evict(Index(5), two);
        assert_eq!(terms(&cache, 4, 9).map(|found| found.len()), Some(2));
        assert_eq!(terms(&cache, 3, 9), None);
    }

    #[test]
    fn aging_drops_old_entries_that_may_be_evicted() {
        let mut cache = EntryCache::new(Index(1));
        let mut first_after = |added, half_periods: u64, upto| {
            cache.replace_from(cache.next(), &entries(1, added));
            cache.age(Mono(half_periods * AGING_PERIOD_NS / 2), Index(upto));
            cache.first().0
        };
        assert_eq!([first_after(3, 0, 3), first_after(2, 1, 5)], [1, 1]);
        assert_eq!([first_after(0, 2, 5), first_after(0, 4, 4), first_after(0, 6, 5)], [4, 5, 6]);
    }
}
