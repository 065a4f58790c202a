//! Who gets a slot, who waits and who is closed.

use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::advance;

use super::*;
use crate::{CallReporting, ClientInfo, TransportLimits, metrics::TransportMetrics};

const HOST: [u8; 4] = [10, 0, 0, 1];

struct Port {
    transport: Arc<ClientTransport>,
    slots: Arc<ConnectionSlots>,
}

struct Client {
    slot: ConnectionSlot,
    connection: Arc<ClientConnection>,
}

impl Port {
    fn new(connections_max: usize, connections_of_address_max: usize, is_divided: bool) -> Self {
        let limits =
            TransportLimits { connections_max, connections_of_address_max, ..<_>::default() };
        let transport =
            ClientTransport::new(limits, CallReporting::default(), TransportMetrics::default());
        transport.division().set(is_divided);
        let transport = Arc::new(transport);
        Self { slots: ConnectionSlots::new(&transport), transport }
    }

    /// A connection that has sent nothing. `None`: it is refused, or not accepted yet.
    fn silent(&self, host: [u8; 4]) -> Option<Client> {
        let slot = self.slots.take(Some(host.into())).now_or_never()??;
        let info = ClientInfo { remote: Some((host, 1).into()), ..ClientInfo::default() };
        Some(Client { slot, connection: self.transport.connect(info) })
    }

    /// A connection with an open request of `user`.
    fn busy(&self, user: &str) -> Client {
        let client = self.silent(HOST).unwrap();
        client.ask(user);
        client
    }

    fn idle(&self, user: &str) -> Client {
        let client = self.busy(user);
        client.slot.set_busy(false);
        client
    }

    fn many(&self, count: usize, open: fn(&Self, &str) -> Client, user: &str) -> Vec<Client> {
        (0..count).map(|_| open(self, user)).collect()
    }

    fn probe(&self) -> Client {
        let client = self.silent(HOST).unwrap();
        client.slot.exempt();
        client
    }
}

impl Client {
    /// Sends a request. Returns whether it runs.
    fn ask(&self, user: &str) -> bool {
        self.connection.owner.note_certificate(Principal::user(user, user == "root"));
        self.slot.begin_request(&self.connection) || self.slot.admit(&self.connection).is_none()
    }

    fn is_served(&self) -> bool {
        *self.slot.state.is_admitted.borrow()
    }
}

/// The positions of the evicted clients.
fn evicted(clients: &[Client]) -> Vec<usize> {
    (0..).zip(clients).filter(|(_, it)| it.slot.is_evicted()).map(|(at, _)| at).collect()
}

#[tokio::test(start_paused = true)]
async fn lone_principal_has_all_slots_and_then_waits_for_a_free_one() {
    let port = Port::new(4, 0, false);
    let mut red = port.many(6, Port::idle, "red");
    let served = |clients: &[Client]| clients.iter().map(Client::is_served).collect::<Vec<_>>();
    assert_eq!(served(&red), [true, true, true, true, false, false]);
    let mut wait = Box::pin(red[4].slot.admit(&red[4].connection).unwrap());
    assert!(wait.as_mut().now_or_never().is_none());
    red.remove(0);
    wait.await;
    assert_eq!(served(&red), [true, true, true, true, false]);
    assert!(red[3].slot.begin_request(&red[3].connection), "it takes no lock");
    assert_eq!(evicted(&red), []);
    port.transport.metrics.limit_hits.feed(["connections"], |hits| assert_eq!(hits.get(), 2));
}

#[tokio::test(start_paused = true)]
async fn guest_takes_an_idle_slot_of_the_largest_principal_and_then_its_newest() {
    let port = Port::new(8, 0, false);
    let green = port.many(2, Port::idle, "green");
    let red = port.many(6, Port::busy, "red");
    red[2].slot.set_busy(false);
    let mut blue = vec![port.busy("blue")];
    assert_eq!(evicted(&red), [2]);
    blue.extend(port.many(3, Port::busy, "blue"));
    assert_eq!((evicted(&red), evicted(&green)), (vec![2, 4, 5], vec![]));
    assert!(blue[..3].iter().all(Client::is_served));
    assert!(!blue[3].is_served(), "it has as many as the largest");
    assert!(!red[2].ask("red"), "an evicted connection runs no request");
    red[2].slot.evicted().await;
}

