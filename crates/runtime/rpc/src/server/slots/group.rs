//! A set of connections, by principal.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use crate::admission::Principal;

/// The ids of one principal's connections, the oldest first.
pub(super) type Ids = BTreeSet<u64>;

#[derive(Debug, Default)]
pub(super) struct Group {
    /// By the identity of the principal. Invariant: no set is empty.
    ids: BTreeMap<u64, Ids>,
    len: usize,
}

impl Group {
    pub(super) fn insert(&mut self, principal: Principal, id: u64) {
        self.len += usize::from(self.ids.entry(principal.identity()).or_default().insert(id));
    }

    pub(super) fn remove(&mut self, principal: Principal, id: u64) {
        let Some(ids) = self.ids.get_mut(&principal.identity()) else { return };
        self.len -= usize::from(ids.remove(&id));
        if ids.is_empty() {
            self.ids.remove(&principal.identity());
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = u64> {
        self.ids.values().flatten().copied()
    }

    pub(super) fn of(&self, principal: Principal) -> Option<&Ids> {
        self.ids.get(&principal.identity())
    }

    pub(super) fn count(&self, principal: Principal) -> usize {
        self.of(principal).map_or(0, Ids::len)
    }

    /// The connections of the principal that has most, or among equals the oldest one.
    pub(super) fn largest(&self) -> Option<&Ids> {
        self.ids.values().max_by_key(|ids| (ids.len(), Reverse(ids.first())))
    }
}
