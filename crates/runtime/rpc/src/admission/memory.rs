//! One budget of memory for all connections.
//!
//! Memory that the server holds for a client is [charged](Charge) to its connection's
//! [`MemoryAccount`]: open calls, requests, unsent responses. A charge never waits and never fails.
//! When the sum exceeds the budget, the largest connections are evicted until nine tenths are left,
//! so a connection with less than an equal share is never evicted. In a divided cluster each
//! evicted connection is the largest of the largest principal, and root is spared while it holds no
//! more than half of the budget.
//!
//! Under a limit on the process's memory, the accounts share a *pool* with the connections' own
//! buffers and with [reservations](super::Reservation), and the budget is what those leave of it.
//! Before the pool is used up, new calls and large messages are refused on their own streams.
//!
//! Each account moves the sum in steps of [`STEP_BYTES`], so a small call touches no shared state.
//!
//! See `docs/decisions/0030-one-budget-for-all-connections.md`.

use std::{
    collections::{BTreeMap, BTreeSet, BinaryHeap, btree_map::Entry},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicIsize, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use super::{ClientId, ConnectionOwner, Division, Load, Principal};

/// A request or a response of up to this size is covered by the charge of its call.
pub(crate) const SMALL_BYTES: usize = 1 << 10;
/// The granularity of updates to the sum: an account may hold this much more than the sum includes.
const STEP_BYTES: usize = 16 << 10;
/// From this size on a value is not copied into each response, and counts once in the sum.
pub const SHARED_BYTES_MIN: usize = 4 << 10;
/// The memory of an idle connection, which the pool counts and its account does not.
pub const CONNECTION_BYTES: usize = 28 << 10;

/// From so many eighths of the pool on, a response waits for its memory; and requests are refused.
const WAITING_EIGHTHS: usize = 5;
const REFUSING_EIGHTHS: usize = 7;

/// The accounts of all connections.
#[derive(Debug)]
pub struct MemoryBudget {
    bytes_max: usize,
    pool_bytes: usize,
    /// The part of the pool in reservations and in the connections' own buffers.
    pub(super) reserved_bytes: AtomicUsize,
    /// The one permit to wait for room in the pool.
    pub(super) turn: Arc<Semaphore>,
    division: Division,
    /// Briefly negative when one thread subtracts what another has not added yet.
    bytes: AtomicIsize,
    accounts: Mutex<BTreeMap<ClientId, Weak<MemoryAccount>>>,
    /// While evicted accounts keep the sum over the budget: how much it may grow before the
    /// remaining accounts can exceed the budget.
    slack_bytes: AtomicIsize,
    evictor: Mutex<()>,
    /// The number of accounts that hold each shared piece.
    shared: Mutex<Holders>,
}

/// A count for each piece, by its address and length.
#[derive(Debug, Default)]
struct Holders(BTreeMap<(usize, usize), usize>);

/// The memory that one connection holds.
#[derive(Debug)]
pub struct MemoryAccount {
    pub(super) budget: Arc<MemoryBudget>,
    client: ClientId,
    owner: Arc<ConnectionOwner>,
    own_bytes: AtomicUsize,
    shared_bytes: AtomicUsize,
    /// The number of charges that hold each shared piece.
    shared: Mutex<Holders>,
    is_evicted: AtomicBool,
    /// The bytes that it held when it was evicted.
    evicted_bytes: AtomicUsize,
    eviction: Notify,
    /// The bytes that the client has read of all its large responses, which share its link.
    pub taken_bytes: Arc<AtomicU64>,
}

/// Bytes charged to an account until this guard is dropped.
#[derive(Debug)]
pub struct Charge {
    account: Arc<MemoryAccount>,
    bytes: usize,
    /// Kept, so that no other piece gets its address.
    shared: Option<Box<Bytes>>,
}

impl MemoryBudget {
    /// A budget of `bytes_max` without accounts.
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Self::divided_by(Division::default(), bytes_max, usize::MAX)
    }

    pub(crate) fn divided_by(division: Division, bytes_max: usize, pool_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            pool_bytes,
            reserved_bytes: 0.into(),
            turn: Arc::new(Semaphore::new(1)),
            division,
            bytes: 0.into(),
            accounts: Mutex::default(),
            slack_bytes: 0.into(),
            evictor: Mutex::default(),
            shared: Mutex::default(),
        })
    }

    /// An empty account of a client without a user or an address.
    pub fn open(self: &Arc<Self>, client: ClientId) -> Arc<MemoryAccount> {
        self.open_for(client, Arc::default())
    }

    pub(crate) fn open_for(
        self: &Arc<Self>,
        client: ClientId,
        owner: Arc<ConnectionOwner>,
    ) -> Arc<MemoryAccount> {
        let account = Arc::new(MemoryAccount {
            budget: Arc::clone(self),
            client,
            owner,
            own_bytes: 0.into(),
            shared_bytes: 0.into(),
            shared: Mutex::default(),
            taken_bytes: Arc::default(),
            is_evicted: false.into(),
            evicted_bytes: 0.into(),
            eviction: Notify::new(),
        });
        self.reserved_bytes.fetch_add(CONNECTION_BYTES, Relaxed);
        self.accounts.lock().insert(client, Arc::downgrade(&account));
        account
    }

    /// The bytes that all accounts hold.
    pub fn load(&self) -> Load {
        Load { used: self.held_bytes() as u64, waiting: 0 }
    }

    fn held_bytes(&self) -> usize {
        usize::try_from(self.bytes.load(Relaxed)).unwrap_or(0)
    }

    /// The bytes that all accounts may hold now.
    fn room_bytes(&self) -> usize {
        let left = self.pool_bytes.saturating_sub(self.reserved_bytes.load(Relaxed));
        self.bytes_max.min(left.max(self.pool_bytes / 4))
    }

    /// The most that all reservations may have now. They leave a quarter of the pool to charges,
    /// so that they get no connection closed.
    pub(super) fn reservable_bytes(&self) -> usize {
        (self.pool_bytes / 4 * 3).saturating_sub(self.held_bytes())
    }

    /// The largest reservation that is worth a wait beside the present connections. The calls that
    /// wait behind it keep some memory, so it would wait for the last bytes in vain.
    pub(super) fn reservation_bytes_max(&self) -> usize {
        (self.pool_bytes / 16 * 11).saturating_sub(self.accounts.lock().len() * CONNECTION_BYTES)
    }

    /// Whether `bytes` more would fill more than so many eighths of the pool.
    #[inline]
    fn would_fill(&self, bytes: usize, eighths: usize) -> bool {
        self.held_bytes() + self.reserved_bytes.load(Relaxed) + bytes
            > self.pool_bytes / 8 * eighths
    }

    /// Updates the sum for one part whose size has changed.
    fn shift(&self, from: usize, to: usize) {
        if from == to {
            return;
        }
        let growth = to.wrapping_sub(from).cast_signed();
        self.bytes.fetch_add(growth, Relaxed);
        if self.held_bytes() <= self.room_bytes() {
            self.slack_bytes.store(0, Relaxed);
        } else if growth > 0 && self.slack_bytes.fetch_sub(growth, Relaxed) < growth {
            self.evict();
        }
    }

    /// Evicts the largest accounts until a tenth of the budget is free, counting those already
    /// evicted as gone.
    fn evict(&self) {
        let Some(_alone) = self.evictor.try_lock() else { return };
        let accounts: Vec<_> = self.accounts.lock().values().filter_map(Weak::upgrade).collect();
        let (leaving, mut staying): (Vec<_>, Vec<_>) =
            accounts.iter().map(|it| &**it).partition(|it| it.is_evicted());
        staying.sort_by_cached_key(|it| it.held_bytes());
        let mut victims = Victims::new(self, staying);
        let leaving_bytes: usize = leaving.iter().map(|it| it.held_bytes()).sum();
        let mut left_bytes = self.held_bytes().saturating_sub(leaving_bytes);
        let room_bytes = self.room_bytes();
        while left_bytes > room_bytes - room_bytes / 10
            && let Some(largest) = victims.next()
        {
            let held_bytes = largest.held_bytes();
            left_bytes = left_bytes.saturating_sub(held_bytes);
            largest.evicted_bytes.store(held_bytes, Relaxed);
            largest.is_evicted.store(true, Relaxed);
            largest.eviction.notify_one();
        }
        self.slack_bytes.store(room_bytes.saturating_sub(left_bytes).cast_signed(), Relaxed);
    }
}

