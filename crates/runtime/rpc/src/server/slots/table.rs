//! The open connections by principal, and the choice of those that wait or are closed.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::Instant;

use super::{GUESTS_MAX, SlotState};
use crate::{
    ClientConnection, ClientTransport,
    activity::ClientActivity,
    admission::{Principal, may_hold},
    server::listen::LogThrottle,
};

/// The time that a new connection has for its first request, and that a burst of connections has to
/// pass, before a full server closes any of them.
pub(super) const GRACE: Duration = Duration::from_millis(500);

/// The open connections. A higher id is a newer connection.
#[derive(Debug)]
pub(super) struct Table {
    transport: Arc<ClientTransport>,
    next_id: u64,
    /// All that are not evicted. Each is in either `holders` or `guests`.
    entries: BTreeMap<u64, Entry>,
    /// The number of evicted connections whose sockets are still open.
    closing: usize,
    /// Those that have a slot. Invariant: there are guests only while all slots are taken.
    holders: Group,
    guests: BTreeSet<u64>,
    /// Since when there have been guests.
    full_since: Option<Instant>,
    /// Those at [`Stage::Silent`].
    silent: Group,
    /// Invariant: no group is empty.
    by_address: BTreeMap<IpAddr, Group>,
    warnings: LogThrottle,
}

#[derive(Debug)]
struct Entry {
    principal: Principal,
    address: Option<IpAddr>,
    /// Has the name of its user; `None` until its protocol is known.
    activity: Option<Arc<ClientActivity>>,
    opened_at: Instant,
    stage: Stage,
    state: Arc<SlotState>,
}

/// How far a connection has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// It has sent no request.
    Silent,
    /// No request of its present principal has needed a slot.
    Undecided,
    /// It is a guest whose requests wait.
    Waiting,
    /// Its requests run.
    Admitted,
}

/// The outcome for a connection that was just accepted.
#[derive(Debug)]
pub(super) enum Arrival {
    /// It has a slot, or is a guest.
    Taken(u64, Arc<SlotState>),
    /// Its address has too many connections.
    Refused,
    /// There is no room yet.
    Waits,
}

/// Connections by the identity of their principal.
#[derive(Debug, Default)]
struct Group {
    /// Invariant: no set is empty.
    ids: BTreeMap<u64, BTreeSet<u64>>,
    len: usize,
}

impl Table {
    pub(super) fn new(transport: Arc<ClientTransport>) -> Self {
        Self {
            transport,
            next_id: 0,
            entries: BTreeMap::new(),
            closing: 0,
            holders: Group::default(),
            guests: BTreeSet::new(),
            full_since: None,
            silent: Group::default(),
            by_address: BTreeMap::new(),
            warnings: LogThrottle::default(),
        }
    }

    /// Decides on a new connection, which is charged to its address.
    pub(super) fn arrive(&mut self, address: Option<IpAddr>, now: Instant) -> Arrival {
        let limits = self.transport.limits;
        let neighbours = address.and_then(|address| self.by_address.get(&address));
        let mut displaced = None;
        if let Some(full) =
            neighbours.filter(|it| (1..=it.len).contains(&limits.connections_of_address_max))
        {
            // Tenants may share an address, and the newcomer may be any of them.
            displaced = self.victim(full.largest(), now).filter(|_| self.is_divided());
            if displaced.is_none() {
                self.transport.metrics.connections_refused.increment();
                return Arrival::Refused;
            }
        }
        if self.entries.len() + self.closing >= limits.connections_max.saturating_add(GUESTS_MAX) {
            if self.closing == 0
                && let Some(id) = self.least_entitled(now)
            {
                self.evict(id, Limit::Total, now);
                self.fill_slots();
            }
            return Arrival::Waits;
        }
        if let Some(id) = displaced {
            self.evict(id, Limit::Address, now);
        }
        let id = self.next_id;
        self.next_id += 1;
        let principal = address.map(Principal::address).unwrap_or_default();
        let state = Arc::new(SlotState::new());
        let entry = Entry {
            principal,
            address,
            activity: None,
            opened_at: now,
            stage: Stage::Silent,
            state: Arc::clone(&state),
        };
        self.entries.insert(id, entry);
        self.silent.insert(principal, id);
        if let Some(address) = address {
            self.by_address.entry(address).or_default().insert(principal, id);
        }
        self.guests.insert(id);
        self.full_since.get_or_insert(now);
        self.fill_slots();
        Arrival::Taken(id, state)
    }

