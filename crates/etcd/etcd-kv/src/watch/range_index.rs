//! An index from a key to its subscribers, over single keys and key ranges.
//!
//! Single keys sit in an ordered map, so a million of them cost one lookup. Ranges that are
//! prefixes, which nearly all are, sit in a second map that is asked once for each prefix *length*
//! in use. What remains, ranges with arbitrary ends, sits in an interval tree: its cost grows with
//! the number of ranges that hold the key, and the logarithm of all.
//!
//! Equal ranges of many subscribers share one entry; a subscriber may hold the same range several
//! times.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;

use super::interval_tree::{Bounds, IntervalTree};

/// A copy, because a slice of the request would keep its whole buffer alive as long as the key is
/// watched.
type WatchedKey = Arc<[u8]>;

/// A set of watched keys, in etcd's convention for `key` and `range_end`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KeySet {
    /// One key.
    Single(WatchedKey),
    /// Every key that begins with these bytes; an empty prefix means every key.
    Prefix(WatchedKey),
    /// Any other range.
    Range(Box<Bounds>),
}

impl KeySet {
    /// Reads a request's bounds: no `range_end` is one key, `"\0"` is no upper bound. `None` if
    /// nothing lies inside.
    ///
    /// An empty `key` means the smallest key, as etcd has it for watches.
    pub(super) fn from_request(key: &[u8], range_end: &[u8]) -> Option<Self> {
        let start = if key.is_empty() { b"\0" } else { key };
        let up_to = |end: Option<&[u8]>| {
            Self::Range(Box::new((Bytes::copy_from_slice(start), end.map(Bytes::copy_from_slice))))
        };
        match range_end {
            [] => Some(Self::Single(start.into())),
            [0] if start == [0] => Some(Self::Prefix(WatchedKey::default())),
            [0] => Some(up_to(None)),
            end if start >= end => None,
            end if successor(start).as_deref() == Some(end) => Some(Self::Prefix(start.into())),
            end => Some(up_to(Some(end))),
        }
    }

    /// The values paired with its keys in a list that is sorted by key.
    pub(super) fn among(&self, by_key: &[(&[u8], usize)]) -> impl Iterator<Item = usize> {
        let before = by_key.partition_point(|(key, _)| *key < self.start());
        let inside = by_key.iter().skip(before).take_while(|(key, _)| !self.ends_before(key));
        inside.map(|(_, at)| *at)
    }

    /// No key of the set is smaller than this.
    pub(super) fn start(&self) -> &[u8] {
        match self {
            Self::Single(start) | Self::Prefix(start) => start,
            Self::Range(bounds) => &bounds.0,
        }
    }

    /// Whether a key at or above the [start](Self::start) lies outside.
    pub(super) fn ends_before(&self, key: &[u8]) -> bool {
        match self {
            Self::Single(only) => key != &**only,
            Self::Prefix(prefix) => !key.starts_with(prefix),
            Self::Range(bounds) => bounds.1.as_deref().is_some_and(|end| key >= end),
        }
    }

    /// The `key` and `range_end` that name it.
    pub(super) fn to_request(&self) -> (Bytes, Bytes) {
        let zero = || Bytes::from_static(b"\0");
        let shared = |key| Bytes::from_owner(WatchedKey::clone(key));
        match self {
            Self::Single(key) => (shared(key), Bytes::new()),
            Self::Prefix(prefix) => successor(prefix)
                .map_or_else(|| (zero(), zero()), |end| (shared(prefix), end.into())),
            Self::Range(bounds) => (bounds.0.clone(), bounds.1.clone().unwrap_or_else(zero)),
        }
    }
}

/// The smallest byte string above everything that begins with `prefix`.
fn successor(prefix: &[u8]) -> Option<Vec<u8>> {
    let kept = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let (last, head) = prefix.get(..=kept)?.split_last()?;
    Some([head, &[last + 1]].concat())
}

/// The number of subscriptions of each subscriber to one key set. Most sets have one subscription,
/// for which a map would take 200 bytes.
#[derive(Debug, Default)]
enum Holders<T> {
    #[default]
    None,
    One(T),
    #[allow(clippy::box_collection, reason = "keeps the usual case at two words")]
    Many(Box<BTreeMap<T, usize>>),
}

