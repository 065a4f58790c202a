//! Who gets a slot, who waits and who is closed.

use futures_util::FutureExt;
use tokio::time::advance;

use super::*;
use crate::{CallReporting, ClientInfo, TransportLimits, metrics::TransportMetrics};

const HOST: [u8; 4] = [10, 0, 0, 1];

pub(super) struct Port {
    transport: Arc<ClientTransport>,
    slots: Arc<ConnectionSlots>,
}

pub(super) struct Client {
    pub(super) slot: ConnectionSlot,
    pub(super) connection: Arc<ClientConnection>,
}

impl Port {
    pub(super) fn new(
        connections_max: usize,
        connections_of_address_max: usize,
        is_divided: bool,
    ) -> Self {
        let limits =
            TransportLimits { connections_max, connections_of_address_max, ..<_>::default() };
        let transport =
            ClientTransport::new(limits, CallReporting::default(), TransportMetrics::default());
        transport.division().set(is_divided);
        let transport = Arc::new(transport);
        Self { slots: ConnectionSlots::new(&transport), transport }
    }

    /// A connection that has sent nothing. `None`: it is refused, or not accepted yet.
    pub(super) fn silent(&self, host: [u8; 4]) -> Option<Client> {
        let slot = self.slots.take(Some(host.into())).now_or_never()??;
        let info = ClientInfo { remote: Some((host, 1).into()), ..ClientInfo::default() };
        Some(Client { slot, connection: self.transport.connect(info) })
    }

    pub(super) fn refused(&self) -> u64 {
        self.transport.metrics.connections_refused.get()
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

    /// A connection with an open probe or login.
    fn probe(&self) -> Client {
        let client = self.silent(HOST).unwrap();
        client.slot.set_busy(true);
        client
    }
}

impl Client {
    /// Sends a request. Returns whether it runs.
    pub(super) fn ask(&self, user: &str) -> bool {
        self.connection.owner.note_certificate(Principal::user(user, user == "root"));
        self.slot.begin_request(&self.connection) || self.slot.admit(&self.connection).is_none()
    }

    pub(super) fn is_served(&self) -> bool {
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
    let wait = blue.slot.admit(&blue.connection).unwrap();
    root[1].slot.set_busy(false);
    timeout(2 * GRACE, wait).await.unwrap();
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
async fn connection_that_changes_its_principal_keeps_its_slot_at_a_full_server() {
    let port = Port::new(4, 0, false);
    let red = port.many(4, Port::idle, "red");
    assert!(red[3].ask("blue"));
    assert_eq!(evicted(&red), []);
}

#[tokio::test(start_paused = true)]
async fn newcomers_hold_no_slot_and_shrink_no_share() {
    for (is_divided, served) in [(false, 4), (true, 2)] {
        let port = Port::new(4, 0, is_divided);
        let newcomers = [(); 4].map(|()| port.probe());
        let blue = port.many(5, Port::busy, "blue");
        assert_eq!(blue.iter().filter(|it| it.is_served()).count(), served);
        assert_eq!(evicted(&newcomers), []);
    }
}

#[tokio::test(start_paused = true)]
async fn full_server_closes_the_least_entitled_for_each_arrival() {
    let port = Port::new(2, 0, false);
    let holders = ["red", "blue"].map(|user| port.idle(user));
    let mut guests = port.many(GUESTS_MAX - 7, Port::busy, "root");
    guests[1].slot.set_busy(false);
    // They are closed in the reverse of this order.
    guests.push(port.silent([10, 0, 0, 2]).unwrap());
    guests.extend(["green", "green", "green", "green", "red", "red"].map(|user| port.busy(user)));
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
async fn newcomers_keep_their_grace_at_a_server_that_has_long_been_full() {
    for (is_busy, graces) in [(false, 1), (true, 2)] {
        let port = Port::new(1, 0, false);
        let _holder = port.busy("red");
        let root = port.idle("root");
        advance(GRACE).await;
        let mut newcomers: Vec<_> = (1..GUESTS_MAX).map(|_| port.probe()).collect();
        for newcomer in &newcomers {
            newcomer.slot.set_busy(is_busy);
        }
        let began = Instant::now();
        let first_leaves = async {
            newcomers[0].slot.evicted().await;
            newcomers.remove(0);
        };
        assert!(tokio::join!(port.slots.take(None), first_leaves).0.is_some());
        assert_eq!(began.elapsed(), graces * GRACE);
        assert!(!root.slot.is_evicted());
    }
}

#[tokio::test(start_paused = true)]
async fn newcomers_get_the_room_of_the_largest_principal_but_without_tenants_only_if_idle() {
    for (is_divided, busy, kept) in [(false, 0, 28), (false, 35, 35), (true, 35, 28)] {
        let port = Port::new(40, 0, false);
        let mut red = port.many(40, Port::idle, "red");
        for client in &red[..busy] {
            client.slot.set_busy(true);
        }
        port.transport.division().set(is_divided);
        let first = port.probe();
        advance(GRACE).await;
        let mut newcomers = port.many(2, |port, _| port.probe(), "");
        drop(first);
        for _ in 0..100 {
            newcomers.extend(port.silent(HOST));
            red.retain(|it| !it.slot.is_evicted());
        }
        assert_eq!((red.len(), evicted(&newcomers)), (kept, vec![]));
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
        advance(GRACE).await;
        let guests = port.many(GUESTS_MAX, Port::busy, "red");
        assert!(port.silent(HOST).is_none() && evicted(&guests).is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn full_address_closes_a_connection_of_its_largest_or_else_refuses() {
    for (is_divided, is_busy) in [(false, false), (false, true), (true, true)] {
        let port = Port::new(100, 3, is_divided);
        let mut clients = Vec::from(["blue", "red", "red"].map(|user| port.idle(user)));
        for client in &clients {
            client.slot.set_busy(is_busy);
        }
        let fourth = port.silent(HOST);
        let expected = if is_divided { vec![2] } else { Vec::from_iter((!is_busy).then_some(1)) };
        assert_eq!((fourth.is_none(), evicted(&clients)), (expected.is_empty(), expected));
        assert!(port.silent([10, 0, 0, 2]).is_some());
        assert_eq!(port.refused(), 1);
        clients.truncate(1);
        let newer = [port.silent(HOST).unwrap(), fourth.or_else(|| port.silent(HOST)).unwrap()];
        assert_eq!(port.refused(), 1);
        assert!(port.silent(HOST).is_none(), "the others still count, and have their grace");
        advance(GRACE).await;
        assert!(port.silent(HOST).is_some() && evicted(&newer).len() == 1);
        assert_eq!(evicted(&clients), []);
    }
}