    /// Charges the connection `id` to the present principal of `connection`.
    pub(super) fn charge(&mut self, id: u64, connection: &ClientConnection) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.activity.get_or_insert_with(|| Arc::clone(&connection.activity));
        let principal = connection.principal();
        let before = std::mem::replace(&mut entry.principal, principal);
        if before == principal {
            return;
        }
        if entry.stage != Stage::Silent {
            entry.stage = Stage::Undecided;
        }
        let of_address = entry.address.and_then(|address| self.by_address.get_mut(&address));
        for group in [&mut self.holders, &mut self.silent].into_iter().chain(of_address) {
            if group.remove(before, id) {
                group.insert(principal, id);
            }
        }
    }

    /// Notes a request that needs no slot.
    pub(super) fn exempt(&mut self, id: u64) {
        if let Some(entry) = self.entries.get_mut(&id)
            && self.silent.remove(entry.principal, id)
        {
            entry.stage = Stage::Undecided;
        }
    }

    /// Notes any other request. The first of a principal decides on its connection.
    pub(super) fn request(&mut self, id: u64, now: Instant) {
        self.exempt(id);
        if self.entries.get(&id).is_some_and(|entry| entry.stage == Stage::Undecided) {
            self.decide(id, now);
        }
    }

    /// Decides again on a guest that waits.
    pub(super) fn retry(&mut self, id: u64, now: Instant) {
        if self.entries.get(&id).is_some_and(|entry| entry.stage == Stage::Waiting) {
            self.decide(id, now);
        }
    }

    /// Notes that a connection's socket is closed.
    pub(super) fn close(&mut self, id: u64) {
        if self.remove(id).is_none() {
            self.closing -= 1;
        }
        self.fill_slots();
    }

    /// Admits a connection, evicts it, or lets it wait.
    fn decide(&mut self, id: u64, now: Instant) {
        let Some(principal) = self.entries.get(&id).map(|entry| entry.principal) else { return };
        let is_guest = self.guests.contains(&id);
        // The counts leave this connection out.
        let own = usize::from(!is_guest);
        let held = self.holders.count(principal) - own;
        let free = self.transport.limits.connections_max - (self.holders.len - own);
        let is_over_share = self.is_divided()
            && !principal.is_root()
            && held > 0
            && !may_hold(held as u64, free as u64);
        // Root is served as a guest too, so a few of its connections displace no other.
        let needs_slot = is_guest && (!principal.is_root() || self.guests.len() > GUESTS_MAX / 2);
        if needs_slot || is_over_share {
            let larger = self.holders.largest().filter(|ids| ids.len() > held + 1);
            let own_idle = || self.oldest_idle(self.holders.of(principal)?, now);
            let victim = self.victim(larger, now).or_else(|| is_over_share.then(own_idle)?);
            match victim {
                Some(victim) => {
                    self.evict(victim, Limit::Total, now);
                    if is_guest {
                        self.give_slot(id);
                    }
                }
                None if is_over_share => self.evict(id, Limit::Total, now),
                None if principal.is_root() => {}
                None => return self.let_wait(id, now),
            }
        }
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.admit();
        }
        self.fill_slots();
    }

    fn let_wait(&mut self, id: u64, now: Instant) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.state.admit(None);
        if std::mem::replace(&mut entry.stage, Stage::Waiting) != Stage::Waiting
            && let Some(&largest) = self.holders.largest().and_then(BTreeSet::first)
        {
            self.report(largest, Limit::Total, "a new connection waits", now);
        }
    }

    /// The connection of one principal's `ids` that is closed first: the oldest idle one, or else
    /// the newest. Root loses no open request.
    fn victim(&self, ids: Option<&BTreeSet<u64>>, now: Instant) -> Option<u64> {
        let ids = ids?;
        self.oldest_idle(ids, now).or_else(|| {
            let mut newest_first = self.closable(ids, now).rev();
            newest_first.find(|(_, entry)| !entry.principal.is_root()).map(|(id, _)| id)
        })
    }

    fn oldest_idle(&self, ids: &BTreeSet<u64>, now: Instant) -> Option<u64> {
        self.closable(ids, now).find(|(_, entry)| !entry.is_busy()).map(|(id, _)| id)
    }

    /// Without tenants, a new connection first gets the time to show its principal.
    fn closable<'a>(
        &'a self,
        ids: &'a BTreeSet<u64>,
        now: Instant,
    ) -> impl DoubleEndedIterator<Item = (u64, &'a Entry)> {
        let is_divided = self.is_divided();
        self.entries_of(ids)
            .filter(move |(_, it)| is_divided || it.stage != Stage::Silent || it.is_past_grace(now))
    }

    /// The connection that is closed when there is no room for another guest.
    fn least_entitled(&self, now: Instant) -> Option<u64> {
        self.full_since.filter(|since| now >= *since + GRACE)?;
        let guests = || self.entries_of(&self.guests);
        let waiting = guests().filter(|(_, it)| it.stage == Stage::Waiting);
        let is_done = |it: &Entry| it.stage == Stage::Undecided && !it.is_busy();
        let (id, _) = if let Some(waiting) =
            waiting.max_by_key(|(_, it)| self.holders.count(it.principal))
        {
            waiting
        } else if let Some(done) = guests().find(|(_, it)| is_done(it) && it.is_past_grace(now)) {
            done
        } else if let Some(silent) = self.silent.largest() {
            self.entries_of(silent).next().filter(|(_, it)| it.is_past_grace(now))?
        } else {
            let served = guests().filter(|(_, it)| it.is_past_grace(now));
            served.min_by_key(|(_, it)| (it.principal.is_root(), it.is_busy()))?
        };
        Some(id)
    }

    /// Gives the free slots to guests: first to those that wait, and to the smallest principal.
    fn fill_slots(&mut self) {
        while self.holders.len < self.transport.limits.connections_max
            && let Some((id, _)) = self.entries_of(&self.guests).min_by_key(|(_, it)| {
                (it.stage != Stage::Waiting, self.holders.count(it.principal))
            })
        {
            self.give_slot(id);
        }
        if self.guests.is_empty() {
            self.full_since = None;
        }
    }

    fn give_slot(&mut self, id: u64) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        self.guests.remove(&id);
        self.holders.insert(entry.principal, id);
        entry.state.is_guest.store(false, Relaxed);
        if entry.stage == Stage::Waiting {
            entry.admit();
        }
    }

    /// The connection's slot is free at once, and its descriptor when its task has run.
    fn evict(&mut self, id: u64, limit: Limit, now: Instant) {
        self.report(id, limit, "closed a connection", now);
        if let Some(entry) = self.remove(id) {
            self.closing += 1;
            entry.state.evict();
        }
    }

    fn remove(&mut self, id: u64) -> Option<Entry> {
        let entry = self.entries.remove(&id)?;
        self.guests.remove(&id);
        self.holders.remove(entry.principal, id);
        self.silent.remove(entry.principal, id);
        if let Some(address) = entry.address
            && let Some(group) = self.by_address.get_mut(&address)
        {
            group.remove(entry.principal, id);
            if group.len == 0 {
                self.by_address.remove(&address);
            }
        }
        Some(entry)
    }

    /// Counts that `limit` was reached, and warns of the principal of the connection `id`.
    fn report(&mut self, id: u64, limit: Limit, outcome: &str, now: Instant) {
        let metrics = &self.transport.metrics;
        let flag = match limit {
            Limit::Total => {
                metrics.hit("connections");
                "--max-connections"
            }
            Limit::Address => {
                metrics.connections_refused.increment();
                "--max-connections-per-address"
            }
        };
        if let Some(entry) = self.entries.get(&id)
            && let Some(count) = self.warnings.due_count(now)
        {
            tracing::warn!(
                user = entry.user().as_deref(),
                address = entry.address.map(tracing::field::display),
                connections = self.holders.count(entry.principal),
                count,
                limit = flag,
                outcome,
                "a client holds too many connections: have it close some, or raise the limit"
            );
        }
    }

    fn entries_of<'a>(
        &'a self,
        ids: &'a BTreeSet<u64>,
    ) -> impl DoubleEndedIterator<Item = (u64, &'a Entry)> {
        ids.iter().filter_map(|id| Some((*id, self.entries.get(id)?)))
    }

    fn is_divided(&self) -> bool {
        self.transport.division().is_divided()
    }
}