/// The accounts in the order of their eviction.
struct Victims<'a> {
    /// The accounts of each principal, the largest last. One group if the cluster is not divided.
    groups: Vec<(Principal, Vec<&'a MemoryAccount>)>,
    /// For each group: whether it is not spared, its bytes, and its index.
    order: BinaryHeap<(bool, usize, usize)>,
    spared_bytes_max: usize,
}

impl<'a> Victims<'a> {
    /// `accounts` are sorted by size.
    fn new(budget: &MemoryBudget, accounts: Vec<&'a MemoryAccount>) -> Self {
        let is_divided = budget.division.is_divided();
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for account in accounts {
            let principal =
                if is_divided { account.owner.principal() } else { Principal::default() };
            groups.entry(principal).or_default().push(account);
        }
        let sizes: Vec<_> = groups.values().map(|accounts| bytes_together(accounts)).collect();
        let mut victims = Self {
            groups: groups.into_iter().collect(),
            order: BinaryHeap::new(),
            spared_bytes_max: budget.bytes_max / 2,
        };
        for (index, bytes) in sizes.into_iter().enumerate() {
            victims.rank(index, bytes);
        }
        victims
    }

    fn rank(&mut self, index: usize, bytes: usize) {
        if let Some((principal, _)) = self.groups.get(index).filter(|(_, left)| !left.is_empty()) {
            let is_spared = principal.is_root() && bytes <= self.spared_bytes_max;
            self.order.push((!is_spared, bytes, index));
        }
    }

