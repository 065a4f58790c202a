//! Tells peers which timelines have begun, and whether this member's state machines hang.
//!
//! A notice is sent before anything else on a new connection, so that a member that was cut off
//! fences its ended replicas before they hear of a peer.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_node::PeerMessage;
use quorate_raft::{Mono, NodeId};

use super::{Process, reports::INTERVAL_NS};
use crate::codec::{Decoder, Encoder};

/// The kind of the service request that carries a notice. Earlier releases ignore it.
pub(super) const KIND: u8 = 48;

/// The last notice that was sent, and what peers have said of their health.
#[derive(Debug, Default)]
pub(super) struct Notices {
    sent_at: Mono,
    /// Its content.
    has_stall: bool,
    timelines: Vec<(u64, u64)>,
    /// When each peer last said that a state machine hangs.
    stalled: BTreeMap<NodeId, Mono>,
}

impl Notices {
    fn is_empty(&self) -> bool {
        !self.has_stall && self.timelines.is_empty()
    }

    fn message(&self) -> PeerMessage {
        let body = Encoder::collect(|to| {
            to.u8(KIND).flag(self.has_stall);
            to.list(&self.timelines, |to, (group, first)| to.u64(*group).u64(*first))
        });
        PeerMessage::ServiceRequest { id: 0, body: Bytes::from(body) }
    }
}

impl Process {
    pub(super) fn send_notice(&self, peer: NodeId) {
        let message = Some(self.notices.lock()).filter(|it| !it.is_empty()).map(|it| it.message());
        if let Some(message) = message {
            _ = self.host.send(peer, message);
        }
    }

    /// Sends a notice to all peers if it has changed, or says something and is due.
    pub(super) fn exchange_notices(&self, has_stall: bool) {
        let now = self.host.clock.now();
        let records = self.records().unwrap_or_default();
        let restored = records.lineages.iter().filter(|(_, lineage)| lineage.timeline > 0);
        let timelines: Vec<_> = restored.map(|(id, lineage)| (*id, lineage.timeline)).collect();
        let mut notices = self.notices.lock();
        notices.stalled.retain(|_, at| now.since(*at) < 3 * INTERVAL_NS);
        let is_due = !notices.is_empty() && now.since(notices.sent_at) >= INTERVAL_NS;
        if !is_due && notices.has_stall == has_stall && notices.timelines == timelines {
            return;
        }
        notices.sent_at = now;
        notices.has_stall = has_stall;
        notices.timelines = timelines;
        let message = notices.message();
        drop(notices);
        for (peer, _) in self.host.admitted_peers() {
            self.host.send(peer, message.clone());
        }
    }

    pub(super) fn take_notice(&self, sender: NodeId, body: &[u8]) {
        let notice = Decoder::whole(body, |from| {
            from.u8()?;
            Some((from.flag()?, from.list(|from| Some((from.u64()?, from.u64()?)))?))
        });
        let Some((has_stall, timelines)) = notice else { return };
        self.take_timelines(timelines);
        let stalled = &mut self.notices.lock().stalled;
        stalled.remove(&sender);
        stalled.extend(has_stall.then(|| (sender, self.host.clock.now())));
    }

    /// Whether `node` has said of late that one of its state machines hangs.
    pub(super) fn has_stall(&self, node: NodeId) -> bool {
        self.notices.lock().stalled.contains_key(&node)
    }
}
