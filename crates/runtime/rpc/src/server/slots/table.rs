//! The open connections by principal, and the choice of those that wait or are closed.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::Instant;

use super::{
    GUESTS_MAX, SlotState,
    group::{Group, Ids},
};
use crate::{
    ClientConnection, ClientTransport,
    activity::ClientActivity,
    admission::{Principal, may_hold},
    server::listen::LogThrottle,
};

/// The time that a newcomer has for its first request, and that a burst of connections has to pass,
/// before a full server closes any of them. A newcomer with an open login or probe has twice this.
pub(super) const GRACE: Duration = Duration::from_millis(500);

/// The open connections. A higher id is a newer connection.
#[derive(Debug)]
pub(super) struct Table {
    transport: Arc<ClientTransport>,
    next_id: u64,
    /// All that are not evicted.
    entries: BTreeMap<u64, Entry>,
    /// The number of evicted connections whose sockets are still open.
    closing: usize,
    /// Since when there have been more connections than slots.
    full_since: Option<Instant>,
    /// Invariant: there are guests only while all slots are taken.
    all: Groups,
    /// Invariant: each address has a connection.
    by_address: BTreeMap<IpAddr, Groups>,
    warnings: LogThrottle,
}

#[derive(Debug)]
struct Entry {
    principal: Principal,
    address: Option<IpAddr>,
    /// Has the name of its user; `None` until its protocol is known.
    activity: Option<Arc<ClientActivity>>,
    opened_at: Instant,
    standing: Standing,
    state: Arc<SlotState>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// None of its requests has needed a slot, so its principal may still be anyone.
    Newcomer,
    /// It has found no slot. Its requests wait, unless they are root's.
    Guest,
    /// It has a slot.
    Holder,
}

/// Connections by their standing.
#[derive(Debug, Default)]
struct Groups {
    newcomers: Group,
    guests: Group,
    holders: Group,
}

/// The outcome for a connection that was just accepted.
#[derive(Debug)]
pub(super) enum Arrival {
    /// It is a newcomer.
    Taken(u64, Arc<SlotState>),
    /// Its address has too many connections.
    Refused,
    /// There is no room yet.
    Waits,
}