/// The limit that was reached.
#[derive(Clone, Copy)]
enum Limit {
    Total,
    Address,
}

impl Entry {
    fn admit(&mut self) {
        self.stage = Stage::Admitted;
        self.state.admit(Some(self.principal));
    }

    fn is_busy(&self) -> bool {
        self.state.is_busy.load(Relaxed)
    }

    fn is_past_grace(&self, now: Instant) -> bool {
        now >= self.opened_at + GRACE
    }

    /// The name of its principal, unless that is an address.
    fn user(&self) -> Option<Box<str>> {
        let activity = self.activity.as_ref().filter(|_| self.principal.is_user())?;
        let names = [activity.read(|record| record.user.clone()), activity.common_name.clone()];
        let is_own = |name: &str| Principal::user(name, self.principal.is_root()) == self.principal;
        // A long name is cut, and then matches no principal.
        names.into_iter().min_by_key(|name| (name.is_empty(), !is_own(name)))
    }
}

impl Group {
    fn insert(&mut self, principal: Principal, id: u64) {
        self.ids.entry(principal.identity()).or_default().insert(id);
        self.len += 1;
    }

    /// Returns whether the group had the connection.
    fn remove(&mut self, principal: Principal, id: u64) -> bool {
        let Some(ids) = self.ids.get_mut(&principal.identity()) else { return false };
        let had = ids.remove(&id);
        if ids.is_empty() {
            self.ids.remove(&principal.identity());
        }
        self.len -= usize::from(had);
        had
    }

