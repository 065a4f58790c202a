//! Per-client accounting of the watch data that streams have pulled and not yet sent.
//!
//! A client that holds much must be throttled without affecting those that hold little. So fullness
//! is per client: it is full when it holds its [share](Shares::is_full), and its excess does not
//! count against others. When the total limit is reached, a client that would still hold less than
//! an equal part continues anyway, which at most doubles the total.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use quorate_rpc::admission::ClientId;

/// One client may hold the total limit divided by this.
const PART_OF_CLIENT: u64 = 4;
/// The clients hold little below the total limit divided by this.
const LITTLE_PART: u64 = 8;

/// The approximate bytes that all clients hold.
#[derive(Debug)]
pub(crate) struct Shares {
    bytes_max: u64,
    /// The bytes that a stream pulls at a time.
    taken_bytes: u64,
    held_bytes: AtomicU64,
    /// As `held_bytes`, but with each client capped at its share.
    counted_bytes: AtomicU64,
    /// The number of clients that hold anything.
    holders: AtomicU64,
    clients: Mutex<BTreeMap<ClientId, (Arc<Share>, usize)>>,
}

/// The bytes that one client holds.
#[derive(Debug, Default)]
pub(crate) struct Share(AtomicU64);

impl Shares {
    pub(crate) fn new(bytes_max: u64, taken_bytes: u64) -> Self {
        Self {
            bytes_max,
            taken_bytes,
            held_bytes: AtomicU64::new(0),
            counted_bytes: AtomicU64::new(0),
            holders: AtomicU64::new(0),
            clients: Mutex::default(),
        }
    }

    /// Empty accounting with another limit.
    pub(crate) fn bounded(&self, bytes_max: u64) -> Self {
        Self::new(bytes_max, self.taken_bytes)
    }

    /// Registers a client's new stream, and returns the client's share.
    pub(crate) fn open(&self, client: ClientId) -> Arc<Share> {
        let mut clients = self.clients.lock();
        let (share, streams) = clients.entry(client).or_default();
        *streams += 1;
        Arc::clone(share)
    }

    /// Unregisters a client's stream.
    pub(crate) fn close(&self, client: ClientId) {
        let mut clients = self.clients.lock();
        if let Some((_, streams)) = clients.get_mut(&client) {
            *streams -= 1;
            if *streams == 0 {
                clients.remove(&client);
            }
        }
    }

    /// The bytes that all clients hold.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.held_bytes.load(Relaxed)
    }

    /// Whether all clients together hold so little that a stream may take more than usual.
    pub(crate) fn hold_little(&self) -> bool {
        self.held_bytes() < self.bytes_max / LITTLE_PART
    }

    /// Whether a client should hold less.
    pub(crate) fn is_full(&self, share: &Share) -> bool {
        let own = share.0.load(Relaxed);
        let equal_part = self.bytes_max / (self.holders.load(Relaxed) + 1);
        own >= self.of_client_max()
            || (self.counted_bytes.load(Relaxed) >= self.bytes_max
                && own + self.taken_bytes > equal_part)
    }

    /// Updates the bytes that one of a client's streams holds.
    pub(crate) fn hold(&self, share: &Share, before: usize, now: usize) {
        let before = before as u64;
        let now = now as u64;
        if now >= before {
            let old = share.0.fetch_add(now - before, Relaxed);
            let more = now - before;
            self.held_bytes.fetch_add(more, Relaxed);
            self.changes(old, old + more);
        } else {
            let old = share.0.fetch_sub(before - now, Relaxed);
            let less = before - now;
            self.held_bytes.fetch_sub(less, Relaxed);
            self.changes(old, old.saturating_sub(less));
        }
    }

    fn changes(&self, old: u64, new: u64) {
        let most = self.of_client_max();
        self.counted_bytes.fetch_add(new.min(most), Relaxed);
        self.counted_bytes.fetch_sub(old.min(most), Relaxed);
        if old == 0 && new > 0 {
            self.holders.fetch_add(1, Relaxed);
        }
        if old > 0 && new == 0 {
            self.holders.fetch_sub(1, Relaxed);
        }
    }

    fn of_client_max(&self) -> u64 {
        self.bytes_max / PART_OF_CLIENT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_holds_much_is_full_alone() {
        let shares = Shares::new(4_000, 100);
        let greedy = shares.open(1);
        let modest = shares.open(2);
        shares.hold(&greedy, 0, 1_000_000);
        assert!(shares.is_full(&greedy));
        assert!(!shares.is_full(&modest));
        shares.hold(&modest, 0, 999);
        assert!(!shares.is_full(&modest));
        shares.hold(&greedy, 1_000_000, 999);
        assert!(!shares.is_full(&greedy));
        assert_eq!((shares.held_bytes(), shares.counted_bytes.load(Relaxed)), (1_998, 1_998));
    }

    #[test]
    fn when_all_is_taken_an_equal_part_is_left_to_who_holds_little() {
        let shares = Shares::new(4_000, 100);
        let greedy: Vec<_> = (0..9).map(|client| shares.open(client)).collect();
        for share in &greedy {
            shares.hold(share, 0, 900);
        }
        let modest = shares.open(9);
        assert!(greedy.iter().all(|share| shares.is_full(share)), "none has its part of all");
        assert!(!shares.is_full(&modest), "400 for each of ten");
        shares.hold(&modest, 0, 350);
        assert!(shares.is_full(&modest));
        for share in &greedy {
            shares.hold(share, 900, 0);
        }
        assert!(!shares.is_full(&modest));
        assert_eq!(shares.holders.load(Relaxed), 1);
        shares.hold(&modest, 350, 0);
        (0..10).for_each(|client| shares.close(client));
        assert_eq!((shares.held_bytes(), shares.counted_bytes.load(Relaxed)), (0, 0));
        assert!(shares.clients.lock().is_empty() && shares.holders.load(Relaxed) == 0);
    }

    #[test]
    fn little_is_an_eighth_for_all_clients_together() {
        let shares = Shares::new(4_000, 100);
        shares.hold(&shares.open(1), 0, 499);
        assert!(shares.hold_little());
        shares.hold(&shares.open(2), 0, 1);
        assert!(!shares.hold_little());
    }

    #[test]
    fn streams_of_one_client_share() {
        let shares = Shares::new(4_000, 100);
        let one = shares.open(1);
        let other = shares.open(1);
        shares.hold(&one, 0, 1_000);
        assert!(shares.is_full(&other));
        shares.close(1);
        shares.hold(&one, 1_000, 0);
        assert!(!shares.is_full(&shares.open(1)));
    }
}
