//! The groups of a process by id, and the ids of removed groups.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::RwLock;
use quorate_raft::GroupId;

use super::Replica;
use crate::{Error, datadir::SYSTEM_GROUP};

/// The groups of a process by their ids. Whoever drives a group keeps it. An id names one group for ever.
#[derive(Debug)]
pub(crate) struct Replicas(RwLock<BTreeMap<GroupId, Registration>>);

/// What an id is that names a group, or did.
#[derive(Debug)]
enum Registration {
    /// The group is here, or about to be, or the log has not forgotten it yet.
    Live(Weak<Replica>),
    /// It was removed.
    Tombstone,
}

impl Replicas {
    /// None is here yet. The log knows the groups `known`, and those in `removed` were removed, unless it knows them.
    pub(crate) fn new(
        known: impl Iterator<Item = GroupId>,
        removed: impl IntoIterator<Item = GroupId>,
    ) -> Self {
        let live =
            known.chain([SYSTEM_GROUP]).map(|group| (group, Registration::Live(Weak::new())));
        let tombstones = removed.into_iter().map(|group| (group, Registration::Tombstone));
        Self(RwLock::new(tombstones.chain(live).collect()))
    }

    /// One of them.
    pub(crate) fn get(&self, group: GroupId) -> Option<Arc<Replica>> {
        if let Registration::Live(replica) = self.0.read().get(&group)? {
            replica.upgrade()
        } else {
            None
        }
    }

    /// Whether a new group may have this id; if not, why.
    pub(crate) fn check_free(&self, group: GroupId) -> Result<(), Error> {
        match self.0.read().get(&group) {
            None => Ok(()),
            Some(Registration::Live(_)) => Err(Error::Exists),
            Some(Registration::Tombstone) => Err(Error::Removed),
        }
    }

    /// One more.
    pub(crate) fn insert(&self, replica: &Arc<Replica>) {
        self.0.write().insert(replica.group, Registration::Live(Arc::downgrade(replica)));
    }

    /// One less, which the log has yet to forget.
    pub(crate) fn remove(&self, group: GroupId) {
        self.0.write().insert(group, Registration::Live(Weak::new()));
    }

    /// The log has forgotten it.
    pub(crate) fn forgotten(&self, group: GroupId) {
        self.0.write().insert(group, Registration::Tombstone);
    }
}
