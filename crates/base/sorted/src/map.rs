//! The ordered map.

use std::{
    borrow::Borrow,
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    mem,
    ops::{Bound, Index, RangeBounds},
};

use crate::{
    Entry, OccupiedEntry, VacantEntry,
    chunks::{Chunks, Position},
    iter::{
        IntoIter, IntoKeys, IntoValues, Iter, IterMut, Keys, Range, Shared, Span, Values, ValuesMut,
    },
};

/// Pairs in the order of their keys, in sorted vectors of up to 64. A lookup is two binary searches.
/// A change moves pairs of one vector, and now and then the list of vectors.
#[derive(Clone)]
pub struct SortedMap<K, V>(pub(crate) Chunks<(K, V)>);

impl<K, V> SortedMap<K, V> {
    /// An empty map, which allocates nothing.
    pub const fn new() -> Self {
        Self(Chunks::new())
    }

    /// The number of pairs.
    pub fn len(&self) -> usize {
        self.0.len
    }

    /// Whether there are no pairs.
    pub fn is_empty(&self) -> bool {
        self.0.len == 0
    }

    /// Removes all pairs.
    pub fn clear(&mut self) {
        *self = Self::new();
    }

    /// The pairs.
    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter(Span::whole(self.0.chunks.iter(), self.0.len))
    }

    /// The pairs, whose values may be changed.
    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        IterMut(Span::whole(self.0.chunks.iter_mut(), self.0.len))
    }

    /// The keys.
    pub fn keys(&self) -> Keys<'_, K, V> {
        Keys(self.iter().0)
    }

    /// The values.
    pub fn values(&self) -> Values<'_, K, V> {
        Values(self.iter().0)
    }

    /// The values, which may be changed.
    pub fn values_mut(&mut self) -> ValuesMut<'_, K, V> {
        ValuesMut(self.iter_mut().0)
    }

    /// The keys.
    pub fn into_keys(self) -> IntoKeys<K, V> {
        IntoKeys(self.into_iter().0)
    }

    /// The values.
    pub fn into_values(self) -> IntoValues<K, V> {
        IntoValues(self.into_iter().0)
    }

    /// The pair with the lowest key.
    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.0.get(Position::default()).map(|(key, value)| (key, value))
    }

    /// The pair with the highest key.
    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        self.0.get(self.0.last()?).map(|(key, value)| (key, value))
    }

    /// The place of the lowest key.
    pub fn first_entry(&mut self) -> Option<OccupiedEntry<'_, K, V>> {
        (!self.is_empty()).then_some(OccupiedEntry { pairs: &mut self.0, at: Position::default() })
    }

    /// Removes the pair with the lowest key.
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        self.first_entry().map(OccupiedEntry::remove_entry)
    }

    /// Removes the pair with the highest key.
    pub fn pop_last(&mut self) -> Option<(K, V)> {
        self.0.last().map(|at| self.0.remove(at))
    }

    /// Keeps the pairs that `keep` accepts. It sees them in order.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.0.retain(|(key, value)| keep(key, value));
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    /// The place of `key`, or as an error the place where it would be.
    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        let at = self.0.partition_point(|(own, _)| own.borrow() < key);
        // `Ord` decides, as in a B-tree: a key's `Eq` may look at more.
        let is_found = self.0.get(at).is_some_and(|(own, _)| own.borrow().cmp(key).is_eq());
        if is_found { Ok(at) } else { Err(at) }
    }

    /// The key's value.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.get_key_value(key).map(|(_, value)| value)
    }

    /// The stored key and its value.
    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        self.0.get(self.search(key).ok()?).map(|(key, value)| (key, value))
    }

    /// The key's value.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let at = self.search(key).ok()?;
        Some(&mut self.0.item_mut(at).1)
    }

    /// Whether the map has the key.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.search(key).is_ok()
    }

    /// Sets the key's value, and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.search(&key) {
            Ok(at) => Some(mem::replace(&mut self.0.item_mut(at).1, value)),
            Err(at) => {
                self.0.insert(at, (key, value));
                None
            }
        }
    }

    /// Removes the key, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let at = self.search(key).ok()?;
        Some(self.0.remove(at).1)
    }

    /// The key's place.
    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        match self.search(&key) {
            Ok(at) => Entry::Occupied(OccupiedEntry { pairs: &mut self.0, at }),
            Err(at) => Entry::Vacant(VacantEntry { pairs: &mut self.0, at, key }),
        }
    }

    /// The pairs whose keys are in `range`. A reversed range is empty, where a B-tree panics.
    pub fn range<Q: Ord + ?Sized, R: RangeBounds<Q>>(&self, range: R) -> Range<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let (start, end) = self.gaps(range.start_bound(), range.end_bound());
        Range(Shared::between(&self.0, start, end))
    }

    /// Removes and returns the pairs in `range` that `take` accepts, all at once.
    pub fn extract_if(
        &mut self,
        range: impl RangeBounds<K>,
        mut take: impl FnMut(&K, &mut V) -> bool,
    ) -> Vec<(K, V)> {
        let (mut at, _) = self.gaps(range.start_bound(), Bound::Unbounded);
        let mut taken = Vec::new();
        while self.0.get(at).is_some_and(|(key, _)| range.contains(key)) {
            let (key, value) = self.0.item_mut(at);
            if take(key, value) {
                taken.push(self.0.remove(at));
            } else {
                at.item += 1;
            }
            if self.0.get(at).is_none() {
                at = Position { chunk: at.chunk + 1, item: 0 };
            }
        }
        taken
    }

    fn gaps<Q: Ord + ?Sized>(&self, start: Bound<&Q>, end: Bound<&Q>) -> (Position, Position)
    where
        K: Borrow<Q>,
    {
        let gap = |key: &Q, is_after: bool| {
            let passed = if is_after { Ordering::Equal } else { Ordering::Less };
            self.0.partition_point(|(own, _)| own.borrow().cmp(key) <= passed)
        };
        let start = match start {
            Bound::Included(key) => gap(key, false),
            Bound::Excluded(key) => gap(key, true),
            Bound::Unbounded => Position::default(),
        };
        let end = match end {
            Bound::Included(key) => gap(key, true),
            Bound::Excluded(key) => gap(key, false),
            Bound::Unbounded => self.0.end(),
        };
        (start, end)
    }

    /// Moves the pairs from `key` on into a new map.
    #[must_use]
    pub fn split_off<Q: Ord + ?Sized>(&mut self, key: &Q) -> Self
    where
        K: Borrow<Q>,
    {
        let (Ok(at) | Err(at)) = self.search(key);
        Self(self.0.split_off(at))
    }

    /// Moves all pairs of `other` here. Its values replace those of equal keys.
    pub fn append(&mut self, other: &mut Self) {
        self.extend(mem::take(other));
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

// Equal maps may be cut into different chunks, so none of these is derived.
impl<K: PartialEq, V: PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other)
    }
}