impl<T: Ord + Copy> Holders<T> {
    fn add(&mut self, subscriber: T) {
        match self {
            Self::None => *self = Self::One(subscriber),
            Self::One(first) => {
                *self = Self::Many(Box::new([(*first, 1)].into()));
                self.add(subscriber);
            }
            Self::Many(counts) => *counts.entry(subscriber).or_default() += 1,
        }
    }

    /// Removes one subscription. Returns whether none is left.
    fn remove(&mut self, subscriber: T) -> bool {
        match self {
            Self::One(only) if *only != subscriber => false,
            Self::None | Self::One(_) => {
                *self = Self::None;
                true
            }
            Self::Many(counts) => {
                drop_holding_count(counts, &subscriber);
                counts.is_empty()
            }
        }
    }

    fn visit(&self, found: &mut impl FnMut(T)) {
        match self {
            Self::None => {}
            Self::One(only) => found(*only),
            Self::Many(counts) => counts.keys().copied().for_each(found),
        }
    }
}

/// Subscribers by the keys they care about.
///
/// Invariant: no entry is empty, and `prefix_lengths` counts the keys of `prefixes` by their
/// length.
#[derive(Debug)]
pub(super) struct RangeIndex<T> {
    singles: BTreeMap<WatchedKey, Holders<T>>,
    prefixes: BTreeMap<WatchedKey, Holders<T>>,
    prefix_lengths: BTreeMap<usize, usize>,
    ranges: IntervalTree<Holders<T>>,
}

impl<T> Default for RangeIndex<T> {
    fn default() -> Self {
        Self {
            singles: BTreeMap::new(),
            prefixes: BTreeMap::new(),
            prefix_lengths: BTreeMap::new(),
            ranges: IntervalTree::default(),
        }
    }
}

impl<T: Ord + Copy> RangeIndex<T> {
    /// Adds one subscription of `subscriber` to `keys`.
    pub(super) fn insert(&mut self, keys: &KeySet, subscriber: T) {
        let holders = match keys {
            KeySet::Single(key) => Some(self.singles.entry(key.clone()).or_default()),
            KeySet::Prefix(prefix) => {
                if !self.prefixes.contains_key(prefix) {
                    *self.prefix_lengths.entry(prefix.len()).or_default() += 1;
                }
                Some(self.prefixes.entry(prefix.clone()).or_default())
            }
            KeySet::Range(bounds) => self.ranges.get_or_insert(bounds, Holders::default),
        };
        if let Some(holders) = holders {
            holders.add(subscriber);
        }
    }

    /// Removes one subscription. Unknown subscriptions are ignored.
    pub(super) fn remove(&mut self, keys: &KeySet, subscriber: T) {
        match keys {
            KeySet::Single(key) => {
                drop_holding(&mut self.singles, key, subscriber);
            }
            KeySet::Range(bounds) => {
                self.drop_span(bounds, subscriber);
            }
            KeySet::Prefix(prefix) => {
                let gone = drop_holding(&mut self.prefixes, prefix, subscriber);
                if gone {
                    drop_holding_count(&mut self.prefix_lengths, &prefix.len());
                }
            }
        }
    }

    fn drop_span(&mut self, bounds: &Bounds, subscriber: T) {
        let Some(holders) = self.ranges.get_mut(bounds) else { return };
        if holders.remove(subscriber) {
            self.ranges.remove(bounds);
        }
    }

    /// Calls `found` for each subscriber of `key`, once per matching range.
    pub(super) fn visit(&self, key: &[u8], mut found: impl FnMut(T)) {
        self.visit_sets(key, |holders| holders.visit(&mut found));
        self.ranges.visit(&[key], &mut |holders| holders.visit(&mut found));
    }

    /// The same for any of `keys`. The subscribers of one set are visited once, however many of the
    /// keys it has.
    pub(super) fn visit_any<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
        mut found: impl FnMut(T),
    ) {
        let mut named = BTreeSet::new();
        let mut sorted = Vec::new();
        for key in keys {
            if !self.ranges.is_empty() {
                sorted.push(key);
            }
            self.visit_sets(key, |holders| {
                if matches!(holders, Holders::One(_)) || named.insert(std::ptr::from_ref(holders)) {
                    holders.visit(&mut found);
                }
            });
        }
        sorted.sort_unstable();
        self.ranges.visit(&sorted, &mut |holders| holders.visit(&mut found));
    }

    /// The single key and the prefixes that hold `key`.
    fn visit_sets(&self, key: &[u8], mut all: impl FnMut(&Holders<T>)) {
        if let Some(holders) = self.singles.get(key) {
            all(holders);
        }
        for length in self.prefix_lengths.range(..=key.len()).map(|(length, _)| *length) {
            if let Some(holders) = key.get(..length).and_then(|prefix| self.prefixes.get(prefix)) {
                all(holders);
            }
        }
    }
}

