//! The host's interface to the transport: sending, routing incoming messages, and admission.

use quorate_node::{Admission, DirectoryId, NodeEvent, PeerInfo, PeerMessage};
use quorate_raft::{GroupId, NodeId};

use super::{Host, RaftInput};
use crate::{
    peers::{AlreadyBootstrapped, KnownMembers, ServiceMessage},
    queue::Source,
    snapshot::{BaseQuery, ReceivedChunk, Snapshots},
};

impl Host {
    /// Sends to a peer. A message that can't be sent is lost; says whether it was taken.
    pub fn send(&self, to: NodeId, message: PeerMessage) -> bool {
        self.peers.send(to, message)
    }

    /// The same with the Raft side's next round, in one write with all else for that peer. A loss after that is told to nobody.
    pub fn send_soon(&self, to: NodeId, message: PeerMessage) -> bool {
        let bytes = message.content_bytes();
        self.raft.offer(Source::Peer, RaftInput::Send(to, message), bytes).is_ok()
    }

    /// Sends to peers all that a round wants said. Answers whose messages could not be sent, and to whom.
    pub(crate) fn send_all(
        &self,
        messages: &mut Vec<(NodeId, PeerMessage)>,
    ) -> Vec<(GroupId, NodeId)> {
        self.peers.send_all(messages)
    }

    /// These are the members from now on, this one among them, and where they listen (`host:port`). Says whether everybody was told who has
    /// to know.
    pub fn meet(&self, known: &KnownMembers) -> bool {
        let KnownMembers { members, leaving, removed } = known;
        let mut peers = leaving.clone();
        peers.extend(members.iter().map(|(node, address)| (*node, address.clone())));
        self.admission.expect(members.keys().copied(), removed);
        self.report_command_version();
        self.peers.meet(&peers, removed)
    }

    /// A member said something that is for the node or about a snapshot. Waits for nothing. What it answers is a service's, and not for
    /// the groups.
    pub fn take_peer_message(&self, from: NodeId, message: PeerMessage) -> Option<ServiceMessage> {
        match message {
            PeerMessage::Alive
            | PeerMessage::Raft { .. }
            | PeerMessage::Forward { .. }
            | PeerMessage::ForwardAck { .. }
            | PeerMessage::ForwardRefused { .. } => {
                let bytes = message.content_bytes();
                let input = RaftInput::Event(NodeEvent::Peer { from, message });
                // Lost, as on the way: the peer sends again what matters.
                let _ = self.raft.offer(Source::Peer, input, bytes);
            }
            PeerMessage::SnapshotChunk {
                group, term, transfer, snapshot, number, data, ..
            } => {
                let chunk = ReceivedChunk { from, term, transfer, snapshot, number, data };
                if let Some(replica) = self.replica(group) {
                    Snapshots::take_chunk(&replica, chunk);
                }
            }
            PeerMessage::SnapshotAsk { group, transfer, part, piece_bytes } => {
                if let Some(replica) = self.replica(group) {
                    Snapshots::take_ask(&replica, BaseQuery { from, transfer, part, piece_bytes });
                }
            }
            PeerMessage::SnapshotHas { group, transfer, part, last, names } => {
                if let Some(replica) = self.replica(group) {
                    Snapshots::take_names(&replica, (from, transfer), part, (&names, last));
                }
            }
            PeerMessage::SnapshotAck { group, transfer, progress } => {
                if let Some(replica) = self.replica(group) {
                    Snapshots::take_ack(&replica, from, transfer, progress);
                }
            }
            PeerMessage::ServiceRequest { id, body } => {
                return Some(ServiceMessage::Request { id, body });
            }
            PeerMessage::ServiceReply { id, body } => {
                return Some(ServiceMessage::Reply { id, body });
            }
        }
        None
    }

    /// A member can be talked to (again).
    pub fn peer_connected(&self, peer: NodeId) {
        self.raft.put(RaftInput::Event(NodeEvent::PeerUp { node: peer }));
    }

    /// A connection to a member was lost.
    pub fn peer_disconnected(&self, peer: NodeId) {
        self.raft.put(RaftInput::Event(NodeEvent::PeerDown { node: peer }));
    }

    /// A member's process has ended, it seems: if it led a group, its successor is looked for at once.
    pub fn peer_gone(&self, peer: NodeId) {
        self.raft.put(RaftInput::Event(NodeEvent::PeerGone { node: peer }));
    }

    /// What this member says of itself before anything else.
    pub fn card(&self) -> PeerInfo {
        self.admission.card(self.config.command_versions.1)
    }

    /// Whether a member with this card may be talked to: to be asked before anything is exchanged with it, in both directions.
    /// Waits for the disk when it is met for the first time.
    pub fn admits(&self, peer: NodeId, card: PeerInfo) -> Admission {
        // No member says so: taken in, it would keep all others from proposing anything.
        if card.command_version < self.config.command_versions.0 {
            return Admission::Unavailable;
        }
        match self.admission.admits(peer, card, || self.report_command_version()) {
            Ok(true) => Admission::Admitted,
            Ok(false) => Admission::OtherDirectory,
            Err(error) => {
                self.end(error.into_anyhow().context("remember a member"));
                Admission::Unavailable
            }
        }
    }

    /// Whether a member is known by this data directory.
    pub fn knows(&self, member: NodeId, directory: DirectoryId) -> bool {
        self.admission.knows(member, directory)
    }

    /// Whether any data directory is known for a member, from a meeting or from the group.
    pub fn knows_any_directory(&self, member: NodeId) -> bool {
        self.admission.knows_any(member)
    }

    /// A member says that this one was removed. It is told once the Raft side can't hear it from the log any more.
    pub fn is_removed(&self, by: NodeId) {
        self.admission.note_removed();
        tracing::warn!(by = format!("{:x}", by.0), "this member was removed from its cluster");
    }

    /// Whether another member said so.
    pub fn was_removed(&self) -> bool {
        self.admission.was_removed()
    }

    /// A member knows this one from another data directory: it has to end.
    pub fn is_known_from_elsewhere(&self, by: NodeId) {
        self.end_as_known_from_elsewhere(format!("member {:x}", by.0));
    }

    /// Takes in which directories a group agreed on for its members. It may know this member from another one: then the process
    /// has to end.
    ///
    /// # Errors
    /// [`AlreadyBootstrapped`].
    pub fn learn_directories(
        &self,
        agreed: impl IntoIterator<Item = (NodeId, DirectoryId)>,
    ) -> Result<(), AlreadyBootstrapped> {
        if self.admission.learn(agreed) {
            let me = self.identity.me;
            return Err(AlreadyBootstrapped::new(
                me,
                "the group".to_owned(),
                &self.config.data_dir,
            ));
        }
        Ok(())
    }

    /// The directories that this member knows and the group has not agreed on, for a proposal; `None` while one is in flight, or
    /// when there are none. Say [`Host::directories_proposed`] when it has its answer.
    pub fn directories_to_propose(&self) -> Option<Vec<(NodeId, DirectoryId)>> {
        self.admission.to_propose()
    }

    /// That proposal has its answer.
    pub fn directories_proposed(&self) {
        self.admission.proposed();
    }

    /// The node hears which commands all members can apply.
    pub(crate) fn report_command_version(&self) {
        let first = self.identity.members.keys().copied().collect();
        let version = self.admission.command_version(&first, self.config.command_versions);
        self.raft.put(RaftInput::Event(NodeEvent::CommandVersion { version }));
    }

    fn end_as_known_from_elsewhere(&self, by: String) {
        self.end(AlreadyBootstrapped::new(self.identity.me, by, &self.config.data_dir).into());
    }
}