    fn next(&mut self) -> Option<&'a MemoryAccount> {
        loop {
            let (_, bytes, index) = self.order.pop()?;
            let largest = self.groups.get_mut(index)?.1.pop()?;
            // Closing a connection that holds nothing frees nothing, and its group has no larger.
            if largest.held_bytes() > 0 {
                self.rank(index, bytes.saturating_sub(largest.held_bytes()));
                return Some(largest);
            }
        }
    }
}

/// The bytes of `accounts`, in which a piece that several of them hold counts once.
fn bytes_together(accounts: &[&MemoryAccount]) -> usize {
    let mut pieces = BTreeSet::new();
    for account in accounts {
        pieces.extend(account.shared.lock().0.keys().copied());
    }
    let own_bytes: usize = accounts.iter().map(|it| it.own_bytes.load(Relaxed)).sum();
    own_bytes + pieces.iter().map(|(_, len)| len).sum::<usize>()
}

impl Holders {
    /// Adds a holder. Returns whether it is the first.
    fn add(&mut self, piece: &Bytes) -> bool {
        *self.0.entry(identity(piece)).and_modify(|it| *it += 1).or_insert(1) == 1
    }

    /// Removes a holder. Returns whether it was the last.
    fn remove(&mut self, piece: &Bytes) -> bool {
        let Entry::Occupied(mut count) = self.0.entry(identity(piece)) else { return false };
        *count.get_mut() -= 1;
        let was_last = *count.get() == 0;
        if was_last {
            count.remove();
        }
        was_last
    }
}

fn identity(piece: &Bytes) -> (usize, usize) {
    (piece.as_ptr().addr(), piece.len())
}