impl<K: Eq, V: Eq> Eq for SortedMap<K, V> {}

impl<K: PartialOrd, V: PartialOrd> PartialOrd for SortedMap<K, V> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        self.iter().partial_cmp(other)
    }
}

impl<K: Ord, V: Ord> Ord for SortedMap<K, V> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.iter().cmp(other)
    }
}

impl<K: Hash, V: Hash> Hash for SortedMap<K, V> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_usize(self.len());
        for pair in self {
            pair.hash(state);
        }
    }
}

impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for SortedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the map has the key")
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, pairs: I) {
        for (key, value) in pairs {
            self.insert(key, value);
        }
    }
}

impl<'a, K: Ord + Copy, V: Copy> Extend<(&'a K, &'a V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (&'a K, &'a V)>>(&mut self, pairs: I) {
        self.extend(pairs.into_iter().map(|(key, value)| (*key, *value)));
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        let mut map = Self::new();
        map.extend(pairs);
        map
    }
}

impl<K: Ord, V, const N: usize> From<[(K, V); N]> for SortedMap<K, V> {
    fn from(pairs: [(K, V); N]) -> Self {
        pairs.into_iter().collect()
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> Self::IntoIter {
        IntoIter(Span::whole(self.0.chunks.into_iter(), self.0.len))
    }
}

impl<'a, K, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut SortedMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = IterMut<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}
