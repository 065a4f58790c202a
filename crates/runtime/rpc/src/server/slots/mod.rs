//! Limits on the number of connections: in total, and per IP address (CVE-2020-7219).
//!
//! A connection's principal is known only from its first request, so a connection takes a slot only
//! with the first request that needs one. Probes and logins need none. Until then it is a
//! *newcomer*, and a full server still accepts a few newcomers to learn whose they are:
//!
//! - A newcomer that finds no free slot takes one of the largest principal.
//! - If its own principal is the largest, it is a *guest*, whose requests wait for a free slot. Root
//!   is served as a guest too.
//! - When the server has been full for a while, one connection is closed for each that arrives, so
//!   that the listen backlog keeps moving.
//!
//! In a cluster that is [divided](crate::admission::Division), a principal may also hold only as
//! many slots as stay free. [`table`] makes these decisions.

mod group;
#[cfg(test)]
mod model;
mod relay;
mod table;
#[cfg(test)]
mod tests;

use std::{
    future::{pending, poll_fn},
    mem,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Poll, Waker},
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};

pub use self::relay::RelaySlots;
use self::table::{Arrival, GRACE, Table};
use crate::{ClientConnection, ClientTransport, admission::Principal};

/// The connections that a server accepts beyond its slots, to learn their principals. Each takes a descriptor.
pub const GUESTS_MAX: usize = 16;

/// No principal has this [key](key_of).
const NOT_ADMITTED: u64 = 2;

/// The slots of all listeners together.
#[derive(Debug)]
pub(super) struct ConnectionSlots {
    table: Mutex<Table>,
    /// Tells the listeners that a connection has closed, or has begun to wait and may be closed.
    changed: Notify,
}

/// The slot of one connection, or its place without one, until it is dropped.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    slots: Arc<ConnectionSlots>,
    id: u64,
    state: Arc<SlotState>,
}

/// The state that a connection's task shares with the table.
#[derive(Debug)]
struct SlotState {
    /// Whether it has an open request.
    is_busy: AtomicBool,
    is_evicted: AtomicBool,
    /// The key of the principal whose requests were last admitted, so that more take no lock.
    admitted_key: AtomicU64,
    /// Whether its requests may run.
    is_admitted: watch::Sender<bool>,
    /// Wakes its task on eviction.
    waker: Mutex<Option<Waker>>,
}

impl ConnectionSlots {
    pub(super) fn new(transport: &Arc<ClientTransport>) -> Arc<Self> {
        let table = Mutex::new(Table::new(Arc::clone(transport)));
        Arc::new(Self { table, changed: Notify::new() })
    }

    /// Waits until there is room for a connection that was just accepted. `None`: its address has
    /// too many.
    pub(super) async fn take(self: &Arc<Self>, address: Option<IpAddr>) -> Option<ConnectionSlot> {
        loop {
            let changed = self.changed.notified();
            let arrival = self.table.lock().arrive(address, Instant::now());
            match arrival {
                Arrival::Taken(id, state) => {
                    return Some(ConnectionSlot { slots: Arc::clone(self), id, state });
                }
                Arrival::Refused => return None,
                // Time alone can make room too, when a connection's grace ends.
                Arrival::Waits => drop(timeout(GRACE / 4, changed).await),
            }
        }
    }
}

impl ConnectionSlot {
    /// Charges the slot to the present principal of `connection`.
    pub(super) fn charge(&self, connection: &ClientConnection) {
        self.slots.table.lock().charge(self.id, connection);
    }

    /// Notes a request. Returns whether it may run without a call of [`Self::admit`].
    #[inline]
    pub(super) fn begin_request(&self, connection: &ClientConnection) -> bool {
        self.set_busy(true);
        self.state.admits(connection.principal())
    }

    /// Decides on a request of `connection` that needs a slot. If it must wait, returns that wait,
    /// which never ends if the connection is evicted.
    pub(super) fn admit(
        &self,
        connection: &ClientConnection,
    ) -> Option<impl Future<Output = ()> + Send + use<>> {
        let mut table = self.slots.table.lock();
        table.charge(self.id, connection);
        table.decide(self.id, Instant::now());
        let mut is_admitted = self.state.is_admitted.subscribe();
        if *is_admitted.borrow() {
            return None;
        }
        self.slots.changed.notify_waiters();
        let slots = Arc::clone(&self.slots);
        let id = self.id;
        Some(async move {
            // A guest may become entitled to a slot although no connection closes.
            loop {
                match timeout(GRACE, is_admitted.wait_for(|it| *it)).await.map(|it| it.is_ok()) {
                    Ok(true) => return,
                    Ok(false) => pending::<()>().await,
                    Err(_) => slots.table.lock().decide(id, Instant::now()),
                }
            }
        })
    }

    /// Records whether the connection has an open request. Idle connections are evicted first.
    #[inline]
    pub(super) fn set_busy(&self, is_busy: bool) {
        self.state.is_busy.store(is_busy, Relaxed);
    }

    /// Whether the connection is to be closed.
    #[inline]
    pub(super) fn is_evicted(&self) -> bool {
        self.state.is_evicted.load(Relaxed)
    }

    /// Resolves on eviction. Only for the task that serves the connection.
    ///
    /// It is polled in each turn of its connection, so it registers the task's waker only once.
    pub(super) fn evicted(&self) -> impl Future<Output = ()> {
        let mut is_registered = false;
        poll_fn(move |cx| {
            if !mem::replace(&mut is_registered, true) {
                *self.state.waker.lock() = Some(cx.waker().clone());
            }
            if self.is_evicted() { Poll::Ready(()) } else { Poll::Pending }
        })
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.slots.table.lock().close(self.id);
        self.slots.changed.notify_waiters();
    }
}

impl SlotState {
    fn new() -> Self {
        Self {
            is_busy: false.into(),
            is_evicted: false.into(),
            admitted_key: NOT_ADMITTED.into(),
            is_admitted: watch::Sender::new(false),
            waker: Mutex::default(),
        }
    }

    #[inline]
    fn admits(&self, principal: Principal) -> bool {
        self.admitted_key.load(Relaxed) == key_of(principal)
    }

    /// Lets the requests of `principal` run, or with `None` makes all requests wait.
    fn admit(&self, principal: Option<Principal>) {
        self.admitted_key.store(principal.map_or(NOT_ADMITTED, key_of), Relaxed);
        self.is_admitted.send_replace(principal.is_some());
    }

    fn evict(&self) {
        self.admit(None);
        self.is_evicted.store(true, Relaxed);
        if let Some(waker) = self.waker.lock().take() {
            waker.wake();
        }
    }
}

/// An odd number for each principal.
fn key_of(principal: Principal) -> u64 {
    principal.identity() | 1
}
