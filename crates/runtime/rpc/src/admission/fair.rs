//! A semaphore that is fair between clients, not between requests.
//!
//! Waiting clients are served round-robin, one permit each, and each client's requests in order. A
//! client with one request therefore waits for at most one permit of each other client. No request
//! overtakes the client that is next, so light requests cannot starve a heavy one.
//!
//! Dropping a request removes it from the queue; dropping a permit releases it. A permit's weight
//! may grow after it is granted. A request of weight zero skips the queue unless the semaphore is
//! over its capacity.
//!
//! A semaphore may also limit each client to a share while other clients are active.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    future::Future,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;

use super::ClientId;

/// After this many consecutive requests, a client counts as alone.
const ALONE_AFTER: u32 = 1_000;

/// The queue of a [`FairSemaphore`] is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueFull;

/// A weighted semaphore that serves waiting clients round-robin. Clones share one semaphore.
#[derive(Clone)]
pub struct FairSemaphore(Arc<Shared>);

struct Shared {
    capacity: u64,
    /// The weight that one client may hold while others are active.
    share: u64,
    /// The maximum total weight of waiters; one client may have half of it.
    waiting_max: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    used: u64,
    used_by: BTreeMap<ClientId, u64>,
    waiting: u64,
    next_ticket: u64,
    waiters: BTreeMap<u64, Waiter>,
    queues: BTreeMap<ClientId, ClientQueue>,
    /// The round-robin order of the waiting clients.
    turns: VecDeque<ClientId>,
    /// The client that asked last, and its number of consecutive requests.
    last: (ClientId, u32),
}

/// A client's requests that wait.
#[derive(Default)]
struct ClientQueue {
    /// Oldest first.
    tickets: BTreeSet<u64>,
    weight: u64,
}

/// A request that waits, or was granted and has not been polled since.
struct Waiter {
    weight: u64,
    granted: bool,
    waker: Option<Waker>,
}

/// A semaphore's current use, for metrics and tests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// The weight of all permits.
    pub used: u64,
    /// The weight of the requests that wait.
    pub waiting: u64,
}

impl FairSemaphore {
    /// A semaphore with a total weight of `capacity`. A single request is always granted, whatever
    /// its weight. At most `waiting_max` of weight may wait, and half of that per client.
    pub fn new(capacity: u64, waiting_max: u64) -> Self {
        Self::shared(capacity, capacity, waiting_max)
    }

    /// The same, where a client that is not alone may have no more than `share`.
    pub fn shared(capacity: u64, share: u64, waiting_max: u64) -> Self {
        let state = Mutex::default();
        Self(Arc::new(Shared { capacity, share, waiting_max, state }))
    }

    /// Asks for a permit. The request is queued at once.
    ///
    /// # Errors
    /// [`QueueFull`].
    pub fn acquire(&self, client: ClientId, weight: u64) -> Result<Acquire, QueueFull> {
        let mut state = self.0.state.lock();
        state.note(client);
        let is_next = weight == 0 || state.queues.is_empty();
        if is_next && self.0.fits(&state, client, weight) {
            state.take(client, weight);
            let permit = Permit { semaphore: self.clone(), client, weight };
            return Ok(Acquire(Asked::AtOnce(Some(permit))));
        }
        let ticket = state.next_ticket;
        self.0.queue(&mut state, client, ticket, weight)?;
        state.next_ticket += 1;
        state.waiters.insert(ticket, Waiter { weight, granted: false, waker: None });
        // The queued requests may be blocked only by their own shares, so this one may fit.
        let woken = self.0.grant(&mut state);
        drop(state);
        woken.into_iter().for_each(Waker::wake);
        Ok(Acquire(Asked::Queued(Queued { semaphore: self.clone(), client, ticket })))
    }

    /// A permit, if there is one without waiting.
    pub fn try_acquire(&self, client: ClientId, weight: u64) -> Option<Permit> {
        let mut state = self.0.state.lock();
        state.note(client);
        let free = state.queues.is_empty() && self.0.fits(&state, client, weight);
        free.then(|| {
            state.take(client, weight);
            Permit { semaphore: self.clone(), client, weight }
        })
    }

