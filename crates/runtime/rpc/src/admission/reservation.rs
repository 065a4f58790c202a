//! Memory that a large response takes from the [pool](super::memory) before it is built.
//!
//! A reservation grows only while the pool has room. A request that finds none drops what it has
//! built, and queues for the one *turn*. The holder of the turn waits for room, and no other
//! reservation grows meanwhile. So two half-built responses never wait for each other.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep},
};

use super::{MemoryAccount, MemoryBudget};

/// The time for which the holder of the turn waits for room.
const ROOM_WAIT: Duration = Duration::from_secs(5);
/// It looks this often, so that freeing memory need not look for waiters.
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Bytes of the pool, until this guard is dropped.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<MemoryBudget>,
    bytes: usize,
    turn: Option<OwnedSemaphorePermit>,
}

/// The reason why a reservation cannot grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoMemory {
    /// It can never have more than this many bytes.
    TooLarge(usize),
    /// Other clients hold the memory.
    Taken,
}

impl MemoryAccount {
    /// An empty reservation.
    pub fn reservation(&self) -> Reservation {
        Reservation { budget: Arc::clone(&self.budget), bytes: 0, turn: None }
    }
}

impl Reservation {
    /// Changes it to `bytes` without waiting.
    ///
    /// # Errors
    /// It stays as it is then.
    pub fn try_set(&mut self, bytes: usize) -> Result<(), NoMemory> {
        let Some(growth @ 1..) = bytes.checked_sub(self.bytes) else {
            self.shrink_to(bytes);
            return Ok(());
        };
        let budget = &self.budget;
        let may_grow = self.has_turn() || budget.turn.available_permits() > 0;
        let grown = |reserved: usize| {
            reserved.checked_add(growth).filter(|it| may_grow && *it <= budget.reservable_bytes())
        };
        if budget.reserved_bytes.try_update(Relaxed, Relaxed, grown).is_ok() {
            self.bytes = bytes;
            return Ok(());
        }
        let bytes_max = budget.reservation_bytes_max();
        Err(if bytes > bytes_max { NoMemory::TooLarge(bytes_max) } else { NoMemory::Taken })
    }

    /// Releases what it has beyond `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        let freed = self.bytes.saturating_sub(bytes);
        self.bytes -= freed;
        self.budget.reserved_bytes.fetch_sub(freed, Relaxed);
    }

    /// Whether it may [wait for room](Self::wait_for_room).
    pub fn has_turn(&self) -> bool {
        self.turn.is_some()
    }

    /// Releases its bytes, and waits for the turn.
    pub async fn wait_for_turn(&mut self) {
        self.shrink_to(0);
        self.turn = None;
        // The semaphore is never closed.
        self.turn = Arc::clone(&self.budget.turn).acquire_owned().await.ok();
    }

    /// Lets other reservations grow again.
    pub fn end_turn(&mut self) {
        self.turn = None;
    }

    /// Changes it to `bytes` once there is room. It must have the turn.
    ///
    /// # Errors
    /// At once if it can never fit, and otherwise after some seconds.
    pub async fn wait_for_room(&mut self, bytes: usize) -> Result<(), NoMemory> {
        let deadline = Instant::now() + ROOM_WAIT;
        loop {
            match self.try_set(bytes) {
                Err(NoMemory::Taken) if Instant::now() < deadline => {
                    sleep(ROOM_CHECK_INTERVAL).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Changes it to `bytes`, for a request that has built nothing yet and so can wait at once.
    ///
    /// # Errors
    /// Those of [`wait_for_room`](Self::wait_for_room).
    pub async fn reserve(&mut self, bytes: usize) -> Result<(), NoMemory> {
        let outcome = self.try_set(bytes);
        if outcome != Err(NoMemory::Taken) {
            return outcome;
        }
        self.wait_for_turn().await;
        let outcome = self.wait_for_room(bytes).await;
        self.end_turn();
        outcome
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::{CONNECTION_BYTES, Division};

    const MB: usize = 1 << 20;

    fn account() -> Arc<MemoryAccount> {
        MemoryBudget::divided_by(Division::default(), usize::MAX, 8 * MB).open(0)
    }

    #[test]
    fn reservations_charges_and_connections_share_one_pool() {
        let account = account();
        let mut first = account.reservation();
        assert_eq!(first.try_set(6 * MB), Err(NoMemory::TooLarge(11 * MB / 2 - CONNECTION_BYTES)));
        first.try_set(4 * MB).unwrap();
        let mut charge = account.charge(MB);
        assert_eq!(account.reservation().try_set(MB), Err(NoMemory::Taken));
        charge.set(4 * MB - 2 * CONNECTION_BYTES);
        assert!(!account.is_evicted());
        charge.set(4 * MB);
        assert!(account.is_evicted());
        let budget = Arc::clone(&account.budget);
        drop((first, charge, account));
        assert_eq!(budget.reserved_bytes.load(Relaxed), 0);
    }

    #[test]
    fn large_holders_are_refused_before_the_pool_closes_them() {
        let account = account();
        let light = account.budget.open(1);
        let mut charge = account.charge(4 * MB);
        assert!(!light.must_wait(MB / 2) && light.must_wait(MB));
        assert!(!account.exceeds_share() && !light.lacks_room(2 * MB));
        charge.set(7 * MB);
        assert!(account.exceeds_share() && !account.is_evicted());
        assert!(light.lacks_room(0) && !light.exceeds_share() && !light.must_wait(1_000));
    }

    #[tokio::test(start_paused = true)]
    async fn reservation_waits_for_room_and_none_overtakes_it() {
        let account = account();
        let [mut held, mut waiting] = [(); 2].map(|()| account.reservation());
        held.try_set(4 * MB).unwrap();
        let began = Instant::now();
        assert_eq!(waiting.reserve(4 * MB).await, Err(NoMemory::Taken));
        assert_eq!(began.elapsed().as_secs(), ROOM_WAIT.as_secs());
        let release = async {
            assert_eq!(held.try_set(5 * MB), Err(NoMemory::Taken));
            held.shrink_to(0);
        };
        assert_eq!(tokio::join!(waiting.reserve(4 * MB), release).0, Ok(()));
        held.try_set(MB).unwrap();
    }
}
