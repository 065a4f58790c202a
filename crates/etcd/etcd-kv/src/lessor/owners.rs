//! The users behind leases. Expiry and the limit on leases treat each user apart, so that one with
//! many leases does not delay or shut out the others.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::queue::Queue;

/// The number that stands for a user in its leases' records. Only `root` chooses names, so two
/// users have the same number only by a rare chance; they then count as one owner.
pub fn lease_owner(user: impl AsRef<[u8]>) -> u32 {
    crc32c::crc32c(user.as_ref())
}

/// The number of leases of each owner. Clones share the numbers, and have a lock of their own,
/// because a lessor may be busy for long.
#[derive(Clone, Debug, Default)]
pub struct Holdings(Arc<Mutex<BTreeMap<u32, usize>>>);

impl Holdings {
    /// The number of leases that `owner` holds.
    pub fn of(&self, owner: u32) -> usize {
        self.counts().get(&owner).copied().unwrap_or(0)
    }

    pub(super) fn add(&self, owner: u32) {
        *self.counts().entry(owner).or_default() += 1;
    }

    pub(super) fn remove(&self, owner: u32) {
        if let Entry::Occupied(mut count) = self.counts().entry(owner) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    pub(super) fn clear(&self) {
        self.counts().clear();
    }

    fn counts(&self) -> MutexGuard<'_, BTreeMap<u32, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A queue for each owner that has leases. Owners take turns.
#[derive(Debug, Default)]
pub(super) struct OwnerQueues {
    queues: BTreeMap<u32, Queue>,
    /// The owner that had the last turn.
    last: u32,
}

impl OwnerQueues {
    pub(super) fn set(&mut self, owner: u32, id: i64, due_ns: u64) {
        self.queues.entry(owner).or_default().set(id, due_ns);
    }

    pub(super) fn remove(&mut self, owner: u32, id: i64) {
        if let Entry::Occupied(mut queue) = self.queues.entry(owner) {
            queue.get_mut().remove(id);
            if queue.get().first().is_none() {
                queue.remove();
            }
        }
    }

    /// Returns up to `leases_max` leases that are due, one of each owner in turn and each owner's
    /// longest overdue first. They become due again at `again_ns`, which is later than `now_ns`.
    pub(super) fn take_due(&mut self, now_ns: u64, leases_max: usize, again_ns: u64) -> Vec<i64> {
        let is_due = |queue: &Queue| queue.first().is_some_and(|due_ns| due_ns <= now_ns);
        let mut turns: Vec<_> = self.queues.iter_mut().filter(|(_, it)| is_due(it)).collect();
        let served = turns.partition_point(|(owner, _)| **owner <= self.last);
        turns.rotate_left(served);
        let mut ids = Vec::new();
        while !turns.is_empty() {
            turns.retain_mut(|(owner, queue)| {
                let due = (ids.len() < leases_max).then(|| queue.pop_due(now_ns)).flatten();
                let Some(id) = due else { return false };
                queue.set(id, again_ns);
                ids.push(id);
                self.last = **owner;
                true
            });
        }
        ids
    }

    /// The earliest due time.
    pub(super) fn first(&self) -> Option<u64> {
        self.queues.values().filter_map(Queue::first).min()
    }

    pub(super) fn clear(&mut self) {
        self.queues.clear();
    }
}
