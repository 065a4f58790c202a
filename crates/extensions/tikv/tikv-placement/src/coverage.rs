//! A union of key ranges. The safe point becomes collectable when the ranges that were found free
//! of old locks cover every key. Counting ranges, not regions, stays right across splits and
//! merges.

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;

/// Disjoint ranges that don't touch. An empty end is unbounded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyCoverage {
    ends_by_start: BTreeMap<Bytes, Bytes>,
}

impl KeyCoverage {
    /// Adds `[start, end)`.
    pub fn add(&mut self, mut start: Bytes, mut end: Bytes) {
        let reaches = |end: &Bytes, key: &Bytes| end.is_empty() || end >= key;
        if !end.is_empty() && end <= start {
            return;
        }
        if let Some((earlier, its_end)) = self.ends_by_start.range(..=start.clone()).next_back()
            && reaches(its_end, &start)
        {
            start = earlier.clone();
        }
        let last = if end.is_empty() { Bound::Unbounded } else { Bound::Included(end.clone()) };
        let touched = (Bound::Included(start.clone()), last);
        for (_, its_end) in self.ends_by_start.extract_if(touched, |_, _| true) {
            if !end.is_empty() && reaches(&its_end, &end) {
                end = its_end;
            }
        }
        self.ends_by_start.insert(start, end);
    }

    /// Whether it has every key.
    pub fn is_complete(&self) -> bool {
        self.ends_by_start.get(b"".as_slice()).is_some_and(Bytes::is_empty)
    }

    /// The ranges that start at or after `key`, ascending.
    pub fn ranges_from(&self, key: Bytes) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.ends_by_start.range(key..)
    }
}