#[tokio::test(start_paused = true)]
async fn free_slot_goes_to_the_waiting_guest_of_the_smallest_principal() {
    let port = Port::new(3, 0, false);
    let mut held = port.many(3, Port::busy, "root");
    let _silent = port.silent([10, 0, 0, 2]);
    let waiting = ["red", "red", "blue"].map(|user| port.busy(user));
    held.truncate(1);
    assert_eq!(waiting.each_ref().map(Client::is_served), [true, false, true]);
}

#[tokio::test(start_paused = true)]
async fn tenant_holds_only_as_many_slots_as_stay_free() {
    let port = Port::new(16, 0, true);
    let red = port.many(10, Port::busy, "red");
    assert_eq!(evicted(&red), [8, 9]);
    red[3].slot.set_busy(false);
    let newer = port.busy("red");
    assert!(newer.is_served() && red[3].slot.is_evicted(), "a leak loses its idle connections");
    let blue = port.many(4, Port::busy, "blue");
    assert_eq!((evicted(&blue), evicted(&red)), (vec![], vec![3, 8, 9]));
    let fifth = port.busy("blue");
    assert!(fifth.is_served() && newer.slot.is_evicted(), "the largest makes room");
    let root = port.many(4, Port::busy, "root");
    assert!(root.iter().all(Client::is_served), "root has no share");
    assert_eq!(evicted(&red), [3, 8, 9]);
}

#[tokio::test(start_paused = true)]
async fn first_connection_of_a_tenant_waits_if_no_principal_has_more() {
    let port = Port::new(2, 0, true);
    let clients = ["red", "blue", "green"].map(|user| port.idle(user));
    assert_eq!(clients.each_ref().map(Client::is_served), [true, true, false]);
    assert_eq!(evicted(&clients), []);
}

#[tokio::test(start_paused = true)]
async fn root_is_served_as_a_guest_and_takes_slots_only_when_guests_are_many() {
    let port = Port::new(4, 0, false);
    let red = port.many(4, Port::idle, "red");
    let mut root = port.many(GUESTS_MAX / 2, Port::busy, "root");
    assert_eq!(evicted(&red), []);
    root.extend(port.many(3, Port::busy, "root"));
    assert_eq!(evicted(&red), [0, 1]);
    assert!(root.iter().all(Client::is_served));
}

#[tokio::test(start_paused = true)]
async fn root_loses_only_idle_connections_and_a_guest_notices_one() {
    let port = Port::new(3, 0, true);
    let root = port.many(3, Port::busy, "root");
    let blue = port.busy("blue");
    assert!(!blue.is_served());
    root[1].slot.set_busy(false);
    timeout(2 * GRACE, blue.slot.evicted()).await.unwrap_err();
    assert!(blue.is_served());
    assert_eq!(evicted(&root), [1]);
}

#[tokio::test(start_paused = true)]
async fn connection_that_changes_its_principal_is_charged_anew() {
    let port = Port::new(4, 0, true);
    let _red = port.many(2, Port::busy, "red");
    let turncoat = port.busy("blue");
    assert!(turncoat.ask("blue") && !turncoat.ask("red") && turncoat.slot.is_evicted());
}

#[tokio::test(start_paused = true)]
async fn silent_connections_yield_their_slots_after_a_grace_or_to_a_tenant() {
    for is_divided in [false, true] {
        let port = Port::new(3, 0, is_divided);
        let silent = [(); 3].map(|()| port.silent(HOST).unwrap());
        let blue = port.busy("blue");
        assert_eq!(blue.is_served(), is_divided);
        timeout(2 * GRACE, blue.slot.evicted()).await.unwrap_err();
        assert!(blue.is_served());
        assert_eq!(evicted(&silent), [0]);
    }
}