impl MemoryAccount {
    /// Charges bytes that only this connection holds.
    pub fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        let mut charge = Charge { account: Arc::clone(self), bytes: 0, shared: None };
        charge.set(bytes);
        charge
    }

    /// Charges a piece of a response, which other responses may share.
    pub fn charge_piece(self: &Arc<Self>, piece: &Bytes) -> Charge {
        if piece.len() < SHARED_BYTES_MIN {
            return self.charge(piece.len());
        }
        if self.shared.lock().add(piece) {
            self.shared_bytes.fetch_add(piece.len(), Relaxed);
            if self.budget.shared.lock().add(piece) {
                self.budget.shift(0, piece.len());
            }
        }
        Charge { account: Arc::clone(self), bytes: 0, shared: Some(Box::new(piece.clone())) }
    }

    /// The principal of its connection.
    pub fn principal(&self) -> Principal {
        self.owner.principal()
    }

    /// Whether its connection is to be closed. Nothing more should be allocated for it.
    pub fn is_evicted(&self) -> bool {
        self.is_evicted.load(Relaxed)
    }

    /// Whether it holds so much that further calls alone could get its connection closed.
    pub(crate) fn is_full(&self) -> bool {
        self.held_bytes() > self.budget.bytes_max / 4 * 3
    }

    /// Whether the pool is nearly used up, and this account has more than half of an equal share.
    #[inline]
    pub(crate) fn exceeds_share(&self) -> bool {
        let budget = &self.budget;
        let share = || budget.held_bytes() / 2 / budget.accounts.lock().len().max(1);
        self.lacks_room(0) && self.held_bytes() > share()
    }

    /// Whether `bytes` more would bring the pool close to the point at which it closes connections.
    #[inline]
    pub fn lacks_room(&self, bytes: usize) -> bool {
        self.budget.would_fill(bytes, REFUSING_EIGHTHS)
    }

    /// Whether a response of `bytes` must wait for its memory, although it is quickly built.
    #[inline]
    pub fn must_wait(&self, bytes: usize) -> bool {
        bytes >= STEP_BYTES && self.budget.would_fill(bytes, WAITING_EIGHTHS)
    }

    /// The largest response that may be built without a [reservation](super::Reservation).
    pub fn unreserved_bytes_max(&self) -> usize {
        self.budget.pool_bytes / 4
    }

    /// Resolves on eviction, with the bytes that it held. Only for the task that serves the
    /// connection.
    pub(crate) async fn evicted(&self) -> usize {
        self.eviction.notified().await;
        self.evicted_bytes.load(Relaxed)
    }

    fn held_bytes(&self) -> usize {
        self.own_bytes.load(Relaxed) + self.shared_bytes.load(Relaxed)
    }
}

impl Drop for MemoryAccount {
    fn drop(&mut self) {
        self.budget.accounts.lock().remove(&self.client);
        self.budget.reserved_bytes.fetch_sub(CONNECTION_BYTES, Relaxed);
        if self.is_evicted() {
            // It may have freed less than expected: others may still hold what it shared.
            self.budget.slack_bytes.store(0, Relaxed);
        }
    }
}

impl Charge {
    /// The account that is charged.
    pub fn account(&self) -> &Arc<MemoryAccount> {
        &self.account
    }

    /// The bytes charged, without a shared piece.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Charges `bytes` more.
    pub fn add(&mut self, bytes: usize) {
        self.set(self.bytes + bytes);
    }