/// Removes one subscription; `true` if that removed the whole entry.
fn drop_holding<K: Ord, T: Ord + Copy>(
    map: &mut BTreeMap<K, Holders<T>>,
    keys: &K,
    subscriber: T,
) -> bool {
    let Some(holders) = map.get_mut(keys) else { return false };
    if !holders.remove(subscriber) {
        return false;
    }
    map.remove(keys);
    true
}

/// Counts `key` down by one and forgets it at zero.
fn drop_holding_count<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K) {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(key: &[u8], end: &[u8]) -> Option<KeySet> {
        KeySet::from_request(key, end)
    }

    #[test]
    fn bounds_are_read_as_etcd_reads_them() {
        let bytes = |text: &'static [u8]| WatchedKey::from(text);
        assert_eq!(keys(b"a", b""), Some(KeySet::Single(bytes(b"a"))));
        assert_eq!(keys(b"", b""), Some(KeySet::Single(bytes(b"\0"))));
        assert_eq!(keys(b"", b"\0"), Some(KeySet::Prefix(bytes(b""))));
        assert_eq!(keys(b"a", b"b"), Some(KeySet::Prefix(bytes(b"a"))));
        assert_eq!(keys(b"a\xff", b"b"), Some(KeySet::Prefix(bytes(b"a\xff"))));
        assert_eq!(keys(b"a", b"c"), Some(KeySet::Range(Box::new(("a".into(), Some("c".into()))))));
        assert_eq!(keys(b"a", b"\0"), Some(KeySet::Range(Box::new(("a".into(), None)))));
        assert_eq!(keys(b"b", b"a"), None);
        assert_eq!(keys(b"a", b"a"), None);
    }

    #[test]
    fn every_subscriber_of_a_key_is_found_and_forgotten() {
        let sets = [
            (&b"ab"[..], &b""[..]),
            (b"a", b"b"),
            (b"", b"\0"),
            (b"a", b"abc"),
            (b"ab", b"\0"),
            (b"b", b"c"),
        ];
        let mut index = RangeIndex::default();
        let parsed: Vec<KeySet> = sets.iter().filter_map(|(key, end)| keys(key, end)).collect();
        parsed.iter().zip(0..).for_each(|(set, subscriber)| index.insert(set, subscriber));
        let mut crowded = RangeIndex::default();
        (0..3).for_each(|subscriber| crowded.insert(&parsed[1], subscriber));
        let mut named = Vec::new();
        crowded.visit_any([&b"a1"[..], b"a2"].into_iter(), |subscriber| named.push(subscriber));
        assert_eq!(named, [0, 1, 2]);
        let found = |index: &RangeIndex<i32>, key: &[u8]| {
            let mut found = BTreeSet::new();
            index.visit(key, |subscriber| found.extend([subscriber]));
            found
        };
        assert_eq!(found(&index, b"ab"), BTreeSet::from([0, 1, 2, 3, 4]));
        assert_eq!(found(&index, b"abc"), BTreeSet::from([1, 2, 4]));
        assert_eq!(found(&index, b"b"), BTreeSet::from([2, 4, 5]));
        assert_eq!(found(&index, b"0"), BTreeSet::from([2]));
        parsed.iter().zip(0..).for_each(|(set, subscriber)| index.remove(set, subscriber));
        assert!(found(&index, b"ab").is_empty() && index.prefix_lengths.is_empty());
    }

    #[test]
    fn a_range_held_twice_stays_until_both_are_gone() {
        let mut index = RangeIndex::default();
        let set = keys(b"a", b"b").unwrap();
        index.insert(&set, 1);
        index.insert(&set, 1);
        index.remove(&set, 1);
        let mut hits = 0;
        index.visit(b"ax", |_| hits += 1);
        assert_eq!(hits, 1);
    }
}
