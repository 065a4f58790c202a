//! The newest small commits of a memtable, unsorted.
//!
//! A run of its own for each table would cost a small commit several times what its writes do. So
//! small commits are appended to a short list, and sorted together when it is full.
//!
//! All copies of a memtable share the list. Each place in it is set once, and a copy reads only the
//! places that were set when it was made. So a copy never changes, and needs no lock.

use std::{
    cmp::Ordering,
    sync::{Arc, OnceLock},
};

use quorate_engine::{Batch, Table, Write};

use super::{DELETION, Slot};
use crate::{
    codec::narrow,
    keys::{Span, compare},
};

/// The most commits in the list.
const RECENT_COMMITS_MAX: usize = 16;
/// The list is sorted once it has this many writes, since a read may look at each.
const RECENT_WRITES_MAX: usize = 64;
/// The most writes of a small commit.
const SMALL_COMMIT_WRITES_MAX: usize = 16;
/// The most memory of a small commit's batch. Readers copy its values.
const SMALL_COMMIT_BYTES_MAX: usize = 4 << 10;

#[derive(Clone, Default)]
pub(super) struct RecentCommits {
    /// Oldest first. `None` until the first commit.
    list: Option<Arc<[OnceLock<Commit>; RECENT_COMMITS_MAX]>>,
    /// The number of commits that belong to this copy.
    commits: usize,
    writes: usize,
    /// The bytes of their keys and values.
    pub(super) data_bytes: usize,
}

struct Commit {
    /// Of two writes to a key, the later one counts.
    writes: Vec<RecentWrite>,
    data: Vec<u8>,
}

struct RecentWrite {
    table: Table,
    /// The key's [`filter_hash`](super::filter_hash).
    hash: u64,
    /// The key's offset in the commit's data. The value follows it.
    offset: u32,
    key_bytes: u32,
    /// [`DELETION`] if there is no value.
    value_bytes: u32,
}

impl Commit {
    #[inline]
    fn write(&self, write: &RecentWrite) -> Write<'_> {
        let RecentWrite { offset, key_bytes, value_bytes, .. } = *write;
        let (key, rest) = self.data.split_at(offset as usize).1.split_at(key_bytes as usize);
        (key, (value_bytes != DELETION).then(|| rest.split_at(value_bytes as usize).0))
    }
}

impl RecentCommits {
    pub(super) fn is_empty(&self) -> bool {
        self.commits == 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.commits == RECENT_COMMITS_MAX || self.writes >= RECENT_WRITES_MAX
    }

    /// The memory that the writes count for, which is no less than they will take in runs.
    pub(super) fn held_bytes(&self) -> usize {
        self.data_bytes + self.writes * size_of::<Slot>()
    }

    /// Takes all writes of `batch` if it is small, and returns whether it did. The list must not be
    /// full, and only the newest copy may do so. `hash` gives the filter's hash of a key.
    pub(super) fn try_push(
        &mut self,
        batch: &mut Batch,
        hash: impl Fn(Table, &[u8]) -> u64,
    ) -> bool {
        let count = batch.write_count();
        let bytes = batch.held_bytes();
        if count > SMALL_COMMIT_WRITES_MAX || bytes > SMALL_COMMIT_BYTES_MAX {
            return false;
        }
        let mut writes = Vec::with_capacity(count);
        let mut data = Vec::with_capacity(bytes);
        batch.drain(|table, packed| {
            let start = narrow(data.len());
            data.extend_from_slice(packed.buffer());
            for (offset, (key, value)) in packed.writes() {
                writes.push(RecentWrite {
                    table,
                    hash: hash(table, key),
                    offset: start + offset,
                    key_bytes: narrow(key.len()),
                    value_bytes: value.map_or(DELETION, |value| narrow(value.len())),
                });
            }
        });
        self.writes += writes.len();
        self.data_bytes += data.len();
        let place = self.list.get_or_insert_default().get(self.commits);
        let is_set = place.is_some_and(|place| place.set(Commit { writes, data }).is_ok());
        assert!(is_set, "the list is full, or a copy of the memtable was written to");
        self.commits += 1;
        true
    }

    /// Oldest first.
    #[inline]
    fn commits(&self) -> impl DoubleEndedIterator<Item = &Commit> {
        let places = self.list.as_ref().map_or(&[][..], |list| list.split_at(self.commits).0);
        places.iter().filter_map(OnceLock::get)
    }

