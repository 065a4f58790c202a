//! The open peer connections and their ages.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use quorate_etcd_api::metrics::Counter;
use quorate_raft::{Mono, NodeId};

use super::Shared;
use crate::metrics::label;

/// The members that are connected, and since when.
#[derive(Debug, Default)]
pub(crate) struct Connections(Mutex<BTreeMap<NodeId, Mono>>);

impl Connections {
    /// When each open connection was made.
    pub(crate) fn opened_at(&self) -> MutexGuard<'_, BTreeMap<NodeId, Mono>> {
        self.0.lock()
    }

    pub(crate) fn is_open(&self, peer: NodeId) -> bool {
        self.0.lock().contains_key(&peer)
    }

    /// Whether what was sent to `peer` at `sent` can still be answered: the connection of that time
    /// is still open.
    pub(crate) fn is_open_since(&self, peer: NodeId, sent: Mono) -> bool {
        self.0.lock().get(&peer).is_some_and(|since| *since <= sent)
    }
}

pub(crate) fn made(shared: &Shared, peer: NodeId) {
    shared.connections.0.lock().entry(peer).or_insert(shared.host.clock.now());
}

pub(crate) fn lost(shared: &Shared, peer: NodeId) {
    if shared.connections.0.lock().remove(&peer).is_some() {
        let me = label(shared.host.identity.me);
        shared.metrics.peers_lost.feed([&me, &label(peer)], Counter::increment);
    }
}

/// The address of a peer that claims to be a member. It is trusted only while there is no leader:
/// this member may have been down while the others moved or were replaced, and their leader could
/// not reach it otherwise.
#[derive(Debug)]
pub(crate) struct DiscoveredAddress {
    pub(crate) address: String,
    /// The peer's listed address when it was discovered. A later change of the list takes
    /// precedence.
    pub(crate) listed: Option<String>,
}
