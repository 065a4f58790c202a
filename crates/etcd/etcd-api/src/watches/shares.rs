//! The accounting of the watch data that streams have pulled and not yet sent.
//!
//! A client that holds much must be throttled without affecting those that hold little. So fullness
//! is per holder. A connection is [full](Shares::is_full) when it holds a quarter of the limit, and
//! its excess does not count against others. In a divided cluster a principal is also full when it
//! holds as much as stays free; in another, every connection is once the limit is reached. But a
//! holder that would still have less than an equal part continues, which at most doubles the total.
//!
//! Every response changes these sums, so they are atomic counters and not locked
//! [`Holdings`](quorate_rpc::admission::Holdings).

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use quorate_rpc::admission::{Claimant, ClientId, Principal, may_hold};

/// One connection may hold the total limit divided by this.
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
    /// As `held_bytes`, but with each connection capped at its part.
    counted_bytes: AtomicU64,
    connections: Holders<ClientId>,
    principals: Holders<Principal>,
}

/// The bytes that a stream's connection and its principal hold.
#[derive(Debug)]
pub(crate) struct Share {
    of_connection: Arc<AtomicU64>,
    of_principal: Arc<AtomicU64>,
}

/// The connections or the principals that have streams.
#[derive(Debug, Default)]
struct Holders<K> {
    /// The bytes of each, and the number of its streams.
    open: Mutex<BTreeMap<K, (Arc<AtomicU64>, usize)>>,
    /// The number of those that hold anything.
    holding: AtomicU64,
}

impl Shares {
    pub(crate) fn new(bytes_max: u64, taken_bytes: u64) -> Self {
        Self {
            bytes_max,
            taken_bytes,
            held_bytes: AtomicU64::new(0),
            counted_bytes: AtomicU64::new(0),
            connections: Holders::default(),
            principals: Holders::default(),
        }
    }

    /// Empty accounting with another limit.
    pub(crate) fn bounded(&self, bytes_max: u64) -> Self {
        Self::new(bytes_max, self.taken_bytes)
    }

    /// Registers a new stream, and returns its claimant's share.
    pub(crate) fn open(&self, claimant: Claimant) -> Share {
        Share {
            of_connection: self.connections.open(claimant.connection),
            of_principal: self.principals.open(claimant.principal),
        }
    }

    /// Unregisters a stream.
    pub(crate) fn close(&self, claimant: Claimant) {
        self.connections.close(&claimant.connection);
        self.principals.close(&claimant.principal);
    }

    /// The bytes that all clients hold.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.held_bytes.load(Relaxed)
    }

    /// Whether all clients together hold so little that a stream may take more than usual.
    pub(crate) fn hold_little(&self) -> bool {
        self.held_bytes() < self.bytes_max / LITTLE_PART
    }

    /// Whether a stream should hold less.
    pub(crate) fn is_full(&self, share: &Share, is_divided: bool) -> bool {
        let of_connection = share.of_connection.load(Relaxed);
        let (own, holding, is_pressed) = if is_divided {
            let own = share.of_principal.load(Relaxed);
            let free = self.bytes_max.saturating_sub(self.held_bytes());
            (own, &self.principals.holding, !may_hold(own, free))
        } else {
            let is_reached = self.counted_bytes.load(Relaxed) >= self.bytes_max;
            (of_connection, &self.connections.holding, is_reached)
        };
        let equal_part = self.bytes_max / holding.load(Relaxed).saturating_add(1);
        of_connection >= self.of_client_max() || (is_pressed && own + self.taken_bytes > equal_part)
    }

    /// Updates the bytes that one stream holds.
    pub(crate) fn hold(&self, share: &Share, before: usize, now: usize) {
        if before == now {
            return;
        }
        // The sums wrap, so that one addition serves both directions.
        let growth = (now as u64).wrapping_sub(before as u64);
        self.held_bytes.fetch_add(growth, Relaxed);
        self.principals.add(&share.of_principal, growth);
        let old = self.connections.add(&share.of_connection, growth);
        let counted = |bytes: u64| bytes.min(self.of_client_max());
        let counted_growth = counted(old.wrapping_add(growth)).wrapping_sub(counted(old));
        self.counted_bytes.fetch_add(counted_growth, Relaxed);
    }

    fn of_client_max(&self) -> u64 {
        self.bytes_max / PART_OF_CLIENT
    }
}

impl<K: Ord> Holders<K> {
    fn open(&self, holder: K) -> Arc<AtomicU64> {
        let mut open = self.open.lock();
        let (bytes, streams) = open.entry(holder).or_default();
        *streams += 1;
        Arc::clone(bytes)
    }

