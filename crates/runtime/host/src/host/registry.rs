//! The groups of a process by id, and the ids of removed groups.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::RwLock;
use quorate_raft::GroupId;

use super::Replica;
use crate::{Error, datadir::SYSTEM_GROUP};

/// The groups of a process by id. The references are weak: a group's driver owns it.
#[derive(Debug)]
pub(crate) struct Replicas(RwLock<BTreeMap<GroupId, Registration>>);

/// The state of an id that is or was in use.
#[derive(Debug)]
enum Registration {
    /// The group is here, is about to start, or is still known to the log.
    Live(Weak<Replica>),
    /// The group was removed.
    Tombstone,
}

impl Replicas {
    /// A registry without running groups. The log knows the groups in `known`; those in `removed`
    /// have tombstones, which count unless the log knows the group.
    pub(crate) fn new(
        known: impl Iterator<Item = GroupId>,
        removed: impl IntoIterator<Item = GroupId>,
    ) -> Self {
        let live =
            known.chain([SYSTEM_GROUP]).map(|group| (group, Registration::Live(Weak::new())));
        let tombstones = removed.into_iter().map(|group| (group, Registration::Tombstone));
        Self(RwLock::new(tombstones.chain(live).collect()))
    }

    pub(crate) fn get(&self, group: GroupId) -> Option<Arc<Replica>> {
        if let Registration::Live(replica) = self.0.read().get(&group)? {
            replica.upgrade()
        } else {
            None
        }
    }

    /// Checks that a new group may use this id.
    pub(crate) fn check_free(&self, group: GroupId) -> Result<(), Error> {
        match self.0.read().get(&group) {
            None => Ok(()),
            Some(Registration::Live(_)) => Err(Error::Exists),
            Some(Registration::Tombstone) => Err(Error::Removed),
        }
    }

    pub(crate) fn insert(&self, replica: &Arc<Replica>) {
        self.0.write().insert(replica.group, Registration::Live(Arc::downgrade(replica)));
    }

    /// Drops a group that the log has yet to forget.
    pub(crate) fn remove(&self, group: GroupId) {
        self.0.write().insert(group, Registration::Live(Weak::new()));
    }

    pub(crate) fn free(&self, group: GroupId) {
        self.0.write().remove(&group);
    }

    /// Frees the ids that have tombstones, and returns them.
    pub(crate) fn take_tombstones(&self) -> Vec<GroupId> {
        let mut all = self.0.write();
        let taken = all.extract_if(.., |_, it| matches!(it, Registration::Tombstone));
        taken.map(|(group, _)| group).collect()
    }

    /// Records that the log has forgotten the group.
    pub(crate) fn forgotten(&self, group: GroupId) {
        self.0.write().insert(group, Registration::Tombstone);
    }
}
