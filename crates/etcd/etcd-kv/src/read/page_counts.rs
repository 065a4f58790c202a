//! The counts of recent pages, from which the next page of a list derives its own.
//!
//! Each page of a list counts the rest of the range at the list's revision. The
//! [spans](crate::read::key_counts) that changed after that revision are of no use to it, so a list
//! among creations would walk them again for every page. But a count at a revision never changes.
//! So a page takes the count of an earlier one, and subtracts the keys between the two. The earlier
//! page need not be the previous one: clients spread their pages over the members.

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard},
};

use crate::mvcc::index::IndexRange;

/// The memory of the remembered counts, in bytes.
const PAGE_COUNTS_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Default)]
pub(crate) struct PageCounts(Mutex<Recent>);

#[derive(Debug, Default)]
struct Recent {
    /// Oldest first.
    pages: VecDeque<PageCount>,
    bytes: usize,
}

#[derive(Debug)]
struct PageCount {
    revision: i64,
    rest: IndexRange,
    keys: i64,
}

impl PageCount {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.rest.low.len() + self.rest.high.as_ref().map_or(0, Vec::len)
    }
}

impl PageCounts {
    /// Of the counted ranges that contain `rest` and end with it, the shortest: its start and its
    /// number of keys at `revision`.
    pub(crate) fn before(&self, rest: &IndexRange, revision: i64) -> Option<(Vec<u8>, i64)> {
        let recent = self.recent();
        let earlier = recent.pages.iter().filter(|page| {
            page.revision == revision && page.rest.high == rest.high && page.rest.low <= rest.low
        });
        earlier.max_by_key(|page| &page.rest.low).map(|page| (page.rest.low.clone(), page.keys))
    }

    /// Remembers that `rest` has this many keys at `revision`.
    pub(crate) fn counted(&self, rest: IndexRange, revision: i64, keys: i64) {
        let page = PageCount { revision, rest, keys };
        let mut recent = self.recent();
        recent.bytes += page.bytes();
        recent.pages.push_back(page);
        while recent.bytes > PAGE_COUNTS_BYTES_MAX
            && let Some(oldest) = recent.pages.pop_front()
        {
            recent.bytes -= oldest.bytes();
        }
    }

    fn recent(&self) -> MutexGuard<'_, Recent> {
        self.0.lock().expect("nothing panics while counts change")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_page_counts_are_forgotten() {
        let counts = PageCounts::default();
        let rest = IndexRange { low: vec![1; 999], high: None };
        (0..1_000).for_each(|revision| counts.counted(rest.clone(), revision, 7));
        assert!(counts.recent().bytes <= PAGE_COUNTS_BYTES_MAX);
        assert_eq!(counts.before(&rest, 0), None);
        assert_eq!(counts.before(&rest, 999), Some((rest.low.clone(), 7)));
    }
}
