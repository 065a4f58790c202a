//! Holds a peer's messages after a start, until that peer has confirmed the start.

use std::collections::{BTreeMap, BTreeSet};

use quorate_node::PeerMessage;
use quorate_raft::{Mono, NodeId};

use crate::host::peers::list_bytes;

/// The most bytes held for one peer. Raft resends what does not fit.
const HELD_BYTES_MAX: u64 = 4 << 20;
/// The cost of a held message beside its content, in bytes.
const HELD_MESSAGE_BYTES: u64 = 256;

/// Decides whose messages reach the groups.
#[derive(Debug, Default)]
pub(super) struct Gate {
    /// This is an old copy: no group gets a message.
    pub(super) is_shut: bool,
    /// The peers that may know an earlier run, and have not confirmed this start.
    pub(super) awaited: BTreeMap<NodeId, Held>,
    /// The peers of another cluster with the same ids, each with the member that both have had.
    pub(super) foreign: BTreeMap<NodeId, NodeId>,
    /// The peers that call this an old copy without a proof. Either they lie, or they are right.
    pub(super) accusers: BTreeSet<NodeId>,
    /// The peers whose last statement has shown another history.
    pub(super) apart: BTreeSet<NodeId>,
}

impl Gate {
    /// Whether any message may have to be held or dropped.
    pub(super) fn is_active(&self) -> bool {
        self.is_shut
            || !self.awaited.is_empty()
            || !self.foreign.is_empty()
            || !self.accusers.is_empty()
            || !self.apart.is_empty()
    }

    /// Whether the messages of `peer` are dropped.
    pub(super) fn ignores(&self, peer: NodeId) -> bool {
        self.is_shut
            || self.foreign.contains_key(&peer)
            || self.accusers.contains(&peer)
            || self.apart.contains(&peer)
    }

    /// Forgets all members but `peers`.
    pub(super) fn retain(&mut self, peers: &BTreeSet<NodeId>) {
        self.awaited.retain(|peer, _| peers.contains(peer));
        self.foreign.retain(|peer, _| peers.contains(peer));
        self.accusers.retain(|peer| peers.contains(peer));
        self.apart.retain(|peer| peers.contains(peer));
    }
}

/// The messages of one awaited peer.
#[derive(Debug, Default)]
pub(super) struct Held {
    /// The arrival of the first message.
    pub(super) since: Option<Mono>,
    /// The peer has shown what it knows, and only its disk has yet to store this start.
    pub(super) has_answered: bool,
    pub(super) messages: Vec<PeerMessage>,
    bytes: u64,
}

impl Held {
    /// Returns whether it is the first message.
    pub(super) fn push(&mut self, now: Mono, message: PeerMessage) -> bool {
        let bytes =
            self.bytes + message.content_bytes() + list_bytes(&message) + HELD_MESSAGE_BYTES;
        if bytes <= HELD_BYTES_MAX {
            self.bytes = bytes;
            self.messages.push(message);
        }
        let is_first = self.since.is_none();
        self.since.get_or_insert(now);
        is_first
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_messages_are_bounded() {
        let mut held = Held::default();
        let firsts = (0..20_000).filter(|at| held.push(Mono(*at), PeerMessage::Alive)).count();
        assert_eq!((firsts, held.since), (1, Some(Mono(0))));
        assert_eq!(held.messages.len() as u64, HELD_BYTES_MAX / HELD_MESSAGE_BYTES);
    }

    #[test]
    fn held_message_is_charged_for_its_empty_items() {
        let mut held = Held::default();
        for number in 0..8 {
            let forward = PeerMessage::Forward {
                group: crate::SYSTEM_GROUP,
                term: quorate_raft::Term(1),
                incarnation: 1,
                number,
                proposals: vec![bytes::Bytes::new(); 1 << 14],
            };
            held.push(Mono(0), forward);
        }
        assert_eq!(held.messages.len(), 3);
    }

    #[test]
    fn held_message_is_charged_for_its_content() {
        let mut held = Held::default();
        let body = bytes::Bytes::from(vec![0; 1 << 20]);
        for id in 0..8 {
            held.push(Mono(0), PeerMessage::ServiceRequest { id, body: body.clone() });
        }
        assert_eq!(held.messages.len(), 3);
    }
}
