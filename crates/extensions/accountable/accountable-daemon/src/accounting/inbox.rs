//! The accountant's queue, into which the transport diverts votes and packets. Producers never
//! block, and each peer has its own share of the queue.

use std::{collections::BTreeMap, time::Instant};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use quorate_accountable::{PACKET_TAG, PeerAnomaly, needs_signature};
use quorate_daemon::peers::sockets::PeerInterceptor;
use quorate_node::PeerMessage;
use quorate_raft::{Message, NodeId};

/// The maximum number of queued inputs per peer.
const PEER_INPUTS_MAX: usize = 64;
/// The maximum queued bytes per peer, not counting its last packet.
const PEER_INPUT_BYTES_MAX: usize = 2 << 20;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Input {
    Packet(Bytes),
    /// A vote or vote request from this member's Raft core, and its recipient.
    OwnVote(NodeId, Message<()>),
    /// The peer has replied to a packet, which shows that it runs no accountant.
    RunsRaft,
    /// This many messages were refused before they were queued.
    Refused(PeerAnomaly, u64),
}

#[derive(Debug, Default)]
struct Share {
    inputs: Vec<Input>,
    bytes: usize,
    refused: BTreeMap<PeerAnomaly, u64>,
}

#[derive(Debug)]
pub(crate) struct AccountInbox {
    me: NodeId,
    shares: Mutex<BTreeMap<NodeId, Share>>,
    arrived: Condvar,
}

impl PeerInterceptor for AccountInbox {
    /// Takes a message of this member if it needs a signature. Returns whether it did.
    fn diverts_outgoing(&self, to: NodeId, message: &PeerMessage) -> bool {
        let PeerMessage::Raft { message, .. } = message else { return false };
        let is_vote = needs_signature(message);
        if is_vote {
            self.put(self.me, Input::OwnVote(to, message.clone().map_entries(drop)), 0);
        }
        is_vote
    }

    /// Takes a peer's packet, and refuses a vote that is not in one. Returns whether it did either.
    fn diverts_incoming(&self, from: NodeId, message: &PeerMessage) -> bool {
        if let PeerMessage::ServiceRequest { body, .. } = message
            && body.first() == Some(&PACKET_TAG)
        {
            self.put(from, Input::Packet(body.clone()), body.len());
        } else if matches!(message, PeerMessage::ServiceReply { id: 0, body } if **body == [PACKET_TAG])
        {
            self.put(from, Input::RunsRaft, 0);
        } else if matches!(message, PeerMessage::Raft { message, .. } if needs_signature(message)) {
            let mut shares = self.shares.lock();
            *shares
                .entry(from)
                .or_default()
                .refused
                .entry(PeerAnomaly::UnsignedVote)
                .or_default() += 1;
        } else {
            return false;
        }
        true
    }
}

impl AccountInbox {
    pub(super) fn new(me: NodeId) -> Self {
        Self { me, shares: Mutex::default(), arrived: Condvar::new() }
    }

    fn put(&self, from: NodeId, input: Input, bytes: usize) {
        let mut shares = self.shares.lock();
        let share = shares.entry(from).or_default();
        if share.inputs.len() >= PEER_INPUTS_MAX || share.bytes >= PEER_INPUT_BYTES_MAX {
            *share.refused.entry(PeerAnomaly::Flooded).or_default() += 1;
        } else {
            share.inputs.push(input);
            share.bytes += bytes;
            self.arrived.notify_one();
        }
    }

    /// Ends the current or the next wait for input.
    pub(super) fn wake(&self) {
        self.shares.lock().entry(self.me).or_default();
        self.arrived.notify_one();
    }

    /// Waits for input until `deadline`, and takes all of it.
    pub(super) fn take(&self, deadline: Instant) -> Vec<(NodeId, Input)> {
        let mut shares = self.shares.lock();
        if shares.is_empty() {
            self.arrived.wait_until(&mut shares, deadline);
        }
        let mut all = Vec::new();
        for (peer, share) in std::mem::take(&mut *shares) {
            let refused =
                share.refused.into_iter().map(|(kind, count)| Input::Refused(kind, count));
            all.extend(share.inputs.into_iter().chain(refused).map(|input| (peer, input)));
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::{GroupId, Term};

    use super::*;

    #[test]
    fn flooding_peer_fills_only_its_own_share_of_the_accountants_queue() {
        let inbox = AccountInbox::new(NodeId(1));
        let packet =
            |bytes| PeerMessage::ServiceRequest { id: 0, body: vec![PACKET_TAG; bytes].into() };
        for (peer, count, bytes) in
            [(2, PEER_INPUTS_MAX + 1, 1), (3, 2, PEER_INPUT_BYTES_MAX), (4, 1, 1)]
        {
            assert!((0..count).all(|_| inbox.diverts_incoming(NodeId(peer), &packet(bytes))));
        }
        let inputs = inbox.take(Instant::now());
        let flooded = inputs.iter().filter(|it| it.1 == Input::Refused(PeerAnomaly::Flooded, 1));
        assert_eq!(flooded.map(|(peer, _)| peer.0).collect::<Vec<_>>(), [2, 3]);
        assert_eq!(inputs.len(), PEER_INPUTS_MAX + 4);
    }

    #[test]
    fn unsigned_vote_is_refused_and_a_pre_vote_passes() {
        let inbox = AccountInbox::new(NodeId(1));
        for pre_vote in [true, false] {
            let message = Message::RequestVoteReply { term: Term(1), pre_vote, granted: true };
            let message = PeerMessage::Raft { group: GroupId(1), message };
            assert_eq!(inbox.diverts_incoming(NodeId(2), &message), !pre_vote);
        }
        let refused = (NodeId(2), Input::Refused(PeerAnomaly::UnsignedVote, 1));
        assert_eq!(inbox.take(Instant::now()), [refused]);
    }
}