#[tokio::test(start_paused = true)]
async fn full_server_closes_the_least_entitled_for_each_arrival() {
    let port = Port::new(2, 0, false);
    let holders = ["red", "blue"].map(|user| port.idle(user));
    let mut guests = port.many(GUESTS_MAX - 7, Port::busy, "root");
    guests[1].slot.set_busy(false);
    // They are closed in the reverse of this order.
    guests.push(port.probe());
    guests[GUESTS_MAX - 7].slot.set_busy(true);
    guests.extend([port.silent([10, 0, 0, 2]).unwrap(), port.probe()]);
    guests.extend(["green", "green", "red", "red"].map(|user| port.busy(user)));
    assert!(port.silent(HOST).is_none() && evicted(&guests).is_empty(), "a burst may pass");
    let mut newer = Vec::new();
    for expected in (GUESTS_MAX - 7..GUESTS_MAX).rev().chain([1]) {
        advance(GRACE).await;
        assert!(port.silent(HOST).is_none() && port.silent(HOST).is_none());
        assert_eq!(evicted(&guests), [expected], "one at a time");
        guests.remove(expected);
        newer.push(port.busy("root"));
    }
    assert_eq!((evicted(&holders), evicted(&newer)), (vec![], vec![]));
}

#[tokio::test(start_paused = true)]
async fn new_guests_keep_their_grace_at_a_server_that_has_long_been_full() {
    let opens: [fn(&Port) -> Client; 2] = [Port::probe, |port| port.silent(HOST).unwrap()];
    for open in opens {
        let port = Port::new(1, 0, false);
        let _holder = port.busy("red");
        let first = port.probe();
        advance(GRACE).await;
        let mut guests: Vec<_> = (1..GUESTS_MAX).map(|_| open(&port)).collect();
        drop(first);
        guests.push(open(&port));
        assert!(port.silent(HOST).is_none() && evicted(&guests).is_empty());
        let arrival = timeout(Duration::from_secs(9), port.slots.take(None));
        let first_leaves = async {
            guests[0].slot.evicted().await;
            guests.remove(0);
        };
        assert!(tokio::join!(arrival, first_leaves).0.unwrap().is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn listener_goes_on_as_soon_as_a_guest_waits_and_is_closed() {
    let port = Port::new(1, 0, false);
    let _holder = port.busy("red");
    let first = port.probe();
    advance(GRACE).await;
    let mut guests: Vec<_> = (1..GUESTS_MAX).map(|_| port.probe()).collect();
    drop(first);
    guests.push(port.probe());
    let mut arrival = Box::pin(port.slots.take(None));
    assert!(arrival.as_mut().now_or_never().is_none());
    assert!(!guests[3].ask("red"));
    assert!(arrival.as_mut().now_or_never().is_none());
    assert_eq!(evicted(&guests), [3]);
    guests.remove(3);
    assert!(arrival.now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn each_burst_gets_its_grace() {
    let port = Port::new(1, 0, false);
    let _holder = port.busy("red");
    for _ in 0..2 {
        let guests = port.many(GUESTS_MAX, Port::busy, "red");
        assert!(port.silent(HOST).is_none() && evicted(&guests).is_empty());
        advance(GRACE).await;
    }
}

#[tokio::test(start_paused = true)]
async fn full_address_refuses_or_among_tenants_closes_a_connection_of_its_largest() {
    for is_divided in [false, true] {
        let port = Port::new(100, 3, is_divided);
        let mut clients = Vec::from(["blue", "red", "red"].map(|user| port.idle(user)));
        let fourth = port.silent(HOST);
        assert_eq!(fourth.is_some(), is_divided);
        assert_eq!(evicted(&clients), if is_divided { vec![1] } else { vec![] });
        assert!(port.silent([10, 0, 0, 2]).is_some());
        assert_eq!(port.transport.metrics.connections_refused.get(), 1);
        clients.pop();
        let third = port.silent(HOST);
        assert!(third.is_some() && !clients[0].slot.is_evicted());
        assert_eq!(port.transport.metrics.connections_refused.get(), 1);
        assert_eq!(port.silent(HOST).is_some(), is_divided, "the others still count");
    }
}
