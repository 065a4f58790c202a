//! A semaphore that is fair between principals and their connections, not between requests.
//!
//! Waiting requests take [turns](super::turns), so a principal with one request waits for about one
//! permit of each other principal, however many connections those have. No request overtakes one
//! that waits for room in the whole capacity, so light requests cannot starve a heavy one. A
//! request that waits only for its own [share](super::sharing) is passed over, and keeps its place.
//!
//! Dropping a request removes it from the queue; dropping a permit releases it. A permit's weight
//! may grow after it is granted. A request of weight zero skips the queue unless the semaphore is
//! over its capacity.

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fmt,
    future::Future,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use parking_lot::{Mutex, MutexGuard};

use super::{
    Claimant, Division, Holdings,
    sharing::{Resource, Sharing, Verdict},
    turns::{Request, Ticket, Turns},
};

/// After this many consecutive requests, a holder counts as alone.
const ALONE_AFTER: u32 = 1_000;

/// The queue of a [`FairSemaphore`] is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueFull;

/// A weighted semaphore that serves principals in turn. Clones share one semaphore.
#[derive(Clone)]
pub struct FairSemaphore(Arc<Shared>);

struct Shared {
    sharing: Sharing,
    capacity: u64,
    /// The places of the waiting room.
    waiting_max: u64,
    division: Division,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    used: Holdings,
    /// The places that are taken in the waiting room.
    places: Holdings,
    /// The weight of the requests in `turns`.
    waiting: u64,
    turns: Turns,
    /// Whether a request in `turns` waits for room in the whole capacity.
    is_exhausted: bool,
    next_ticket: Ticket,
    waiters: BTreeMap<Ticket, Waiter>,
    /// The holder that asked last, and its number of consecutive requests.
    last: (Claimant, u32),
}

/// A request that waits, or was granted and has not been polled since.
struct Waiter {
    weight: u64,
    places: u64,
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
    /// A semaphore with a total weight of `capacity`, whose permits are released soon whatever
    /// their clients do. A single request is always granted, whatever its weight.
    ///
    /// At most `waiting_max` of weight may wait, and half of that per connection. In a divided
    /// cluster a principal may take only as much of that room as stays free. A principal's first
    /// request may also wait if one other principal has filled the room.
    pub fn new(capacity: u64, waiting_max: u64, division: &Division) -> Self {
        Self::with(Sharing::Brief, capacity, waiting_max, division)
    }

    /// The same, where a holder that is not alone may have no more than `cap`. The holder is the
    /// principal in a divided cluster, and otherwise the connection.
    pub fn capped(capacity: u64, cap: u64, waiting_max: u64, division: &Division) -> Self {
        Self::with(Sharing::Capped(cap), capacity, waiting_max, division)
    }

    /// A semaphore whose permits a client can keep for long. `waiting_max` counts requests.
    ///
    /// In a divided cluster a principal may hold only as much as stays free, and a connection only
    /// as much as stays free of that share. In any cluster, the first permit of a principal or a
    /// connection is granted beyond the capacity if one large holder is in its way.
    pub fn held(capacity: u64, waiting_max: u64, division: &Division) -> Self {
        Self::with(Sharing::Held, capacity, waiting_max, division)
    }

    /// A semaphore in which each principal has `capacity` and `waiting_max` to itself.
    pub fn separate(capacity: u64, waiting_max: u64) -> Self {
        Self::with(Sharing::Separate, capacity, waiting_max, &Division::default())
    }

    fn with(sharing: Sharing, capacity: u64, waiting_max: u64, division: &Division) -> Self {
        // A cap already shares the weight, and a heavy request would wait for many rounds.
        let turns = Turns::new(matches!(sharing, Sharing::Capped(_)));
        let state = Mutex::new(State { turns, ..State::default() });
        let division = division.clone();
        Self(Arc::new(Shared { sharing, capacity, waiting_max, division, state }))
    }