    /// Changes the charge to `bytes`.
    pub fn set(&mut self, bytes: usize) {
        let difference = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        if difference != 0 {
            let before = self.account.own_bytes.fetch_add(difference, Relaxed);
            let in_steps = |bytes: usize| bytes - bytes % STEP_BYTES;
            self.account.budget.shift(in_steps(before), in_steps(before.wrapping_add(difference)));
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
        let account = &self.account;
        if let Some(piece) = &self.shared
            && account.shared.lock().remove(piece)
        {
            if account.budget.shared.lock().remove(piece) {
                account.budget.shift(piece.len(), 0);
            }
            account.shared_bytes.fetch_sub(piece.len(), Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_is_evicted_whoever_passes_the_budget() {
        let budget = MemoryBudget::new(10 * STEP_BYTES);
        let accounts = [1, 2, 3].map(|client| budget.open(client));
        let evicted = || accounts.each_ref().map(|account| account.is_evicted());
        let mut charges =
            [(0, 1), (1, 6), (2, 3)].map(|(at, steps)| accounts[at].charge(steps * STEP_BYTES));
        assert_eq!(evicted(), [false; 3]);
        for _ in 0..6 {
            charges[0].add(STEP_BYTES);
            assert_eq!(evicted(), [false, true, false]);
        }
        charges[2].add(STEP_BYTES);
        assert_eq!(evicted(), [true, true, false]);
        drop((charges, accounts));
        assert_eq!((budget.bytes.load(Relaxed), budget.accounts.lock().len()), (0, 0));
    }

    /// Charges these steps, each on a connection of that user, against a budget of 100 steps.
    /// Returns the positions of the evicted connections.
    fn evicted_of(is_divided: bool, connections: &[(&str, usize)]) -> Vec<usize> {
        let budget = MemoryBudget::new(100 * STEP_BYTES);
        budget.division.set(is_divided);
        let charge = |(client, (user, steps)): (u64, &(&str, usize))| {
            account_of(&budget, client, user).charge(steps * STEP_BYTES)
        };
        let charges: Vec<_> = (0..).zip(connections).map(charge).collect();
        (0..charges.len()).filter(|at| charges[*at].account.is_evicted()).collect()
    }

    fn account_of(budget: &Arc<MemoryBudget>, client: u64, user: &str) -> Arc<MemoryAccount> {
        let account = budget.open(client);
        account.owner.note_token(Some(Principal::user(user, user == "root")));
        account
    }

    #[test]
    fn divided_cluster_evicts_the_largest_connections_of_the_largest_principal() {
        let mut connections = vec![("blue", 30), ("red", 8), ("red", 7)];
        connections.extend([("red", 4); 14]);
        assert_eq!(evicted_of(true, &connections), [1, 2]);
        assert_eq!(evicted_of(false, &connections), [0]);
        // Red is no longer the largest once it has lost one connection.
        let mut connections = vec![("blue", 40), ("blue", 9), ("red", 7)];
        connections.extend([("red", 5); 9]);
        assert_eq!(evicted_of(true, &connections), [0, 2]);
    }

    #[test]
    fn root_is_spared_while_it_holds_half_of_the_budget() {
        assert_eq!(evicted_of(true, &[("root", 50), ("idle", 0), ("red", 31), ("blue", 20)]), [2]);
        assert_eq!(evicted_of(true, &[("root", 51), ("red", 30), ("blue", 20)]), [0]);
    }

    #[test]
    fn value_on_many_connections_weighs_once_on_their_principal() {
        let budget = MemoryBudget::new(100 * STEP_BYTES);
        budget.division.set(true);
        let value = Bytes::from(vec![0; 10 * STEP_BYTES]);
        let watchers: Vec<_> = (0..30)
            .map(|client| account_of(&budget, client, "blue").charge_piece(&value))
            .collect();
        let distinct: Vec<_> = (30..40)
            .map(|client| account_of(&budget, client, "red").charge_piece(&value.to_vec().into()))
            .collect();
        assert!(!watchers.iter().any(|it| it.account.is_evicted()));
        assert_eq!(distinct.iter().filter(|it| it.account.is_evicted()).count(), 2);
    }

    #[test]
    fn a_shared_value_counts_once_until_its_last_holder_goes() {
        let budget = MemoryBudget::new(100_000);
        let value = Bytes::from(vec![0; 100_000]);
        let mut charges: Vec<_> =
            (0..9).map(|client| budget.open(client).charge_piece(&value)).collect();
        while !charges.is_empty() {
            assert_eq!(budget.held_bytes(), 100_000);
            assert!(!charges.remove(0).account.is_evicted());
        }
        assert_eq!(budget.held_bytes(), 0);
    }

    #[test]
    fn a_value_on_many_streams_weighs_once_on_their_connection() {
        let budget = MemoryBudget::new(1_000_000);
        let value = Bytes::from(vec![0; 100_000]);
        let [honest, greedy] = [1, 2].map(|client| budget.open(client));
        let _streams = [(); 30].map(|()| honest.charge_piece(&value));
        let _held = greedy.charge(950_000);
        assert!(greedy.is_evicted() && !honest.is_evicted());
    }

    #[test]
    fn one_eviction_frees_a_tenth() {
        let budget = MemoryBudget::new(100 * STEP_BYTES);
        let charges: Vec<_> =
            (0..105).map(|client| budget.open(client).charge(STEP_BYTES)).collect();
        assert_eq!(charges.iter().filter(|it| it.account.is_evicted()).count(), 11);
    }

    #[tokio::test]
    async fn an_eviction_that_freed_less_than_it_held_is_followed_by_another() {
        let budget = MemoryBudget::new(10 * STEP_BYTES);
        let value = Bytes::from(vec![0; 8 * STEP_BYTES]);
        let [mut first, second] = [1, 2].map(|client| budget.open(client).charge_piece(&value));
        first.add(STEP_BYTES);
        let mut modest = budget.open(3).charge(3 * STEP_BYTES);
        assert_eq!(first.account.evicted().await, 9 * STEP_BYTES);
        drop(first);
        assert!(!second.account.is_evicted());
        modest.add(STEP_BYTES);
        assert!(second.account.is_evicted() && !modest.account.is_evicted());
    }
}