impl Table {
    pub(super) fn new(transport: Arc<ClientTransport>) -> Self {
        Self {
            transport,
            next_id: 0,
            entries: BTreeMap::new(),
            closing: 0,
            full_since: None,
            all: Groups::default(),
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
            neighbours.filter(|it| (1..=it.len()).contains(&limits.connections_of_address_max))
        {
            // Users may share an address, and the newcomer may be any of them. It cannot wait, since
            // other addresses would wait behind it.
            displaced = self.yielding(full, now);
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
            self.fill_slots();
        }
        let id = self.next_id;
        self.next_id += 1;
        let state = Arc::new(SlotState::new());
        let entry = Entry {
            principal: address.map_or_default(Principal::address),
            address,
            activity: None,
            opened_at: now,
            standing: Standing::Newcomer,
            state: Arc::clone(&state),
        };
        self.insert(id, entry);
        if self.entries.len() > limits.connections_max {
            self.full_since.get_or_insert(now);
        }
        Arrival::Taken(id, state)
    }

    /// Charges the connection `id` to the present principal of `connection`.
    pub(super) fn charge(&mut self, id: u64, connection: &ClientConnection) {
        self.update(id, |entry| {
            entry.activity.get_or_insert_with(|| Arc::clone(&connection.activity));
            entry.principal = connection.principal();
        });
    }

    /// Notes that a connection's socket is closed.
    pub(super) fn close(&mut self, id: u64) {
        if self.remove(id).is_none() {
            self.closing -= 1;
        }
        if self.entries.len() <= self.transport.limits.connections_max {
            self.full_since = None;
        }
        self.fill_slots();
    }

    /// Decides on a connection that has a request which needs a slot: admits it, evicts it, or lets
    /// it wait. A connection that is admitted for its principal stays so.
    pub(super) fn decide(&mut self, id: u64, now: Instant) {
        let undecided = self.entries.get(&id).filter(|it| !it.state.admits(it.principal));
        let Some(&Entry { principal, standing, .. }) = undecided else { return };
        let Groups { holders, guests, .. } = &self.all;
        // The counts leave this connection out.
        let own = usize::from(standing == Standing::Holder);
        let held = holders.count(principal) - own;
        let free = self.transport.limits.connections_max - (holders.len() - own);
        let is_over_share = self.is_divided()
            && !principal.is_root()
            && held > 0
            && !may_hold(held as u64, free as u64);
        // Root is served as a guest too, so a few of its connections displace no other.
        let needs_slot = free == 0 && (!principal.is_root() || guests.len() >= GUESTS_MAX / 2);
        let mut victim = None;
        if needs_slot || is_over_share {
            let larger = holders.largest().filter(|ids| ids.len() > held + 1);
            let own_idle = || self.oldest_idle(holders.of(principal)?);
            victim = larger.and_then(|ids| self.victim(ids));
            victim = victim.or_else(|| is_over_share.then(own_idle)?);
        }
        match victim {
            Some(victim) => {
                self.evict(victim, Limit::Total, now);
                self.give_slot(id);
            }
            None if is_over_share => self.evict(id, Limit::Total, now),
            None if free > 0 => self.give_slot(id),
            None => self.make_guest(id, now),
        }
        self.fill_slots();
    }

    fn make_guest(&mut self, id: u64, now: Instant) {
        let mut begins_to_wait = false;
        self.update(id, |entry| {
            let is_root = entry.principal.is_root();
            begins_to_wait = !is_root && entry.standing != Standing::Guest;
            entry.standing = Standing::Guest;
            entry.state.admit(is_root.then_some(entry.principal));
        });
        if begins_to_wait && let Some(&largest) = self.all.holders.largest().and_then(Ids::first) {
            self.report(largest, Limit::Total, "a new connection waits", now);
        }
    }

    /// The connection of one principal's `ids` that is closed first: the oldest idle one, or else
    /// the newest. Root loses no open request.
    fn victim(&self, ids: &Ids) -> Option<u64> {
        self.oldest_idle(ids).or_else(|| {
            let mut newest_first = self.entries_of(ids).rev();
            newest_first.find(|(_, entry)| !entry.principal.is_root()).map(|(id, _)| id)
        })
    }

    fn oldest_idle(&self, ids: &Ids) -> Option<u64> {
        self.entries_of(ids).find(|(_, entry)| !entry.is_busy()).map(|(id, _)| id)
    }

    /// The connection of `groups` that makes room for a newcomer.
    ///
    /// Clients that are closed may dial again at once, and all others wait behind them in the listen
    /// backlog. Each newcomer needs its grace, so the backlog moves by as many connections in that
    /// time as there is room for newcomers. Together they therefore get as much room as the largest
    /// principal has. Without tenants, they get it only from idle connections.
    fn yielding(&self, groups: &Groups, now: Instant) -> Option<u64> {
        let Groups { newcomers, holders, .. } = groups;
        let oldest_first = newcomers.largest().into_iter().flat_map(|ids| self.entries_of(ids));
        let mut late = oldest_first.take_while(|(_, it)| it.is_older_than(GRACE, now));
        if let Some((id, _)) =
            late.find(|(_, it)| !it.is_busy() || it.is_older_than(2 * GRACE, now))
        {
            return Some(id);
        }
        let larger = holders.largest().filter(|ids| ids.len() > newcomers.len() + 1)?;
        if self.is_divided() { self.victim(larger) } else { self.oldest_idle(larger) }
    }

    /// The connection that is closed when there is no room for another newcomer.
    fn least_entitled(&self, now: Instant) -> Option<u64> {
        self.full_since.filter(|since| now >= *since + GRACE)?;
        let guests = || self.all.guests.ids().filter_map(|id| Some((id, self.entries.get(&id)?)));
        let waiting = guests().filter(|(_, it)| !it.state.admits(it.principal));
        let waiting = waiting.max_by_key(|(id, it)| (self.all.holders.count(it.principal), *id));
        waiting.map(|(id, _)| id).or_else(|| self.yielding(&self.all, now)).or_else(|| {
            // While there is a newcomer, the end of its grace makes room.
            let served = guests().filter(|_| self.all.newcomers.len() == 0);
            let served = served.filter(|(_, it)| it.is_older_than(GRACE, now));
            served.min_by_key(|(id, it)| (it.is_busy(), *id)).map(|(id, _)| id)
        })
    }

    /// Gives the free slots to guests: first to those that wait, and to the smallest principal.
    fn fill_slots(&mut self) {
        while self.all.holders.len() < self.transport.limits.connections_max
            && let Some(id) = self.all.guests.ids().min_by_key(|id| {
                let principal = self.entries.get(id).map_or_default(|it| it.principal);
                (principal.is_root(), self.all.holders.count(principal), *id)
            })
        {
            self.give_slot(id);
        }
    }

    fn give_slot(&mut self, id: u64) {
        self.update(id, |entry| {
            entry.standing = Standing::Holder;
            entry.state.admit(Some(entry.principal));
        });
    }

    /// The connection's slot is free at once, and its descriptor when its task has run.
    fn evict(&mut self, id: u64, limit: Limit, now: Instant) {
        self.report(id, limit, "closed a connection", now);
        if let Some(entry) = self.remove(id) {
            self.closing += 1;
            entry.state.evict();
        }
    }

    fn update(&mut self, id: u64, change: impl FnOnce(&mut Entry)) {
        if let Some(mut entry) = self.remove(id) {
            change(&mut entry);
            self.insert(id, entry);
        }
    }

    fn insert(&mut self, id: u64, entry: Entry) {
        let of_address = entry.address.map(|address| self.by_address.entry(address).or_default());
        for groups in [&mut self.all].into_iter().chain(of_address) {
            groups.with(entry.standing).insert(entry.principal, id);
        }
        self.entries.insert(id, entry);
    }

    fn remove(&mut self, id: u64) -> Option<Entry> {
        let entry = self.entries.remove(&id)?;
        self.all.with(entry.standing).remove(entry.principal, id);
        if let Some(address) = entry.address
            && let Some(groups) = self.by_address.get_mut(&address)
        {
            groups.with(entry.standing).remove(entry.principal, id);
            if groups.len() == 0 {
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
                connections = self.all.holders.count(entry.principal)
                    + self.all.newcomers.count(entry.principal),
                count,
                limit = flag,
                outcome,
                "a client holds too many connections: have it close some, or raise the limit"
            );
        }
    }

    fn entries_of<'a>(&'a self, ids: &'a Ids) -> impl DoubleEndedIterator<Item = (u64, &'a Entry)> {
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
    fn is_busy(&self) -> bool {
        self.state.is_busy.load(Relaxed)
    }

    fn is_older_than(&self, age: Duration, now: Instant) -> bool {
        now >= self.opened_at + age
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

impl Groups {
    fn with(&mut self, standing: Standing) -> &mut Group {
        match standing {
            Standing::Newcomer => &mut self.newcomers,
            Standing::Guest => &mut self.guests,
            Standing::Holder => &mut self.holders,
        }
    }

    fn len(&self) -> usize {
        self.newcomers.len() + self.guests.len() + self.holders.len()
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
