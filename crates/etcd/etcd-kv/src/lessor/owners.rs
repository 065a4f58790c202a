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

    pub(super) fn contains(&self, owner: u32, id: i64) -> bool {
        self.queues.get(&owner).is_some_and(|queue| queue.contains(id))
    }

    /// Gives the owners that have a lease due up to `turns_max` turns in all, one each in a round.
    /// `serve` takes a lease from the owner's queue, and returns whether it did.
    pub(super) fn take_turns(
        &mut self,
        now_ns: u64,
        turns_max: usize,
        mut serve: impl FnMut(u32, &mut Queue) -> bool,
    ) {
        let is_due = |queue: &Queue| queue.first().is_some_and(|due_ns| due_ns <= now_ns);
        let mut round: Vec<_> = self.queues.iter_mut().filter(|(_, it)| is_due(it)).collect();
        let served = round.partition_point(|(owner, _)| **owner <= self.last);
        round.rotate_left(served);
        let mut turns = 0;
        while !round.is_empty() {
            round.retain_mut(|(owner, queue)| {
                let is_served = turns < turns_max && serve(**owner, queue);
                if is_served {
                    turns += 1;
                    self.last = **owner;
                }
                is_served
            });
        }
    }

    /// The earliest due time.
    pub(super) fn first(&self) -> Option<u64> {
        self.queues.values().filter_map(Queue::first).min()
    }

    pub(super) fn clear(&mut self) {
        self.queues.clear();
    }
}

/// The revocations of leases with keys that are proposed and not yet applied, by owner.
#[derive(Debug, Default)]
pub(super) struct Revoking(BTreeMap<u32, Vec<Revocation>>);

#[derive(Debug)]
struct Revocation {
    id: i64,
    keys: usize,
    /// From this time on, the proposal counts as lost.
    lost_at_ns: u64,
}

impl Revoking {
    /// The keys that the revocations of `owner` are about to delete.
    pub(super) fn keys(&mut self, owner: u32, now_ns: u64) -> usize {
        let Some(own) = self.0.get_mut(&owner) else { return 0 };
        own.retain(|it| it.lost_at_ns > now_ns);
        own.iter().map(|it| it.keys).sum()
    }

    pub(super) fn add(&mut self, owner: u32, id: i64, keys: usize, lost_at_ns: u64) {
        if keys > 0 {
            self.0.entry(owner).or_default().push(Revocation { id, keys, lost_at_ns });
        }
    }

    pub(super) fn remove(&mut self, owner: u32, id: i64) {
        if let Entry::Occupied(mut own) = self.0.entry(owner) {
            own.get_mut().retain(|it| it.id != id);
            if own.get().is_empty() {
                own.remove();
            }
        }
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}