    /// A permit without waiting, for holders that need not release theirs: a client is limited to
    /// its share even when it is alone, and its first permit is granted whatever others hold.
    pub fn try_acquire_in_share(&self, client: ClientId, weight: u64) -> Option<Permit> {
        let mut state = self.0.state.lock();
        let own = state.used_by.get(&client).copied().unwrap_or(0);
        let fits = own + weight <= self.0.share && state.used + weight <= self.0.capacity;
        (own == 0 || fits).then(|| {
            state.take(client, weight);
            Permit { semaphore: self.clone(), client, weight }
        })
    }

    /// Its current use.
    pub fn load(&self) -> Load {
        let state = self.0.state.lock();
        Load { used: state.used, waiting: state.waiting }
    }

    /// Releases weight and grants the requests that now fit.
    fn release(&self, client: ClientId, weight: u64) {
        let mut state = self.0.state.lock();
        state.give_back(client, weight);
        let woken = self.0.grant(&mut state);
        drop(state);
        woken.into_iter().for_each(Waker::wake);
    }
}

impl State {
    fn note(&mut self, client: ClientId) {
        let (last, times) = self.last;
        self.last = (client, if last == client { times.saturating_add(1) } else { 0 });
    }

    fn is_alone(&self, client: ClientId) -> bool {
        self.last.0 == client && self.last.1 >= ALONE_AFTER
    }

    fn take(&mut self, client: ClientId, weight: u64) {
        self.used += weight;
        *self.used_by.entry(client).or_default() += weight;
    }

    fn give_back(&mut self, client: ClientId, weight: u64) {
        self.used = self.used.saturating_sub(weight);
        if let Some(used) = self.used_by.get_mut(&client) {
            *used = used.saturating_sub(weight);
            if *used == 0 {
                self.used_by.remove(&client);
            }
        }
    }

    /// Removes a ticket from a client's queue.
    fn leave(&mut self, client: ClientId, ticket: u64, weight: u64) {
        self.waiting = self.waiting.saturating_sub(weight);
        let Some(queue) = self.queues.get_mut(&client) else { return };
        queue.tickets.remove(&ticket);
        queue.weight = queue.weight.saturating_sub(weight);
        if queue.tickets.is_empty() {
            self.queues.remove(&client);
            self.turns.retain(|other| *other != client);
        }
    }
}

/// Whether a client's next request can be granted.
#[derive(PartialEq, Eq)]
enum Capacity {
    Free,
    /// The client has used up its share.
    ShareUsed,
    /// Everything is used.
    Exhausted,
}

impl Shared {
    fn fits(&self, state: &State, client: ClientId, weight: u64) -> bool {
        self.room(state, client, weight) == Capacity::Free
    }

    fn room(&self, state: &State, client: ClientId, weight: u64) -> Capacity {
        let used_by = state.used_by.get(&client).copied().unwrap_or(0);
        let within = |used: u64, most| used == 0 || used.saturating_add(weight) <= most;
        if !within(state.used, self.capacity) {
            Capacity::Exhausted
        } else if !within(used_by, self.share) && !state.is_alone(client) {
            Capacity::ShareUsed
        } else {
            Capacity::Free
        }
    }

    fn queue(
        &self,
        state: &mut State,
        client: ClientId,
        ticket: u64,
        weight: u64,
    ) -> Result<(), QueueFull> {
        let of_client = state.queues.get(&client).map_or(0, |queue| queue.weight);
        let of_client_max = self.waiting_max.div_ceil(2);
        if state.waiting.saturating_add(weight) > self.waiting_max
            || of_client.saturating_add(weight) > of_client_max
        {
            return Err(QueueFull);
        }
        state.waiting += weight;
        let queue = state.queues.entry(client).or_default();
        queue.weight += weight;
        queue.tickets.insert(ticket);
        if queue.tickets.len() == 1 {
            state.turns.push_back(client);
        }
        Ok(())
    }