    /// The table of each write.
    pub(super) fn tables(&self) -> impl Iterator<Item = Table> {
        self.commits().flat_map(|commit| &commit.writes).map(|write| write.table)
    }

    /// Each table that is written, with the newest write to each key, in key order.
    pub(super) fn by_table(&self) -> Vec<(Table, Vec<Write<'_>>)> {
        let mut tables: Vec<(Table, Vec<Write<'_>>)> = Vec::new();
        for commit in self.commits() {
            for write in &commit.writes {
                if let Some((_, sorted)) = tables.iter_mut().find(|it| it.0.is(write.table)) {
                    insert(sorted, commit.write(write));
                } else {
                    let mut sorted = Vec::with_capacity(self.commits);
                    sorted.push(commit.write(write));
                    tables.push((write.table, sorted));
                }
            }
        }
        tables
    }

    /// The newest write to `key`, which has this `hash` in the filter.
    #[inline]
    pub(super) fn find(&self, table: Table, key: &[u8], hash: u64) -> Option<Write<'_>> {
        for commit in self.commits().rev() {
            for write in commit.writes.iter().rev() {
                if write.hash == hash && write.table.is(table) && commit.write(write).0 == key {
                    return Some(commit.write(write));
                }
            }
        }
        None
    }

    /// The newest write to each key of `table` in `span`, in key order. If all those keys have one
    /// `hash` in the filter, it spares most comparisons.
    pub(super) fn sorted(&self, table: Table, span: Span<'_>, hash: Option<u64>) -> Vec<Write<'_>> {
        let mut found = Vec::new();
        for commit in self.commits() {
            for write in &commit.writes {
                if !write.table.is(table) || hash.is_some_and(|hash| hash != write.hash) {
                    continue;
                }
                let write = commit.write(write);
                if span.contains(write.0) {
                    insert(&mut found, write);
                }
            }
        }
        found
    }
}

/// Puts `write` in its place, over an earlier one to its key.
#[inline]
fn insert<'a>(sorted: &mut Vec<Write<'a>>, write: Write<'a>) {
    // A history is appended to, and a counter is overwritten: one comparison places either.
    let place = match sorted.last().map(|last| compare(last.0, write.0)) {
        None | Some(Ordering::Less) => return sorted.push(write),
        Some(Ordering::Equal) => Ok(sorted.len() - 1),
        Some(Ordering::Greater) => sorted.binary_search_by(|other| compare(other.0, write.0)),
    };
    match place {
        Ok(at) => *sorted.get_mut(at).expect("the key was found there") = write,
        Err(at) => sorted.insert(at, write),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memtable::Memtable;

    const T: Table = Table("t");

    #[test]
    fn small_commits_are_sorted_at_their_limits() {
        // The number of commits that the list has had at most.
        let longest = |writes: usize, value_bytes: usize| {
            let mut memtable = Memtable::new(1 << 20);
            let lengths = (0..40_u8).map(|commit| {
                let mut batch = Batch::new();
                for write in (0..).take(writes) {
                    batch.put(T, [commit, write], vec![0; value_bytes]);
                }
                memtable.apply(&mut batch, &[]);
                memtable.recent.commits
            });
            lengths.max().unwrap()
        };
        assert_eq!(longest(1, 4_000), RECENT_COMMITS_MAX - 1);
        assert_eq!(longest(SMALL_COMMIT_WRITES_MAX, 1), 3);
        assert_eq!(longest(SMALL_COMMIT_WRITES_MAX + 1, 1), 0);
        assert_eq!(longest(1, SMALL_COMMIT_BYTES_MAX), 0);
        assert_eq!(longest(0, 0), 0);
    }

    #[test]
    fn equal_hashes_do_not_confuse_keys_or_tables() {
        let mut recent = RecentCommits::default();
        let mut batch = Batch::new();
        let other = Table("u");
        batch.put(T, "a", "1");
        batch.delete(T, "b");
        batch.put(other, "a", "2");
        assert!(recent.try_push(&mut batch, |_, _| 7));
        let value = |table, key: &[u8]| recent.find(table, key, 7).map(|(_, value)| value);
        assert_eq!(value(T, b"a"), Some(Some(&b"1"[..])));
        assert_eq!((value(T, b"b"), value(other, b"b")), (Some(None), None));
    }
}
