//! Finds a peer that is not at its recorded address.
//!
//! The records override the configuration for a member that was added, replaced or moved. When all
//! hosts get new addresses, nothing can be recorded until the members meet again. So while a peer
//! is out of reach, its other known addresses are tried in turn; the handshake tells whether it is
//! there. A member that starts at a new address asks those that it reaches to record that.

use std::collections::BTreeMap;

use quorate_host::nanoseconds;
use quorate_node::{PeerMessage, Scope};
use quorate_raft::{Mono, NodeId};

use super::Process;
use crate::{
    Config,
    codec::{Decoder, Encoder},
    command::Command,
    replicated::{Change, Record},
    startup::LocalFile,
};

/// The kind of the service request that carries a new address. Earlier releases ignore it.
pub(super) const KIND: u8 = 64;
/// The time for which each address is tried.
const TURN_NS: u64 = 2_000_000_000;

/// The addresses at which peers are dialled.
#[derive(Debug, Default)]
pub(super) struct Addresses {
    peers: BTreeMap<NodeId, Dialled>,
    /// When this member next tells its new address; `None` if it has none to record.
    record_at: Option<Mono>,
}

#[derive(Debug, Default)]
struct Dialled {
    /// The address in the records. Its change begins the search anew.
    recorded: String,
    /// The address that the peer gave when it last called from another one.
    announced: Option<String>,
    current: String,
    since: Mono,
    is_reached: bool,
}

impl Addresses {
    pub(super) fn new(config: &Config, local: &LocalFile, me: NodeId) -> Self {
        let has_moved =
            |own: &Record| own.node == me && !own.follows_config && own.address != config.address();
        Self { record_at: local.hints.iter().any(has_moved).then_some(Mono(0)), ..Self::default() }
    }
}

impl Dialled {
    fn turn(&mut self, now: Mono, recorded: &str, configured: &[String]) -> &str {
        if self.recorded != recorded {
            recorded.clone_into(&mut self.recorded);
            self.is_reached &= self.current.is_empty() || self.current == recorded;
            self.announced = None;
            recorded.clone_into(&mut self.current);
            self.since = now;
        }
        if self.is_reached {
            self.since = now;
        } else if now.since(self.since) >= TURN_NS {
            let all = || configured.iter().chain(&self.announced).chain([&self.recorded]);
            let later = all().filter(|address| **address > self.current).min();
            let next = later.or_else(|| all().min()).cloned();
            self.current = next.unwrap_or_default();
            self.since = now;
        }
        &self.current
    }
}

impl Process {
    /// The address at which the node of `record` is to be dialled now.
    pub(crate) fn address_to_dial(&self, record: &Record) -> String {
        if record.node == self.host.identity.me {
            return self.config.address();
        }
        let mut addresses = self.addresses.lock();
        let dialled = addresses.peers.entry(record.node).or_default();
        // A member that has joined knows no list of initial members, and any peer may be at a seed.
        let initial_member = self.config.members.get(&record.id).map(std::slice::from_ref);
        let configured = initial_member.or(self.config.seeds.as_deref()).unwrap_or_default();
        dialled.turn(self.host.clock.now(), &record.address, configured).to_owned()
    }

    /// Notes whether the transport reaches `node` at the address that it was given.
    pub(crate) fn set_reached(&self, node: NodeId, is_reached: bool) {
        self.addresses.lock().peers.entry(node).or_default().is_reached = is_reached;
    }

    /// Whether `node` is reached at another address than this one. A caller that gives this one
    /// then runs on a copy of its directory.
    pub(crate) fn is_reached_elsewhere(&self, node: NodeId, address: &str) -> bool {
        let addresses = self.addresses.lock();
        let is_elsewhere = |it: &Dialled| !it.current.is_empty() && it.current != address;
        addresses.peers.get(&node).is_some_and(|it| it.is_reached && is_elsewhere(it))
    }

    /// The address of some peer that is reached.
    pub(super) fn reached_address(&self) -> Option<String> {
        let addresses = self.addresses.lock();
        let mut reached = addresses.peers.values().filter(|it| it.is_reached);
        reached.find(|it| !it.current.is_empty()).map(|it| it.current.clone())
    }

    /// Notes that a peer has called from `address`. One that is known for it is dialled at once.
    pub(super) fn note_announced(&self, node: NodeId, address: &str) {
        let configured = self.number_of(node).and_then(|id| self.config.members.get(&id));
        let mut addresses = self.addresses.lock();
        let Some(dialled) = addresses.peers.get_mut(&node) else { return };
        dialled.announced = Some(address.to_owned());
        let is_known = dialled.recorded == address || configured.is_some_and(|it| it == address);
        if is_known && !dialled.is_reached {
            address.clone_into(&mut dialled.current);
            dialled.since = self.host.clock.now();
        }
    }

    /// Tells of the address at which this member has started, until the records have it. The leader
    /// may be unable to reach it before that, so any peer proposes the change.
    pub(super) fn tell_own_address(&self) {
        let now = self.host.clock.now();
        let mut addresses = self.addresses.lock();
        let Some(due) = addresses.record_at else { return };
        let me = self.host.identity.me;
        let address = self.config.address();
        let records = self.records().unwrap_or_default();
        if records.members.iter().any(|it| it.node == me && it.address == address) {
            addresses.record_at = None;
        } else if due <= now {
            addresses.record_at = Some(now.after(nanoseconds(self.config.election_timeout)));
            drop(addresses);
            let body = Encoder::collect(|to| to.u8(KIND).bytes(&address));
            self.take_address(me, &body);
            for (peer, _) in self.host.admitted_peers() {
                self.host
                    .send(peer, PeerMessage::ServiceRequest { id: 0, body: body.clone().into() });
            }
        }
    }

    pub(super) fn take_address(&self, sender: NodeId, body: &[u8]) {
        let address = Decoder::whole(body, |from| from.u8().and_then(|_| from.text()));
        let Some(address) = address.filter(|it| self.config.is_address(it)) else { return };
        let records = self.records().unwrap_or_default();
        let has_moved = |it: &&Record| it.node == sender && it.is_live() && it.address != address;
        if let Some(record) = records.members.iter().find(has_moved)
            && self.first.replica.status.leader().is_some()
            && !self.is_reached_elsewhere(sender, &address)
        {
            let change = Command::Change(self.seed().into(), Change::Move(record.id, address));
            self.first.propose(&change, Scope::Anywhere, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_addresses_are_tried_in_turn_until_one_is_reached() {
        let mut dialled = Dialled::default();
        let configured = ["a:1".to_owned()];
        let turn = |dialled: &mut Dialled, turns: u64, recorded| {
            dialled.turn(Mono(turns * TURN_NS), recorded, &configured).to_owned()
        };
        assert_eq!(turn(&mut dialled, 0, "b:1"), "b:1");
        dialled.announced = Some("c:1".into());
        assert_eq!(
            [0, 1, 2, 3].map(|at| turn(&mut dialled, at, "b:1")),
            ["b:1", "c:1", "a:1", "b:1"]
        );
        dialled.is_reached = true;
        assert_eq!(turn(&mut dialled, 9, "b:1"), "b:1");
        assert_eq!([9, 10, 11].map(|at| turn(&mut dialled, at, "d:1")), ["d:1", "a:1", "d:1"]);
    }
}
