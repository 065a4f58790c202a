//! The entry points for the peer transport.

use std::collections::BTreeMap;

use quorate_host::ServiceMessage;
use quorate_node::{Admission, DirectoryId, PeerInfo, PeerMessage};
use quorate_raft::NodeId;

use super::Handle;
use crate::members::{MemberListing, found_at, health_check, replacement, roster};
use crate::peer_calls::dispatch;
use crate::shared::connections;
use crate::{directories, members, room};

impl Handle {
    /// Takes a peer's message. Blocks only while a snapshot chunk is written.
    pub fn take_peer_message(&self, from: NodeId, message: PeerMessage) {
        let shared = &self.0;
        if shared.account.as_ref().is_some_and(|account| !account.admits_message(from, &message)) {
            return;
        }
        if shared.replica.is_paused() && message.group() == Some(shared.replica.group) {
            return;
        }
        let Some(message) = shared.old_copy.screen(&**shared, from, message) else { return };
        match shared.host.take_peer_message(from, message) {
            Some(ServiceMessage::Request { id, body }) => {
                dispatch::take_request(shared, from, id, &body);
            }
            Some(ServiceMessage::Reply { id, body }) => {
                if let Some(body) = health_check::take_reply(shared, from, id, body) {
                    dispatch::take_reply(shared, from, id, body);
                }
            }
            None => {}
        }
    }

    /// Reports that a peer is connected.
    pub fn peer_connected(&self, peer: NodeId) {
        if let Some(account) = &self.0.account {
            account.peer_connected(peer);
        }
        self.0.old_copy.greet(peer);
        connections::made(&self.0, peer);
        crate::redirect::peer_connected(&self.0, peer);
        self.0.host.peer_connected(peer);
    }

    /// Reports that the connection to a peer was lost.
    pub fn peer_disconnected(&self, peer: NodeId) {
        connections::lost(&self.0, peer);
        room::peer_lost(&self.0, peer);
        self.0.host.peer_disconnected(peer);
    }

    /// Reports that a peer's process appears to have ended. If it was the leader, an election
    /// starts at once.
    pub fn peer_gone(&self, peer: NodeId) {
        crate::redirect::peer_gone(&self.0, peer);
        self.0.host.peer_gone(peer);
    }

    /// What this member states about itself in the handshake.
    pub fn peer_info(&self) -> PeerInfo {
        self.0.host.peer_info()
    }

    /// Whether a peer may exchange messages with this member. Call it before the first message in
    /// either direction. Blocks on the disk at the first contact.
    pub fn admits(&self, peer: NodeId, peer_info: PeerInfo) -> Admission {
        if let Some(refusal) =
            self.0.account.as_ref().and_then(|it| it.refuse_peer(peer, peer_info))
        {
            return refusal;
        }
        let is_first_contact = !self.0.host.knows_any_directory(peer);
        let admission = self.0.host.admits(peer, peer_info);
        if admission == Admission::Admitted {
            if is_first_contact {
                directories::met_first(&self.0, peer);
            }
            crate::new_cluster::met(&self.0, peer, peer_info);
        }
        admission
    }

    /// This member's peer address, `host:port`, as far as it knows it.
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

    /// The encoded member list, for a new member that [joins](crate::join).
    pub fn roster(&self) -> Vec<u8> {
        roster(&self.0)
    }

    /// Whether another process that runs as this member has sent this [member list](Self::roster).
    pub fn is_from_other_process(&self, told: Vec<u8>) -> bool {
        let identity = &self.0.host.identity;
        MemberListing::read(&[told]).unwrap_or_default().iter().any(|it| {
            (it.cluster_id, it.told_by) == (identity.cluster_id, identity.me.0)
                && it.process != self.0.old_copy.process_tag()
        })
    }

    /// Takes a request to replace a member whose files are damaged, which proves its identity with
    /// its directory's id. The [member list](Self::roster) later shows the outcome.
    pub fn replace(&self, damaged: NodeId, directory: DirectoryId) {
        replacement::replace(&self.0, damaged, directory);
    }

    /// Reports that a peer considers this member removed. This member must stop.
    pub fn is_removed(&self, by: NodeId) {
        if self.believes_rejection(by) {
            self.0.host.is_removed(by);
        }
    }

    /// Reports an unknown address (`host:port`) of a peer that claims to be a member. This member
    /// may have been down when the membership changed.
    pub fn found_at(&self, peer: NodeId, address: String) {
        found_at(&self.0, peer, address);
    }

    /// What to send to a peer that refuses this member as unknown. It shows that peer whether it
    /// runs on an old copy of its directory.
    pub fn evidence_for(&self, peer: NodeId) -> Option<bytes::Bytes> {
        self.0.old_copy.evidence_for(peer)
    }

    /// Takes the [evidence](Self::evidence_for) of an unknown caller, which listens at `address`.
    pub fn take_evidence(&self, caller: NodeId, evidence: &[u8], address: &str) {
        self.0.old_copy.take_evidence(&format!("{:x}", caller.0), evidence, address);
    }

    /// Reports that a peer knows this member with another data directory. This member must stop.
    pub fn is_known_from_elsewhere(&self, by: NodeId) {
        if self.believes_rejection(by) {
            self.0.host.is_known_from_elsewhere(by);
        }
    }

    /// In plain Raft no peer lies, so the word of one is enough.
    fn believes_rejection(&self, by: NodeId) -> bool {
        self.0.account.as_ref().is_none_or(|account| account.believes_rejection(by))
    }
}
