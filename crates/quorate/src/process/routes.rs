//! Carries messages between replicas that have [ids of their own](crate::replicated::replica_id).
//!
//! The transport knows only nodes. So such a message travels under a group number that derives from
//! its group, its sender and its receiver. A node takes it only if its records name the same two
//! replicas, and it has the second. No replica ever gets a message for or from a predecessor.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::RwLock;
use quorate_host::{Clock, Peers, SYSTEM_GROUP, ServiceMessage};
use quorate_node::PeerMessage;
use quorate_raft::{GroupId, NodeId};

use super::{Process, fence::Fence, initial_state::first_entries};
use crate::replicated::{Records, mix};

/// A group and a peer: as Raft knows them, or as the transport does.
type Address = (GroupId, NodeId);

/// The transport, as the groups see it.
#[derive(Debug)]
pub(crate) struct Router {
    transport: Arc<dyn Peers>,
    routes: RwLock<Routes>,
    pub(crate) fence: Arc<Fence>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Routes {
    /// The groups that have had an incarnation above 0. Their messages need a route.
    groups: BTreeSet<GroupId>,
    outward: BTreeMap<Address, Address>,
    inward: BTreeMap<Address, Address>,
    /// The node of each replica in `outward`.
    nodes: BTreeMap<NodeId, NodeId>,
}

impl Routes {
    /// `own` has the incarnations of the replicas on the node `me`, except those of 0.
    fn new(records: &Records, me: NodeId, own: &BTreeMap<u64, u64>) -> Self {
        let recorded = records.lineages.iter().filter(|(_, it)| it.newest > 0).map(|(id, _)| id);
        let groups: BTreeSet<_> = recorded.chain(own.keys()).copied().map(GroupId).collect();
        let mut outward = BTreeMap::new();
        let mut inward = BTreeMap::new();
        let is_current =
            |id: &&GroupId| own.get(&id.0).unwrap_or(&0) == &records.incarnation(id.0, me);
        for &group in groups.iter().filter(is_current) {
            let here = records.replica_on(group.0, me);
            for node in records.members.iter().map(|it| it.node) {
                let there = records.replica_on(group.0, node);
                let is_plain = (here, there) == (me, node);
                let pair = mix(group.0, here.min(there).0, here.max(there).0);
                let carried = (if is_plain { group } else { GroupId(pair) }, node);
                outward.insert((group, there), carried);
                inward.insert(carried, (group, there));
            }
        }
        let nodes = outward.iter().map(|((_, replica), (_, node))| (*replica, *node)).collect();
        Self { groups, outward, inward, nodes }
    }

    /// Readdresses a message by `table`. Returns whether it may pass.
    fn pass(
        &self,
        table: &BTreeMap<Address, Address>,
        peer: &mut NodeId,
        message: &mut PeerMessage,
    ) -> bool {
        let Some(group) = group_of(message) else { return true };
        let Some(found) = table.get(&(*group, *peer)) else { return !self.groups.contains(group) };
        (*group, *peer) = *found;
        true
    }
}

fn group_of(message: &mut PeerMessage) -> Option<&mut GroupId> {
    match message {
        PeerMessage::Raft { group, .. }
        | PeerMessage::Forward { group, .. }
        | PeerMessage::ForwardAck { group, .. }
        | PeerMessage::ForwardRefused { group, .. }
        | PeerMessage::SnapshotChunk { group, .. }
        | PeerMessage::SnapshotAsk { group, .. }
        | PeerMessage::SnapshotHas { group, .. }
        | PeerMessage::SnapshotAck { group, .. } => Some(group),
        PeerMessage::Alive
        | PeerMessage::ServiceRequest { .. }
        | PeerMessage::ServiceReply { .. } => None,
    }
}

impl Router {
    pub(crate) fn new(transport: Arc<dyn Peers>, clock: Clock) -> Arc<Self> {
        Arc::new(Self { transport, routes: RwLock::default(), fence: Arc::new(Fence::new(clock)) })
    }

    /// The node that a replica is on.
    fn node_of(&self, replica: NodeId) -> NodeId {
        self.routes.read_recursive().nodes.get(&replica).copied().unwrap_or(replica)
    }

    /// Whether a message is for or from a replica that is fenced.
    fn is_fenced(&self, message: &PeerMessage) -> bool {
        message.group().is_some_and(|group| self.fence.holds_back(group))
    }
}

impl Peers for Router {
    fn send(&self, mut to: NodeId, mut message: PeerMessage) -> bool {
        let routes = self.routes.read_recursive();
        let passes =
            !self.is_fenced(&message) && routes.pass(&routes.outward, &mut to, &mut message);
        drop(routes);
        passes && self.transport.send(to, message)
    }