    /// Grants round-robin while there is capacity. Returns the wakers of the granted requests.
    fn grant(&self, state: &mut State) -> Vec<Waker> {
        let mut woken = Vec::new();
        let mut passed = 0;
        while passed < state.turns.len() {
            let Some(client) = state.turns.front().copied() else { break };
            let ticket = state.queues.get(&client).and_then(|queue| queue.tickets.first().copied());
            let weight = ticket.and_then(|ticket| Some(state.waiters.get(&ticket)?.weight));
            let (Some(ticket), Some(weight)) = (ticket, weight) else {
                state.turns.pop_front();
                state.queues.remove(&client);
                continue;
            };
            match self.room(state, client, weight) {
                Capacity::Exhausted => break,
                Capacity::ShareUsed => {
                    state.turns.rotate_left(1);
                    passed += 1;
                }
                Capacity::Free => {
                    state.turns.rotate_left(1);
                    state.leave(client, ticket, weight);
                    state.take(client, weight);
                    passed = 0;
                    if let Some(waiter) = state.waiters.get_mut(&ticket) {
                        waiter.granted = true;
                        woken.extend(waiter.waker.take());
                    }
                }
            }
        }
        woken
    }
}

impl fmt::Debug for FairSemaphore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FairSemaphore").field("load", &self.load()).finish_non_exhaustive()
    }
}

/// A request for a permit. It has its place in the queue from the moment it was made.
#[derive(Debug)]
pub struct Acquire(Asked);

#[derive(Debug)]
enum Asked {
    /// There was room, so the semaphore keeps no record of the request.
    AtOnce(Option<Permit>),
    Queued(Queued),
}

#[derive(Debug)]
struct Queued {
    semaphore: FairSemaphore,
    client: ClientId,
    ticket: u64,
}

impl Future for Acquire {
    type Output = Permit;

    /// Must not be polled again once it has returned the permit.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Permit> {
        match &mut self.0 {
            Asked::AtOnce(permit) => permit.take().map_or(Poll::Pending, Poll::Ready),
            Asked::Queued(queued) => queued.poll(cx),
        }
    }
}

