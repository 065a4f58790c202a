//! Since when each member is connected to this one, and etcd's rule for changes of members that rests on it.
//!
//! Source: etcd `server/etcdserver/server.go`, `mayAddMember` and `mayRemoveMember`.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use quorate_etcd::{
    backend::{MembersChange, MembersError},
    metrics::Counter,
};
use quorate_raft::{Mono, NodeId};

use crate::{counts::label, shared::Shared};

/// A connection counts after so long: etcd's 5 s, less the longest pause between two dials. Whoever waits as long as etcd wants is
/// not refused here.
const STEADY_AFTER: Duration = Duration::from_millis(4_500);

/// The members that are connected, and since when.
#[derive(Debug, Default)]
pub(crate) struct Connections(Mutex<BTreeMap<NodeId, Mono>>);

impl Connections {
    pub(crate) fn is_open(&self, peer: NodeId) -> bool {
        self.0.lock().contains_key(&peer)
    }

    /// Whether what was sent to `peer` at `sent` can still be answered: the connection of that time is still open.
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

/// Refuses a change after which those with steady connections would be no majority, were a new member to vote at once.
pub(crate) fn check(shared: &Shared, change: &MembersChange) -> Result<(), MembersError> {
    let (voters, me) = (shared.replica.members().voters, shared.host.identity.me);
    if !shared.config.changes_need_connections || voters.len() == 1 {
        return Ok(());
    }
    let since = shared.connections.0.lock();
    let has_lasted = |since: &Mono| shared.host.clock.elapsed(*since) >= STEADY_AFTER;
    let is_steady = |node: &&NodeId| **node == me || since.get(node).is_some_and(has_lasted);
    let steady = voters.iter().filter(is_steady).count();
    let takes_part = |node| voters.contains(&node) && (node == me || since.contains_key(&node));
    let (steady, all) = match change {
        MembersChange::Add { .. } => (steady, voters.len() + 1),
        MembersChange::Remove(id) if takes_part(NodeId(*id)) => {
            (steady.saturating_sub(1), voters.len() - 1)
        }
        MembersChange::Remove(_)
        | MembersChange::Update { .. }
        | MembersChange::Promote(_)
        | MembersChange::Replace(_) => return Ok(()),
    };
    if 2 * steady > all { Ok(()) } else { Err(MembersError::Unhealthy) }
}
