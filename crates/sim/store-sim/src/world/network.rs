//! Packets between stores, cut links, and the transport's link events.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_tikv_region::StoreId;
use quorate_tikv_store::{LinkEvent, PacketLane};

use super::{Event, World};
use crate::{Breach, StoreCheck, plan::MS};

/// A thin link drops a packet that would wait longer than this.
const QUEUE_NS_MAX: u64 = 2_000 * MS;

#[derive(Debug, Default)]
pub(super) struct Network {
    /// The time until which packets from the first store to the second are lost.
    pub(super) cut_until: BTreeMap<(StoreId, StoreId), u64>,
    /// The first store has been notified that the second is down.
    told_down: BTreeSet<(StoreId, StoreId)>,
    /// The time at which a thin link has carried all that was sent on a connection.
    busy_until: BTreeMap<(StoreId, StoreId, PacketLane), u64>,
}

/// Before the level rises, the receiver may run a release that refuses the later kinds of message.
pub(super) fn check_first_level(packet: &Bytes) -> Result<(), Breach> {
    let text = quorate_tikv_store::describe_packet(packet);
    let is_newer =
        ["Patch(", "PatchWanted(", "Pressure(", "Ping("].iter().any(|kind| text.contains(kind));
    StoreCheck::Level.require(!is_newer, || text)
}

impl World<'_> {
    pub(super) fn send(&mut self, from: StoreId, to: StoreId, lane: PacketLane, packet: Bytes) {
        self.hash = quorate_random::mix(self.hash ^ u64::from(crc32c::crc32c(&packet)));
        let odds = [self.plan.loss_odds, self.plan.repeat_odds];
        let [is_lost, is_repeated] = odds.map(|odds| self.cluster.rng.one_in(self.odds(odds)));
        let Some(queued) = self.queue(from, to, lane, packet.len()).filter(|_| !is_lost) else {
            return;
        };
        if is_repeated {
            let longest = self.cluster.rng.one_of([2, 50, 1_500]) * MS;
            let delay = self.cluster.rng.between(0, longest);
            self.schedule(delay, Event::Packet { from, to, packet: packet.clone() });
        }
        let is_late = self.cluster.rng.one_in(self.odds(self.plan.delay_odds));
        let delay = self.cluster.rng.between(MS / 5, if is_late { 150 * MS } else { MS / 2 });
        self.schedule(queued + delay, Event::Packet { from, to, packet });
    }

    /// The time that a thin link adds to a packet, unless its queue is full.
    fn queue(&mut self, from: StoreId, to: StoreId, lane: PacketLane, bytes: usize) -> Option<u64> {
        let ends = [from, to].into_iter().filter_map(|store| self.cluster.hosts.get(&store));
        let rates = ends.map(|host| host.link_bytes_per_second).filter(|rate| *rate > 0);
        let Some(rate) = rates.min() else { return Some(0) };
        let now = self.cluster.now;
        let until = self.network.busy_until.entry((from, to, lane)).or_default();
        (*until <= now + QUEUE_NS_MAX).then(|| {
            *until = now.max(*until) + bytes as u64 * 1_000 * MS / rate;
            *until - now
        })
    }

    pub(super) fn deliver(&mut self, from: StoreId, to: StoreId, packet: Bytes) {
        let is_cut = self.network.cut_until.get(&(from, to)) > Some(&self.cluster.now);
        if let Some(handle) = self.cluster.handle(to).filter(|_| !is_cut) {
            self.cluster.note(|| {
                format!("{from} > {to}: {}", quorate_tikv_store::describe_packet(&packet))
            });
            handle.receive(from, packet);
        }
    }

    /// Drops the packets from `from` to `to` for `duration`. If `is_noticed`, `from` gets link
    /// events.
    pub(super) fn cut(&mut self, from: StoreId, to: StoreId, duration: u64, is_noticed: bool) {
        self.network.cut_until.insert((from, to), self.cluster.now + duration);
        if is_noticed {
            self.tell(from, to, LinkEvent::Down);
            self.schedule(duration, Event::Reconnect(from, to));
        }
    }

    pub(super) fn reconnect(&mut self, store: StoreId, other: StoreId) {
        if self.network.told_down.contains(&(store, other)) && self.cluster.process(other).is_some()
        {
            self.tell(store, other, LinkEvent::Up);
        }
    }

    pub(super) fn announce_crash(&mut self, crashed: StoreId) {
        let news = [Some(LinkEvent::Gone), Some(LinkEvent::Down), None];
        if let Some(event) = self.cluster.rng.one_of(news) {
            for store in self.cluster.stores() {
                self.tell(store, crashed, event);
            }
        }
    }

    /// A restart opens new connections, so a store that missed the crash notices it now.
    pub(super) fn announce_start(&mut self, started: StoreId) {
        for store in self.cluster.stores().into_iter().filter(|store| *store != started) {
            if !self.network.told_down.contains(&(store, started)) {
                self.tell(store, started, LinkEvent::Down);
            }
            self.tell(store, started, LinkEvent::Up);
            let runs = self.cluster.process(store).is_some();
            self.tell(started, store, if runs { LinkEvent::Up } else { LinkEvent::Down });
        }
    }

    pub(super) fn tell(&mut self, store: StoreId, other: StoreId, event: LinkEvent) {
        let Some(process) = self.cluster.process(store) else { return };
        process.set_connected(other, event == LinkEvent::Up);
        process.store.handle().link(other, event);
        if event == LinkEvent::Up {
            self.network.told_down.remove(&(store, other));
        } else {
            self.network.told_down.insert((store, other));
        }
        self.cluster.note(|| format!("store {store} is told: {other} is {event:?}"));
    }
}