    fn close(&self, holder: &K) {
        let mut open = self.open.lock();
        if let Some((_, streams)) = open.get_mut(holder) {
            *streams -= 1;
            if *streams == 0 {
                open.remove(holder);
            }
        }
    }

    /// Adds `growth`, which is not 0, to the `bytes` of a holder. Returns their old value.
    fn add(&self, bytes: &AtomicU64, growth: u64) -> u64 {
        let old = bytes.fetch_add(growth, Relaxed);
        if old == 0 {
            self.holding.fetch_add(1, Relaxed);
        } else if old.wrapping_add(growth) == 0 {
            self.holding.fetch_sub(1, Relaxed);
        }
        old
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hundreds of the connection's number are its user.
    fn on(connection: u64) -> Claimant {
        Claimant { connection, principal: Principal::user(&(connection / 100).to_string(), false) }
    }

    #[test]
    fn principal_of_a_divided_cluster_is_full_when_it_holds_as_much_as_is_free() {
        let shares = Shares::new(4_000, 100);
        let red: Vec<_> = (0..99).map(|connection| shares.open(on(connection))).collect();
        let blue = shares.open(on(100));
        for share in &red[..20] {
            assert!(!shares.is_full(share, true));
            shares.hold(share, 0, 100);
        }
        assert!(shares.is_full(&red[20], true) && !shares.is_full(&red[20], false));
        // A stream takes one revision even if it is full.
        for share in &red[20..] {
            shares.hold(share, 0, 100);
        }
        shares.hold(&blue, 0, 999);
        assert!(!shares.is_full(&blue, true) && shares.is_full(&blue, false));
        let sibling = shares.open(on(101));
        shares.hold(&sibling, 0, 234);
        assert!(!shares.is_full(&blue, true), "it would still hold an equal part");
        shares.hold(&sibling, 234, 235);
        assert!(shares.is_full(&blue, true));
    }

    #[test]
    fn who_holds_much_is_full_alone() {
        let shares = Shares::new(4_000, 100);
        let greedy = shares.open(on(1));
        let modest = shares.open(on(2));
        shares.hold(&greedy, 0, 1_000_000);
        assert!(shares.is_full(&greedy, false));
        assert!(!shares.is_full(&modest, false));
        shares.hold(&modest, 0, 999);
        assert!(!shares.is_full(&modest, false));
        shares.hold(&greedy, 1_000_000, 999);
        assert!(!shares.is_full(&greedy, false));
        assert_eq!((shares.held_bytes(), shares.counted_bytes.load(Relaxed)), (1_998, 1_998));
    }

    #[test]
    fn when_all_is_taken_an_equal_part_is_left_to_who_holds_little() {
        let shares = Shares::new(4_000, 100);
        let greedy: Vec<_> = (0..9).map(|client| shares.open(on(client))).collect();
        for share in &greedy {
            shares.hold(share, 0, 900);
        }
        let modest = shares.open(on(9));
        assert!(
            greedy.iter().all(|share| shares.is_full(share, false)),
            "none has its part of all"
        );
        assert!(!shares.is_full(&modest, false), "400 for each of ten");
        shares.hold(&modest, 0, 350);
        assert!(shares.is_full(&modest, false));
        for share in &greedy {
            shares.hold(share, 900, 0);
        }
        assert!(!shares.is_full(&modest, false));
        assert_eq!(shares.connections.holding.load(Relaxed), 1);
        shares.hold(&modest, 350, 0);
        (0..10).for_each(|client| shares.close(on(client)));
        assert_eq!((shares.held_bytes(), shares.counted_bytes.load(Relaxed)), (0, 0));
        assert!(
            shares.connections.open.lock().is_empty()
                && shares.connections.holding.load(Relaxed) == 0
        );
    }

    #[test]
    fn little_is_an_eighth_for_all_clients_together() {
        let shares = Shares::new(4_000, 100);
        shares.hold(&shares.open(on(1)), 0, 499);
        assert!(shares.hold_little());
        shares.hold(&shares.open(on(2)), 0, 1);
        assert!(!shares.hold_little());
    }

    #[test]
    fn streams_of_one_client_share() {
        let shares = Shares::new(4_000, 100);
        let one = shares.open(on(1));
        let other = shares.open(on(1));
        shares.hold(&one, 0, 1_000);
        assert!(shares.is_full(&other, false));
        shares.close(on(1));
        shares.hold(&one, 1_000, 0);
        assert!(!shares.is_full(&shares.open(on(1)), false));
    }
}