    fn of(&self, principal: Principal) -> Option<&BTreeSet<u64>> {
        self.ids.get(&principal.identity())
    }

    fn count(&self, principal: Principal) -> usize {
        self.of(principal).map_or(0, BTreeSet::len)
    }

    /// The connections of the principal that has most.
    fn largest(&self) -> Option<&BTreeSet<u64>> {
        self.ids.values().max_by_key(|ids| ids.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClientInfo;

    #[test]
    fn warning_names_the_user_that_a_connection_is_charged_to() {
        let transport = Arc::<ClientTransport>::default();
        let name = |common_name: Option<&str>, tokens: &[&str]| {
            let mut table = Table::new(Arc::clone(&transport));
            table.arrive(None, Instant::now());
            let common_name = common_name.map(Arc::from);
            let connection = transport.connect(ClientInfo { common_name, ..<_>::default() });
            for user in tokens {
                let principal = Principal::user(user, false);
                connection.owner.note_token(Some(principal));
                connection.activity.note_user(user, principal);
            }
            table.charge(0, &connection);
            table.entries[&0].user().map(String::from)
        };
        assert_eq!(name(Some("proxy"), &[]).unwrap(), "proxy");
        assert_eq!(name(Some("proxy"), &["red"]).unwrap(), "red");
        assert_eq!(name(Some("proxy"), &["red", "blue"]).unwrap(), "proxy");
        assert_eq!(name(None, &["red", "blue"]), None);
    }
}
