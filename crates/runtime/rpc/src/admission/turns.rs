//! The order in which waiting requests are served: by principal, then by connection, then by age.
//!
//! Principals take turns by cost. Each is due at a point on a virtual clock, which lies ahead of
//! the last turn by the cost of its next request. So a principal with requests of a tenth of the
//! cost gets ten turns for one, and with equal costs the order is round-robin. The connections of
//! one principal always take turns round-robin.
//!
//! Source: Golestani, "A self-clocked fair queueing scheme for broadband applications", 1994.

use std::collections::BTreeMap;

use super::{Claimant, ClientId, Principal};

/// Identifies a request. Later requests have greater tickets.
pub(super) type Ticket = u64;

/// A request that waits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    pub(super) claimant: Claimant,
    pub(super) ticket: Ticket,
    pub(super) weight: u64,
}

/// The waiting requests of one principal: the weights by connection and ticket.
type Line = Rota<ClientId, BTreeMap<Ticket, u64>>;

/// The requests that wait. Invariant: every principal and connection in it has a request.
#[derive(Default)]
pub(super) struct Turns {
    lines: Rota<Principal, Line>,
    /// Whether every request costs the same. Otherwise its cost is its weight.
    ignores_weight: bool,
}

impl Turns {
    pub(super) fn new(ignores_weight: bool) -> Self {
        Self { ignores_weight, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lines.members.is_empty()
    }

    /// Whether a request of `principal` waits.
    pub(super) fn has(&self, principal: Principal) -> bool {
        self.lines.members.contains_key(&principal)
    }

    pub(super) fn push(&mut self, Request { claimant, ticket, weight }: Request) {
        let line = self.lines.join(claimant.principal, self.cost(weight));
        line.join(claimant.connection, 1).insert(ticket, weight);
    }

    /// The principals in their order, each with the oldest request of each of its connections.
    pub(super) fn heads(&self) -> impl Iterator<Item = (Principal, impl Iterator<Item = Request>)> {
        self.lines.iter().map(|(principal, line)| (principal, heads(principal, line)))
    }

    /// Removes a request. If it `is_served`, its principal and its connection have had their turn.
    pub(super) fn remove(&mut self, claimant: Claimant, ticket: Ticket, is_served: bool) {
        let Claimant { connection, principal } = claimant;
        let Some(line) = self.lines.get_mut(principal) else { return };
        let Some(tickets) = line.get_mut(connection) else { return };
        tickets.remove(&ticket);
        let next_cost = (!tickets.is_empty()).then_some(1);
        line.update(connection, is_served, next_cost);
        let next = heads(principal, line).next();
        self.lines.update(principal, is_served, next.map(|next| self.cost(next.weight)));
    }

    fn cost(&self, weight: u64) -> u64 {
        if self.ignores_weight { 1 } else { weight.max(1) }
    }
}

fn heads(principal: Principal, line: &Line) -> impl Iterator<Item = Request> {
    line.iter().filter_map(move |(connection, tickets)| {
        let (&ticket, &weight) = tickets.first_key_value()?;
        Some(Request { claimant: Claimant { connection, principal }, ticket, weight })
    })
}

/// The time at which a member is due, and a number that orders those with equal times.
type Place = (u64, u64);

/// Members `K` in the order of their turns, each with its requests `V`.
#[derive(Default)]
struct Rota<K, V> {
    /// The latest time at which a member that was served had been due.
    clock: u64,
    places_given: u64,
    order: BTreeMap<Place, K>,
    members: BTreeMap<K, (Place, V)>,
}

impl<K: Copy + Ord, V: Default> Rota<K, V> {
    /// The requests of `key`. A new member is due after `cost`.
    fn join(&mut self, key: K, cost: u64) -> &mut V {
        let (_, requests) = self.members.entry(key).or_insert_with(|| {
            self.places_given += 1;
            let place = (self.clock.saturating_add(cost), self.places_given);
            self.order.insert(place, key);
            (place, V::default())
        });
        requests
    }

    fn get_mut(&mut self, key: K) -> Option<&mut V> {
        self.members.get_mut(&key).map(|(_, requests)| requests)
    }

    fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        self.order.values().filter_map(|key| Some((*key, &self.members.get(key)?.1)))
    }

    /// Moves a member that has lost a request. `next_cost` is `None` if that was its last.
    fn update(&mut self, key: K, is_served: bool, next_cost: Option<u64>) {
        let Some((place, _)) = self.members.get_mut(&key) else { return };
        if is_served {
            self.clock = self.clock.max(place.0);
        }
        match next_cost {
            None => {
                self.order.remove(place);
                self.members.remove(&key);
            }
            Some(cost) if is_served => {
                self.order.remove(place);
                self.places_given += 1;
                *place = (self.clock.saturating_add(cost), self.places_given);
                self.order.insert(*place, key);
            }
            Some(_) => {}
        }
    }
}
