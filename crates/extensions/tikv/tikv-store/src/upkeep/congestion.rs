//! Deposes the leaders of a store whose links are congested.
//!
//! Behind a thin link, the heartbeats of many regions queue for seconds. They still arrive
//! steadily, so Raft keeps the leaders, and every request waits for the queue. So the stores ping
//! each other. A follower ignores a leader whose store is late with its pongs, if the voters that
//! are prompt are a quorum. They then elect one of their own. If all links are slow, no leader is
//! ignored.

use std::collections::BTreeMap;

use quorate_node::{Entry, NodeEvent};
use quorate_probe::rare;
use quorate_raft::Message;
use quorate_tikv_region::{RegionId, ReplicaId, StoreId};

use super::room::is_quorum;
use crate::{RegionStore, StoreBug, wire::StoreMessage};

/// The feature level from which all stores answer pings.
const PING_FEATURE_LEVEL: u8 = 8;
/// A store is prompt if it has answered one of the last so many pings, which come with the sweeps.
const PROMPT_PINGS: u64 = 2;
/// It is late if it is heard, but has answered none of the last so many.
const LATE_PINGS: u64 = 4;
/// A late store's leaders are ignored for so many sweeps, and then followed for as many. The other
/// voters may be unable to elect, and a slow leader is better than none.
const IGNORED_SWEEPS: u64 = 10;

/// The delays of the other stores' pongs.
#[derive(Debug, Default)]
pub(crate) struct Congestion {
    /// The number of the last ping.
    pinged: u64,
    links: BTreeMap<StoreId, Link>,
    /// The stores whose leaders are ignored now.
    ignored: Vec<StoreId>,
}

#[derive(Debug)]
struct Link {
    /// The number of the newest ping that was answered.
    answered: u64,
    /// Whether a packet has arrived since the last sweep.
    is_heard: bool,
    /// The sweeps at which it was late, since it last was not.
    late_sweeps: u64,
}

impl Congestion {
    pub(crate) fn note_packet(&mut self, from: StoreId) {
        if let Some(link) = self.links.get_mut(&from) {
            link.is_heard = true;
        }
    }

    pub(crate) fn note_pong(&mut self, from: StoreId, number: u64) {
        // A higher number answers an earlier run of this store.
        if let Some(link) = self.links.get_mut(&from).filter(|_| number <= self.pinged) {
            link.answered = link.answered.max(number);
        }
    }

    /// A connection has begun or ended, and the pings on the last one are lost.
    pub(crate) fn forget(&mut self, store: StoreId) {
        self.links.remove(&store);
        self.ignored.retain(|it| *it != store);
    }

    pub(crate) fn is_late(&self, store: StoreId) -> bool {
        self.links.get(&store).is_some_and(|link| link.late_sweeps > 0)
    }

    pub(super) fn is_pinged(&self, store: StoreId) -> bool {
        self.links.contains_key(&store)
    }

    fn is_prompt(&self, store: StoreId) -> bool {
        self.links.get(&store).is_some_and(|link| self.pinged - link.answered < PROMPT_PINGS)
    }
}

impl RegionStore {
    /// Judges the pongs so far, and sends the next pings.
    pub(super) fn sweep_links(&mut self) {
        if self.inbox.feature_level() < PING_FEATURE_LEVEL
            || self.config.has(StoreBug::CongestedLeaderStays)
        {
            self.upkeep.congestion.links.clear();
            return;
        }
        let Congestion { pinged, links, ignored } = &mut self.upkeep.congestion;
        let before = std::mem::take(ignored);
        for store in self.known.difference(&self.down) {
            let new = Link { answered: *pinged, is_heard: false, late_sweeps: 0 };
            let link = links.entry(*store).or_insert(new);
            // Raft itself deposes a leader that is silent.
            let is_heard = std::mem::take(&mut link.is_heard) || link.late_sweeps > 0;
            let is_late = is_heard && *pinged - link.answered >= LATE_PINGS;
            if is_late && (link.late_sweeps / IGNORED_SWEEPS).is_multiple_of(2) {
                ignored.push(*store);
            }
            link.late_sweeps = if is_late { link.late_sweeps + 1 } else { 0 };
            self.outbox.push(*store, StoreMessage::Ping(*pinged + 1));
        }
        *pinged += 1;
        let new: Vec<_> = ignored.iter().copied().filter(|it| !before.contains(it)).collect();
        let congestion = &self.upkeep.congestion;
        if congestion.links.keys().any(|store| congestion.is_prompt(*store)) {
            for store in new {
                rare!("congested store's leaders are ignored");
                tracing::warn!(%store, "a store answers late; its regions elect other leaders");
                // Hibernating followers have no timer that could run out.
                self.step(NodeEvent::PeerGone { node: store.node() });
                self.step(NodeEvent::PeerUp { node: store.node() });
            }
        }
    }

    /// Whether a message is from a leader that is ignored, or asks for an election that slow links
    /// would make fail.
    pub(crate) fn drops_for_congestion(
        &self,
        region: RegionId,
        from: ReplicaId,
        message: &Message<Vec<Entry>>,
    ) -> bool {
        let congestion = &self.upkeep.congestion;
        let is_prompt = |store: StoreId| store == self.id || congestion.is_prompt(store);
        if let Message::TimeoutNow { .. } = message {
            let is_slow = |store: StoreId| congestion.is_pinged(store) && !is_prompt(store);
            let view = self.node.view(region.group()).filter(|_| is_slow(from.store()));
            let may_vote = |voter| !is_slow(ReplicaId::from(voter).store());
            return view.is_some_and(|view| !is_quorum(&view, may_vote));
        }
        congestion.ignored.contains(&from.store())
            && matches!(message, Message::Heartbeat { .. } | Message::AppendEntries { .. })
            && !congestion.is_prompt(from.store())
            && self.node.view(region.group()).is_some_and(|view| {
                is_quorum(&view, |voter| is_prompt(ReplicaId::from(voter).store()))
            })
    }
}