    /// Asks for a permit. The request is queued at once.
    ///
    /// # Errors
    /// [`QueueFull`].
    pub fn acquire(&self, claimant: Claimant, weight: u64) -> Result<Acquire, QueueFull> {
        let mut state = self.0.state.lock();
        if let Some(permit) = self.grant_at_once(&mut state, claimant, weight) {
            return Ok(Acquire(Asked::AtOnce(Some(permit))));
        }
        let places = if self.0.sharing == Sharing::Held { 1 } else { weight };
        let room = self.0.resource(self.0.waiting_max, &state.places);
        if !room.has_place(self.0.sharing, claimant, places) {
            return Err(QueueFull);
        }
        Ok(Acquire(Asked::Queued(self.queue(state, claimant, weight, places))))
    }

    /// The same for a request that takes no place in the waiting room, and so is never refused.
    pub fn acquire_without_place(&self, claimant: Claimant, weight: u64) -> Acquire {
        let mut state = self.0.state.lock();
        match self.grant_at_once(&mut state, claimant, weight) {
            Some(permit) => Acquire(Asked::AtOnce(Some(permit))),
            None => Acquire(Asked::Queued(self.queue(state, claimant, weight, 0))),
        }
    }

    /// A permit, if there is one without waiting.
    pub fn try_acquire(&self, claimant: Claimant, weight: u64) -> Option<Permit> {
        self.grant_at_once(&mut self.0.state.lock(), claimant, weight)
    }

    /// A permit without waiting, for holders that need not release theirs. A connection may have
    /// half of the capacity, and in a divided cluster a principal as much as stays free. The first
    /// permit of a connection, or there of a principal, is granted whatever others hold.
    pub fn try_acquire_in_share(&self, claimant: Claimant, weight: u64) -> Option<Permit> {
        let mut state = self.0.state.lock();
        let is_admitted = self.0.capacity(&state).admits_at_once(claimant, weight);
        is_admitted.then(|| self.take(&mut state, claimant, weight))
    }

    /// Its current use.
    pub fn load(&self) -> Load {
        let state = self.0.state.lock();
        Load { used: state.used.total(), waiting: state.waiting }
    }

    /// Whether a request of another principal than that of `claimant` waits.
    pub fn has_other_waiter(&self, claimant: Claimant) -> bool {
        self.0.state.lock().turns.heads().any(|(principal, _)| principal != claimant.principal)
    }

    /// The places that are taken in its waiting room.
    pub fn places_taken(&self) -> u64 {
        self.0.state.lock().places.total()
    }

    fn grant_at_once(&self, state: &mut State, claimant: Claimant, weight: u64) -> Option<Permit> {
        let holder = self.0.holder(claimant);
        let (last, times) = state.last;
        state.last = (holder, if last == holder { times.saturating_add(1) } else { 0 });
        let is_next = state.turns.is_empty()
            || weight == 0
            || !(state.is_exhausted || state.turns.has(claimant.principal));
        let is_free = is_next && self.0.judge(state, claimant, weight) == Verdict::Free;
        is_free.then(|| self.take(state, claimant, weight))
    }

    fn take(&self, state: &mut State, claimant: Claimant, weight: u64) -> Permit {
        state.used.add(claimant, weight);
        Permit { semaphore: self.clone(), claimant, weight }
    }

    fn queue(
        &self,
        mut state: MutexGuard<'_, State>,
        claimant: Claimant,
        weight: u64,
        places: u64,
    ) -> Queued {
        let ticket = state.next_ticket;
        state.next_ticket += 1;
        state.waiting += weight;
        state.places.add(claimant, places);
        state.turns.push(Request { claimant, ticket, weight });
        state.waiters.insert(ticket, Waiter { weight, places, granted: false, waker: None });
        // The requests before it may wait only for their own shares.
        self.0.grant(state);
        Queued { semaphore: self.clone(), claimant, ticket }
    }

    /// Releases weight and grants the requests that now fit.
    fn release(&self, claimant: Claimant, weight: u64) {
        let mut state = self.0.state.lock();
        state.used.remove(claimant, weight);
        if !state.turns.is_empty() {
            self.0.grant(state);
        }
    }
}