    fn send_all(&self, messages: &mut Vec<(NodeId, PeerMessage)>) -> Vec<Address> {
        let routes = self.routes.read_recursive();
        messages.retain_mut(|(to, message)| {
            !self.is_fenced(message) && routes.pass(&routes.outward, to, message)
        });
        drop(routes);
        let mut unsent = self.transport.send_all(messages);
        for address in &mut unsent {
            *address = *self.routes.read_recursive().inward.get(address).unwrap_or(address);
        }
        unsent
    }

    fn meet(&self, members: &BTreeMap<NodeId, String>, removed: &BTreeSet<NodeId>) -> bool {
        self.transport.meet(members, removed)
    }

    fn is_in_transit(&self, to: NodeId, age: Duration) -> bool {
        self.transport.is_in_transit(self.node_of(to), age)
    }

    fn is_receiving(&self, from: NodeId) -> bool {
        self.transport.is_receiving(self.node_of(from))
    }

    fn relieve_readers(&self, patience: Duration) {
        self.transport.relieve_readers(patience);
    }
}

impl Process {
    /// Brings the routes up to the records. `has_new_replica` says that an incarnation here has
    /// changed.
    pub(crate) fn update_routes(&self, has_new_replica: bool) {
        let mut routed = self.routed.lock();
        let newest = self.first.records.load_full();
        if Arc::ptr_eq(&std::mem::replace(&mut *routed, newest), &routed) && !has_new_replica {
            return;
        }
        let identity = &self.host.identity;
        let records = self.records().unwrap_or_default();
        let own = self.local.lock().incarnations.all(identity.cluster_id, identity.me);
        let routes = Routes::new(&records, identity.me, &own);
        if routes != *self.router.routes.read_recursive() {
            self.host.set_aliases(routes.nodes.clone());
            *self.router.routes.write() = routes;
        }
    }

    /// Gives a peer's message to its replica, or returns it if it is for a service.
    pub(super) fn deliver(
        &self,
        mut from: NodeId,
        mut message: PeerMessage,
    ) -> Option<ServiceMessage> {
        let first = first_entries(&message).map(|place| (place, from, message.clone()));
        let hand_in = |from, message: PeerMessage| {
            let may_replay = first
                .zip(message.group())
                .is_none_or(|((at, node, sent), group)| self.may_replay(group, at, node, sent));
            let passes = may_replay && self.has_room_for(&message);
            passes.then(|| self.host.take_peer_message(from, message))?
        };
        if message.group().is_none_or(|group| group == SYSTEM_GROUP) {
            return hand_in(from, message);
        }
        // No successor is made while the lock is held.
        let routes = self.router.routes.read_recursive();
        let passes = routes.pass(&routes.inward, &mut from, &mut message)
            && !self.router.is_fenced(&message)
            && !self.muted.load().contains(&message.group()?);
        passes.then(|| hand_in(from, message))?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::library_state;

    /// Whether a message of group 7 from the node `from` to the replica `to` arrives in that group.
    fn arrives(sender: &Routes, from: u64, mut to: NodeId, receiver: &Routes) -> bool {
        let group = GroupId(7);
        let mut message = PeerMessage::SnapshotAsk { group, transfer: 0, part: 0, piece_bytes: 0 };
        sender.pass(&sender.outward, &mut to, &mut message)
            && receiver.pass(&receiver.inward, &mut NodeId(from), &mut message)
            && message.group() == Some(group)
    }

    #[test]
    fn replica_gets_nothing_for_or_from_a_predecessor() {
        let records = library_state::records(include_bytes!("../../testdata/library-state-5"));
        let records = records.unwrap();
        let one = NodeId(1);
        let two = NodeId(2);
        let rebuilt = records.replica_on(7, two);
        let unaware = Routes::default();
        let [peer, old] = [one, two].map(|node| Routes::new(&records, node, &BTreeMap::new()));
        let [new, replaying] =
            [&records, &Records::default()].map(|it| Routes::new(it, two, &[(7, 1)].into()));
        assert!(arrives(&peer, 1, rebuilt, &new) && arrives(&new, 2, one, &peer));
        assert!(arrives(&unaware, 1, two, &unaware));
        for predecessor in [&old, &unaware] {
            assert!(
                !arrives(&peer, 1, rebuilt, predecessor) && !arrives(predecessor, 2, one, &peer)
            );
        }
        for successor in [&new, &replaying] {
            assert!(!arrives(&unaware, 1, two, successor) && !arrives(successor, 2, one, &unaware));
        }
    }
}
