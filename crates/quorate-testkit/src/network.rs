//! The simulated network: connections, message loss and delays.

use quorate::simulation;
use quorate_node::{Admission, PeerInfo, PeerMessage};
use quorate_raft::NodeId;

use crate::{
    Test,
    draft::MS,
    world::{Event, Happening, World},
};

impl<T: Test> World<'_, T> {
    /// Schedules the delivery of the messages in a member's outbox.
    pub(crate) fn send_all(&mut self, from: usize) {
        let running = self.members.get(from).and_then(|member| member.running.as_ref());
        let sent = running.map_or_default(|running| running.outbox.take());
        let Some(sender) = self.members.get(from).map(|member| member.id) else { return };
        for (id, message) in sent {
            let Some(to) = self.members.iter().position(|member| member.id == id) else { continue };
            let is_cut = self.cuts.get(&(from, to)).is_some_and(|until| *until > self.now);
            if is_cut || self.random.percent(self.network.lost) {
                continue;
            }
            let boot = self.members.get(to).map_or(0, |member| member.boots);
            if self.random.percent(self.network.twice) {
                let at = self.arrival(from, to, &message);
                self.put(at, Event::Member(to, boot, Happening::Message(sender, message.clone())));
            }
            let at = self.arrival(from, to, &message);
            self.put(at, Event::Member(to, boot, Happening::Message(sender, message)));
        }
    }

    /// The arrival time of a message sent now. Snapshot chunks stay in order, as on a connection.
    fn arrival(&mut self, from: usize, to: usize, message: &PeerMessage) -> u64 {
        let at = self.now + MS / 10 + self.random.below(self.network.delay);
        if self.network.overtakes && !matches!(message, PeerMessage::SnapshotChunk { .. }) {
            return at;
        }
        let last = self.last_arrivals.entry((from, to, message.is_urgent())).or_default();
        *last = at.max(*last + 1);
        *last
    }

    pub(crate) fn arrive(&self, from: NodeId, to: usize, message: PeerMessage) {
        let running = self.members.get(to).and_then(|member| member.running.as_ref());
        if let Some(running) = running.filter(|it| it.connected.values().any(|id| *id == from)) {
            simulation::deliver(&running.member, from, message);
        }
    }

    pub(crate) fn connect(&mut self, number: usize, peer: usize, id: NodeId, peer_info: PeerInfo) {
        let member = self.members.get_mut(number);
        let Some(running) = member.and_then(|member| member.running.as_mut()) else { return };
        let host = &running.sides.replica.host;
        if host.admits(id, peer_info) == Admission::Admitted {
            host.peer_connected(id);
            running.connected.insert(peer, id);
        }
    }

    pub(crate) fn disconnect(&mut self, number: usize, peer: usize) {
        let member = self.members.get_mut(number);
        let Some(running) = member.and_then(|member| member.running.as_mut()) else { return };
        if let Some(id) = running.connected.remove(&peer) {
            running.sides.replica.host.peer_disconnected(id);
        }
    }

    /// Schedules a member's connection to `peer`, if both run.
    pub(crate) fn introduce(&mut self, number: usize, peer: usize) {
        let peer_info = self.members.get(peer).and_then(|peer| {
            let info = peer.host()?.peer_info();
            let command_version = peer.announces.unwrap_or(info.command_version);
            Some((peer.id, PeerInfo { command_version, ..info }))
        });
        let boot = self.members.get(number).map_or(0, |member| member.boots);
        if let Some((id, peer_info)) = peer_info {
            // The end of the earlier connection would otherwise close this one for good.
            let earliest = self.disconnections.get(&(number, peer)).map_or(0, |at| at + 1);
            let at = earliest.max(self.now + self.random.within(MS, 20 * MS));
            self.put(at, Event::Member(number, boot, Happening::Connected(peer, id, peer_info)));
        }
    }
}