impl Shared {
    fn resource<'a>(&self, max: u64, held: &'a Holdings) -> Resource<'a> {
        Resource { max, held, is_divided: self.division.is_divided() }
    }

    fn capacity<'a>(&self, state: &'a State) -> Resource<'a> {
        self.resource(self.capacity, &state.used)
    }

    /// The claimant, without its connection if the cluster is divided.
    fn holder(&self, claimant: Claimant) -> Claimant {
        if self.division.is_divided() { Claimant { connection: 0, ..claimant } } else { claimant }
    }

    fn judge(&self, state: &State, claimant: Claimant, weight: u64) -> Verdict {
        let (last, times) = state.last;
        let is_alone = times >= ALONE_AFTER && last == self.holder(claimant);
        self.capacity(state).judge(self.sharing, claimant, weight, is_alone)
    }

    /// Grants requests in turn while any can be granted, and wakes them without the lock.
    fn grant(&self, mut state: MutexGuard<'_, State>) {
        let mut woken = Vec::new();
        loop {
            let (next, is_exhausted) = self.next(&state);
            state.is_exhausted = is_exhausted;
            let Some(Request { claimant, ticket, weight }) = next else { break };
            state.used.add(claimant, weight);
            woken.extend(state.end_wait(claimant, ticket, true));
        }
        drop(state);
        woken.into_iter().for_each(Waker::wake);
    }

    /// The request to grant next, and whether one before it waits for the whole capacity.
    fn next(&self, state: &State) -> (Option<Request>, bool) {
        let mut is_exhausted = false;
        for (principal, requests) in state.turns.heads() {
            if is_exhausted && !principal.is_root() {
                continue;
            }
            for request in requests {
                match self.judge(state, request.claimant, request.weight) {
                    Verdict::Free => return (Some(request), is_exhausted),
                    Verdict::ConnectionWaits => continue,
                    Verdict::PrincipalWaits => {}
                    // Held permits may not come back soon, so root does not wait behind it.
                    Verdict::AllWait if self.sharing == Sharing::Held => is_exhausted = true,
                    Verdict::AllWait => return (None, true),
                }
                break;
            }
        }
        (None, is_exhausted)
    }
}

impl State {
    /// Takes a request out of the queue and the waiting room. Returns its waker.
    fn end_wait(&mut self, claimant: Claimant, ticket: Ticket, is_granted: bool) -> Option<Waker> {
        self.turns.remove(claimant, ticket, is_granted);
        let waiter = self.waiters.get_mut(&ticket)?;
        self.waiting -= waiter.weight;
        self.places.remove(claimant, waiter.places);
        waiter.granted = is_granted;
        waiter.waker.take()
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
    claimant: Claimant,
    ticket: Ticket,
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
        Poll::Ready(Permit { semaphore: self.semaphore.clone(), claimant: self.claimant, weight })
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        let mut state = self.semaphore.0.state.lock();
        let Some(&Waiter { weight, granted, .. }) = state.waiters.get(&self.ticket) else { return };
        if granted {
            state.used.remove(self.claimant, weight);
        } else {
            state.end_wait(self.claimant, self.ticket, false);
        }
        state.waiters.remove(&self.ticket);
        // It may have blocked other requests that fit.
        self.semaphore.0.grant(state);
    }
}

/// A share of the capacity, released when it is dropped.
#[derive(Debug)]
pub struct Permit {
    semaphore: FairSemaphore,
    claimant: Claimant,
    weight: u64,
}

impl Permit {
    /// Changes its weight without waiting, even beyond the semaphore's capacity.
    pub fn set_weight(&mut self, weight: u64) {
        let before = mem::replace(&mut self.weight, weight);
        if weight < before {
            self.semaphore.release(self.claimant, before - weight);
        } else {
            let mut state = self.semaphore.0.state.lock();
            state.used.add(self.claimant, weight - before);
            // Its holder may have become large enough to be left out of what others wait for.
            self.semaphore.0.grant(state);
        }
    }

    /// Whether neither the capacity nor the share of its principal is exceeded.
    pub fn is_within_share(&self) -> bool {
        let shared = &self.semaphore.0;
        shared.capacity(&shared.state.lock()).is_within_share(self.claimant)
    }

    /// Whether its claimant would get a light permit now, if it did not have this one.
    pub fn would_be_granted(&self) -> bool {
        let shared = &self.semaphore.0;
        let mut state = shared.state.lock();
        state.used.remove(self.claimant, self.weight);
        let verdict = shared.judge(&state, self.claimant, 1);
        state.used.add(self.claimant, self.weight);
        verdict == Verdict::Free
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.semaphore.release(self.claimant, self.weight);
    }
}
