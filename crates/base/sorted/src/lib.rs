//! A stable sort that is compiled once, for code off the path of a request.
//!
//! The standard library emits about 5 KB of machine code for each closure that it sorts by, and a
//! build's time follows its machine code. This sort orders positions, and then swaps the items
//! into place. Hot crates and the public ones keep the standard sorts
//! (`docs/decisions/0084-less-code.md`).

#![allow(clippy::indexing_slicing, reason = "every position is below the length of the slice")]

use std::{cmp::Ordering, mem};

/// Stable sorts of a slice, with the results of `sort`, `sort_by` and `sort_by_key`. They allocate
/// a word for each item, and make an indirect call for each comparison.
pub trait SharedSort<T> {
    /// Sorts by the items' own order.
    fn shared_sort(&mut self)
    where
        T: Ord,
    {
        self.shared_sort_by(T::cmp);
    }

    /// Sorts by a key of each item.
    fn shared_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.shared_sort_by(|one, other| key(one).cmp(&key(other)));
    }

    /// Sorts by a comparison.
    fn shared_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);
}

impl<T> SharedSort<T> for [T] {
    fn shared_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let sources = order(self.len(), &mut |one, other| compare(&self[one], &self[other]));
        permute(sources, &mut |one, other| self.swap(one, other));
    }
}

/// For each position, the one whose item belongs there.
fn order(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|one, other| compare(*one, *other));
    sources
}

/// Follows each cycle of the permutation. A position that is done becomes its own source.
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut at = start;
        loop {
            let source = mem::replace(&mut sources[at], at);
            if source == start || source == at {
                break;
            }
            swap(at, source);
            at = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_random::SplitMix64;

    use super::*;

    #[test]
    fn sort_is_stable() {
        let mut random = SplitMix64::new(1);
        for len in 0..200 {
            let mut ours: Vec<(u64, u64)> =
                (0..len).map(|at| (random.below(20), len - at)).collect();
            let mut model = ours.clone();
            ours.shared_sort_by_key(|pair| pair.0);
            model.sort_by_key(|pair| pair.0);
            assert_eq!(ours, model);
            ours.shared_sort();
            model.sort_unstable();
            assert_eq!(ours, model);
        }
    }
}