impl Queued {
    fn poll(&self, cx: &Context<'_>) -> Poll<Permit> {
        let mut state = self.semaphore.0.state.lock();
        let Some(waiter) = state.waiters.get_mut(&self.ticket) else { return Poll::Pending };
        if !waiter.granted {
            waiter.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let weight = waiter.weight;
        state.waiters.remove(&self.ticket);
        drop(state);
        Poll::Ready(Permit { semaphore: self.semaphore.clone(), client: self.client, weight })
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        let mut state = self.semaphore.0.state.lock();
        let Some(waiter) = state.waiters.remove(&self.ticket) else { return };
        if waiter.granted {
            drop(state);
            return self.semaphore.release(self.client, waiter.weight);
        }
        state.leave(self.client, self.ticket, waiter.weight);
        // It may have blocked other requests that fit.
        let woken = self.semaphore.0.grant(&mut state);
        drop(state);
        woken.into_iter().for_each(Waker::wake);
    }
}

/// A share of the capacity, released when it is dropped.
#[derive(Debug)]
pub struct Permit {
    semaphore: FairSemaphore,
    client: ClientId,
    weight: u64,
}

impl Permit {
    /// Changes its weight without waiting, even beyond the semaphore's capacity.
    pub fn set_weight(&mut self, weight: u64) {
        let before = mem::replace(&mut self.weight, weight);
        if weight < before {
            self.semaphore.release(self.client, before - weight);
        } else {
            self.semaphore.0.state.lock().take(self.client, weight - before);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.semaphore.release(self.client, self.weight);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn poll(acquire: &mut Acquire) -> Option<Permit> {
        let cx = &mut Context::from_waker(Waker::noop());
        match Pin::new(acquire).poll(cx) {
            Poll::Ready(permit) => Some(permit),
            Poll::Pending => None,
        }
    }

    /// Queues a request for each client in this order, then releases permits one by one. Returns
    /// the clients in the order served.
    fn served(capacity: u64, clients: &[ClientId]) -> Vec<ClientId> {
        let semaphore = FairSemaphore::new(capacity, 100);
        let mut waiting: Vec<_> =
            clients.iter().map(|client| semaphore.acquire(*client, 1).unwrap()).collect();
        let mut held = VecDeque::new();
        let mut order = Vec::new();
        while !waiting.is_empty() {
            waiting.retain_mut(|one| match poll(one) {
                Some(permit) => {
                    order.push(permit.client);
                    held.push_back(permit);
                    false
                }
                None => true,
            });
            held.pop_front();
        }
        held.clear();
        assert_eq!(semaphore.load(), Load::default());
        order
    }

    #[test]
    fn clients_take_turns_however_often_they_ask() {
        assert_eq!(served(1, &[1, 1, 1, 1, 2, 3, 3]), [1, 1, 2, 3, 1, 3, 1]);
        assert_eq!(served(2, &[1, 1, 1, 1, 2]), [1, 1, 1, 2, 1]);
    }

    #[test]
    fn the_line_has_an_end_for_all_and_for_each() {
        let semaphore = FairSemaphore::new(1, 4);
        let _held = semaphore.acquire(1, 1).unwrap();
        let _first: Vec<_> = (0..2).map(|_| semaphore.acquire(1, 1).unwrap()).collect();
        assert_eq!(semaphore.acquire(1, 1).unwrap_err(), QueueFull);
        let _others: Vec<_> = (0..2).map(|client| semaphore.acquire(2 + client, 1)).collect();
        assert_eq!(semaphore.acquire(9, 1).unwrap_err(), QueueFull);
        assert_eq!(semaphore.load(), Load { used: 1, waiting: 4 });
    }

    #[test]
    fn a_client_has_its_share_while_others_ask_and_everything_when_alone() {
        let semaphore = FairSemaphore::shared(10, 2, 100);
        let mut greedy: Vec<_> = (0..10).map(|_| semaphore.acquire(1, 1).unwrap()).collect();
        assert_eq!(semaphore.load(), Load { used: 2, waiting: 8 });
        let modest = poll(&mut semaphore.acquire(2, 1).unwrap()).expect("its share is free");
        greedy.truncate(1);
        assert_eq!(semaphore.load(), Load { used: 2, waiting: 0 });
        drop((greedy, modest));
        let mut alone = Vec::new();
        for _ in 0..=ALONE_AFTER {
            drop(semaphore.acquire(1, 1));
        }
        alone.extend((0..10).map(|_| poll(&mut semaphore.acquire(1, 1).unwrap()).unwrap()));
        let mut late = semaphore.acquire(2, 1).unwrap();
        assert!(poll(&mut late).is_none());
        alone.pop();
        let late = poll(&mut late).unwrap();
        let mut again = semaphore.acquire(1, 1).unwrap();
        drop(late);
        assert!(poll(&mut again).is_none(), "it has more than its share");
        alone.truncate(1);
        assert!(poll(&mut again).is_some());
        drop((alone, again));
        assert_eq!(semaphore.load(), Load::default());
        assert!(semaphore.0.state.lock().used_by.is_empty());
    }

    #[test]
    fn one_that_leaves_makes_room() {
        let semaphore = FairSemaphore::new(10, 100);
        let light = poll(&mut semaphore.acquire(1, 1).unwrap()).unwrap();
        let heavy = semaphore.acquire(2, 10).unwrap();
        let mut behind = semaphore.acquire(3, 1).unwrap();
        assert!(poll(&mut behind).is_none(), "nobody overtakes whose turn it is");
        assert!(semaphore.try_acquire(7, 1).is_none());
        drop(heavy);
        let behind = poll(&mut behind).unwrap();
        let granted = semaphore.acquire(4, 1).unwrap();
        drop((granted, light, behind));
        assert_eq!(semaphore.load(), Load::default());
    }

    #[test]
    fn one_without_weight_waits_only_where_too_much_is_used() {
        let semaphore = FairSemaphore::new(10, 100);
        let mut held = poll(&mut semaphore.acquire(1, 10).unwrap()).unwrap();
        let waiting = semaphore.acquire(2, 5).unwrap();
        let mut growing = poll(&mut semaphore.acquire(3, 0).unwrap()).unwrap();
        growing.set_weight(1);
        let mut late = semaphore.acquire(4, 0).unwrap();
        assert!(poll(&mut late).is_none());
        held.set_weight(0);
        assert!(poll(&mut late).is_some());
        drop((held, waiting, growing, late));
        assert_eq!(semaphore.load(), Load::default());
    }

    #[test]
    fn one_goes_on_however_heavy_it_is_and_whatever_it_becomes() {
        let semaphore = FairSemaphore::new(10, 100);
        let mut heavy = semaphore.try_acquire(1, 100).unwrap();
        assert!(semaphore.try_acquire(7, 1).is_none());
        heavy.set_weight(5);
        let mut other = semaphore.try_acquire(2, 5).unwrap();
        other.set_weight(50);
        assert_eq!(semaphore.load().used, 55);
        drop((heavy, other));
        assert_eq!(semaphore.load(), Load::default());
    }
}
