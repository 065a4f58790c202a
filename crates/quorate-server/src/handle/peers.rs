//! What comes from the other members.

use std::collections::BTreeMap;

use quorate_host::ServiceMessage;
use quorate_node::{Admission, DirectoryId, PeerInfo, PeerMessage};
use quorate_raft::NodeId;

use super::Handle;
use crate::members;
use crate::members::{found_at, health_check, replacement, roster};
use crate::peer_calls::dispatch;
use crate::shared::connections;

impl Handle {
    /// A member said something. Blocks while a chunk of a snapshot is written, and for nothing else.
    pub fn take_peer_message(&self, from: NodeId, message: PeerMessage) {
        let shared = &self.0;
        match shared.host.take_peer_message(from, message) {
            Some(ServiceMessage::Request { id, body }) => {
                dispatch::take_request(shared, from, id, &body);
            }
            Some(ServiceMessage::Reply { id, body }) => {
                if let Some(body) = health_check::take_reply(shared, from, id, body) {
                    dispatch::take_reply(shared, id, body);
                }
            }
            None => {}
        }
    }

    /// A member can be talked to (again).
    pub fn peer_connected(&self, peer: NodeId) {
        connections::made(&self.0, peer);
        self.0.host.peer_connected(peer);
    }

    /// A connection to a member was lost.
    pub fn peer_disconnected(&self, peer: NodeId) {
        connections::lost(&self.0, peer);
        self.0.host.peer_disconnected(peer);
    }

    /// A member's process has ended, it seems: if it led, its successor is looked for at once.
    pub fn peer_gone(&self, peer: NodeId) {
        self.0.host.peer_gone(peer);
    }

    /// What this member says of itself before anything else.
    pub fn card(&self) -> PeerInfo {
        self.0.host.card()
    }

    /// Whether a member with this card may be talked to: to be asked before anything is exchanged with it, in both directions.
    /// Waits for the disk when it is met for the first time.
    pub fn admits(&self, peer: NodeId, card: PeerInfo) -> Admission {
        self.0.host.admits(peer, card)
    }

    /// Where this member is found by the others, `host:port`, as far as it knows.
    pub fn own_address(&self) -> String {
        members::own_address(&self.0)
    }

    /// The peers of the first start that are still members, at their present addresses. Those of
    /// the first start may be `http` where the cluster has moved to `https`.
    ///
    /// # Errors
    /// A member has no peer URL.
    pub fn first_peers(&self) -> anyhow::Result<BTreeMap<NodeId, String>> {
        let first = self.0.host.identity.peer_addresses()?;
        let mut listed = members::addresses(&members::list(&self.0));
        if listed.is_empty() {
            return Ok(first);
        }
        listed.retain(|node, _| first.contains_key(node));
        Ok(listed)
    }

    /// Who the members are, for somebody who is to become one and [joins](crate::members::join).
    pub fn roster(&self) -> Vec<u8> {
        roster(&self.0)
    }

    /// Somebody says to be a member whose files are damaged, and to be known by the number of its data directory: it is to be replaced. What
    /// became of it, the [roster](Self::roster) tells later.
    pub fn replace(&self, damaged: NodeId, directory: DirectoryId) {
        replacement::replace(&self.0, damaged, directory);
    }

    /// A member says that this one was removed: it has to end.
    pub fn is_removed(&self, by: NodeId) {
        self.0.host.is_removed(by);
    }

    /// Somebody who says to be a member is found at this address (`host:port`), which is not known here. This member may have been away
    /// when that changed.
    pub fn found_at(&self, peer: NodeId, address: String) {
        found_at(&self.0, peer, address);
    }

    /// A member knows this one from another data directory: it has to end.
    pub fn is_known_from_elsewhere(&self, by: NodeId) {
        self.0.host.is_known_from_elsewhere(by);
    }
}
