//! Pessimistic lock requests that wait for another transaction's lock.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_tikv_proto::{
    deadlock::WaitForEntry,
    kvrpcpb::{Deadlock, KeyError, Op, write_conflict::Reason},
};

use crate::{
    KvMethod, KvRequest, KvResponse,
    crc64::crc64,
    mvcc::{pessimistic::is_forced, records::WriteRecord},
};

/// The waiters in one queue.
const LOCK_WAITERS_MAX: usize = 4096;

/// The longest wait, and TiKV's default. The client then checks whether the lock's owner is alive,
/// and asks again.
const LOCK_WAIT_MS_MAX: u64 = 1000;

/// A transaction that is willing to wait for a lock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LockWait {
    /// The client's key.
    pub key: Bytes,
    /// The waiting transaction.
    pub start_ts: u64,
    /// The transactions that hold the lock.
    pub holders: Vec<u64>,
    /// The timeout of the wait.
    pub timeout_ms: u64,
    /// It holds no lock yet, so it cannot be part of a deadlock.
    pub is_first_lock: bool,
    /// The lock or the request is shared, and the request is not forced.
    pub ends_in_conflict: bool,
    /// The client's label, which the leader takes from [`TxnCommand::tag`](crate::TxnCommand::tag).
    pub tag: Bytes,
}

impl LockWait {
    pub(crate) fn of(request: &KvRequest, response: &KvResponse, is_shared: bool) -> Option<Self> {
        let (KvRequest::PessimisticLock(request), KvResponse::PessimisticLock(response)) =
            (request, response)
        else {
            return None;
        };
        let lock = response.errors.first()?.locked.as_ref()?;
        // A negative timeout means no wait, and 0 the server's default.
        let timeout_ms = match u64::try_from(request.wait_timeout).ok()? {
            0 => LOCK_WAIT_MS_MAX,
            ms => ms.min(LOCK_WAIT_MS_MAX),
        };
        let locks = response.errors.iter().filter_map(|error| error.locked.as_ref());
        let shares = request.mutations.first()?.op() == Op::SharedPessimisticLock;
        Some(Self {
            key: lock.key.clone(),
            start_ts: request.start_version,
            holders: locks.map(|lock| lock.lock_version).collect(),
            ends_in_conflict: (is_shared || shares) && !is_forced(request),
            tag: Bytes::new(),
            timeout_ms,
            is_first_lock: request.is_first_lock,
        })
    }

    /// Its edges in the wait-for graph.
    pub fn edges(&self) -> impl Iterator<Item = WaitForEntry> {
        self.holders.iter().map(|holder| WaitForEntry {
            txn: self.start_ts,
            wait_for_txn: *holder,
            key_hash: crc64(&[&self.key]),
            key: self.key.clone(),
            resource_group_tag: self.tag.clone(),
            wait_time: 0,
        })
    }

    /// The answer to a woken waiter; `None` if the leader repeats its request. Clients expect a wait
    /// that involves a shared lock to end in a write conflict, after which they ask again.
    pub fn woken_response(&self) -> Option<KvResponse> {
        let start_ts = *self.holders.first().filter(|_| self.ends_in_conflict)?;
        let holder = WriteRecord { start_ts, ..WriteRecord::default() };
        let error =
            holder.conflict(self.start_ts, &self.key, &Bytes::new(), Reason::PessimisticRetry);
        Some(KvMethod::PessimisticLock.key_error(error))
    }

    /// Turns the response that came with a wait into the answer of a deadlock's victim.
    pub fn deadlock_response(mut response: KvResponse, deadlock: Deadlock) -> KvResponse {
        if let KvResponse::PessimisticLock(response) = &mut response {
            response.errors = vec![KeyError { deadlock: Some(deadlock), ..KeyError::default() }];
        }
        response
    }
}

/// The key, the waiter's start timestamp, and a serial number.
type Position = (Bytes, u64, u64);

/// The waiters of one region. `T` is the data that the leader needs to answer or repeat a request.
#[derive(Debug)]
pub struct LockWaitQueue<T> {
    waiters: BTreeMap<Position, (u64, LockWait, T)>,
    deadlines: BTreeSet<(u64, Position)>,
    next_serial: u64,
}

impl<T> Default for LockWaitQueue<T> {
    fn default() -> Self {
        Self { waiters: BTreeMap::new(), deadlines: BTreeSet::new(), next_serial: 0 }
    }
}

impl<T> LockWaitQueue<T> {
    /// An empty queue.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a waiter until `deadline_ms`, on any monotonic clock.
    ///
    /// # Errors
    /// The queue is full: the leader answers at once, and the client asks again.
    pub fn push(&mut self, wait: LockWait, deadline_ms: u64, waiter: T) -> Result<(), T> {
        if self.waiters.len() >= LOCK_WAITERS_MAX {
            return Err(waiter);
        }
        let position = (wait.key.clone(), wait.start_ts, self.next_serial);
        self.next_serial += 1;
        self.deadlines.insert((deadline_ms, position.clone()));
        self.waiters.insert(position, (deadline_ms, wait, waiter));
        Ok(())
    }

    /// Removes all waiters of the `released` keys, for each key the oldest transaction first. One
    /// would not do: after a commit it gets a write conflict and leaves the key unlocked.
    pub fn wake(&mut self, released: &[Bytes]) -> Vec<(LockWait, T)> {
        if self.waiters.is_empty() {
            return Vec::new();
        }
        let of_key = |key: &Bytes| {
            self.waiters.range((key.clone(), 0, 0)..=(key.clone(), u64::MAX, u64::MAX))
        };
        let positions = released.iter().flat_map(of_key).map(|(it, _)| it.clone()).collect();
        self.remove(positions)
    }

    /// Removes the waiters whose deadline has come.
    pub fn expire(&mut self, now_ms: u64) -> Vec<(LockWait, T)> {
        let due = self.deadlines.iter().take_while(|(deadline_ms, _)| *deadline_ms <= now_ms);
        self.remove(due.map(|(_, position)| position.clone()).collect())
    }

    /// Removes all waiters, when the leadership ends or the region's range changes.
    pub fn drain(&mut self) -> Vec<(LockWait, T)> {
        self.expire(u64::MAX)
    }

    /// When to call [`Self::expire`] next.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.deadlines.first().map(|(deadline_ms, _)| *deadline_ms)
    }

    /// All waits, for `GetLockWaitInfo`.
    pub fn waits(&self) -> impl Iterator<Item = &LockWait> {
        self.waiters.values().map(|(_, wait, _)| wait)
    }

    fn remove(&mut self, positions: Vec<Position>) -> Vec<(LockWait, T)> {
        let remove = |position| {
            let (deadline_ms, wait, waiter) = self.waiters.remove(&position)?;
            self.deadlines.remove(&(deadline_ms, position));
            Some((wait, waiter))
        };
        positions.into_iter().filter_map(remove).collect()
    }
}
