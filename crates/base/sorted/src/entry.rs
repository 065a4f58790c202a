//! A key's place in a map, found by one search.

use std::{fmt, mem};

use crate::chunks::{Chunks, Position};

/// The result of [`SortedMap::entry`](crate::SortedMap::entry).
#[derive(Debug)]
pub enum Entry<'a, K, V> {
    /// The map lacks the key.
    Vacant(VacantEntry<'a, K, V>),
    /// The map has the key.
    Occupied(OccupiedEntry<'a, K, V>),
}

/// The place where a key would be.
pub struct VacantEntry<'a, K, V> {
    pub(crate) pairs: &'a mut Chunks<(K, V)>,
    pub(crate) at: Position,
    pub(crate) key: K,
}

/// The place where a key is.
pub struct OccupiedEntry<'a, K, V> {
    pub(crate) pairs: &'a mut Chunks<(K, V)>,
    pub(crate) at: Position,
}

impl<'a, K, V> Entry<'a, K, V> {
    /// The key's value, which is `default` if it had none.
    pub fn or_insert(self, default: V) -> &'a mut V {
        self.or_insert_with(|| default)
    }

    /// The key's value, which is made by `default` if it had none.
    pub fn or_insert_with(self, default: impl FnOnce() -> V) -> &'a mut V {
        match self {
            Self::Vacant(entry) => entry.insert(default()),
            Self::Occupied(entry) => entry.into_mut(),
        }
    }

    /// The key's value, which is the type's default if it had none.
    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }

    /// Changes the value, if there is one.
    #[expect(clippy::return_self_not_must_use, reason = "the change may be all that is wanted")]
    pub fn and_modify(mut self, change: impl FnOnce(&mut V)) -> Self {
        if let Self::Occupied(entry) = &mut self {
            change(entry.get_mut());
        }
        self
    }
}

impl<'a, K, V> VacantEntry<'a, K, V> {
    /// Adds the key with this value.
    pub fn insert(self, value: V) -> &'a mut V {
        &mut self.pairs.insert(self.at, (self.key, value)).1
    }
}

impl<'a, K, V> OccupiedEntry<'a, K, V> {
    /// The key.
    pub fn key(&self) -> &K {
        &self.pairs.chunks[self.at.chunk][self.at.item].0
    }

    /// The value.
    pub fn get(&self) -> &V {
        &self.pairs.chunks[self.at.chunk][self.at.item].1
    }

    /// The value.
    pub fn get_mut(&mut self) -> &mut V {
        &mut self.pairs.item_mut(self.at).1
    }

    /// The value, for as long as the map is borrowed.
    pub fn into_mut(self) -> &'a mut V {
        &mut self.pairs.item_mut(self.at).1
    }

    /// Replaces the value, and returns the previous one.
    pub fn insert(&mut self, value: V) -> V {
        mem::replace(self.get_mut(), value)
    }

    /// Removes the key, and returns its value.
    pub fn remove(self) -> V {
        self.remove_entry().1
    }

    /// Removes and returns the pair.
    pub fn remove_entry(self) -> (K, V) {
        self.pairs.remove(self.at)
    }
}

impl<K, V> fmt::Debug for VacantEntry<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VacantEntry").finish_non_exhaustive()
    }
}

impl<K, V> fmt::Debug for OccupiedEntry<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OccupiedEntry").finish_non_exhaustive()
    }
}
