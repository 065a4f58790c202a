//! The host's interface to the transport: sending, routing incoming messages, and admission.

use std::{collections::BTreeMap, sync::Arc};

use quorate_node::{Admission, DirectoryId, NodeEvent, PeerInfo, PeerMessage};
use quorate_raft::{GroupId, Message, NodeId};

use super::{Host, RaftInput};
use crate::{
    env::PeerScreen,
    peers::{AlreadyBootstrapped, KnownMembers, ServiceMessage},
    queue::Source,
    snapshot::{BaseQuery, ReceivedChunk, Snapshots},
};

/// What an entry, a proposal or a member in a message takes in memory beside its content, about.
const ITEM_BYTES: u64 = 64;

/// The length of a message's lists.
fn items(message: &PeerMessage) -> usize {
    if let PeerMessage::Raft { message: Message::AppendEntries { entries, .. }, .. } = message {
        entries.len()
    } else if let PeerMessage::Raft { message: Message::InstallSnapshot { snapshot, .. }, .. } =
        message
    {
        snapshot.membership.members().len()
    } else if let PeerMessage::Forward { proposals, .. } = message {
        proposals.len()
    } else if let PeerMessage::ForwardRefused { numbers, .. } = message {
        numbers.len()
    } else {
        0
    }
}

/// The memory that a message's lists take beside their content, about.
pub(super) fn list_bytes(message: &PeerMessage) -> u64 {
    items(message) as u64 * ITEM_BYTES
}

impl Host {
    /// Has `screen` check what peers send from now on. The first one stays.
    pub fn screen_peers(&self, screen: Arc<dyn PeerScreen>) {
        self.snapshot_env.screen.get_or_init(|| screen);
    }

    pub(crate) fn screen(&self) -> Option<&dyn PeerScreen> {
        self.snapshot_env.screen.get().map(|screen| &**screen)
    }

    /// Sends to a peer. Returns whether the message was accepted; otherwise it is lost.
    pub fn send(&self, to: NodeId, message: PeerMessage) -> bool {
        self.peers.send(to, message)
    }

    /// Sends with the Raft loop's next round, in one write with the other messages for that peer. A
    /// later loss is not reported.
    pub fn send_soon(&self, to: NodeId, message: PeerMessage) -> bool {
        let bytes = message.content_bytes();
        self.raft.offer(Source::Peer, RaftInput::Send(to, message), bytes).is_ok()
    }

    /// Sends a round's messages. Returns the group and the receiver of each that was not accepted.
    pub(crate) fn send_all(
        &self,
        messages: &mut Vec<(NodeId, PeerMessage)>,
    ) -> Vec<(GroupId, NodeId)> {
        self.peers.send_all(messages)
    }

    /// Sets the members, including this one, and their addresses (`host:port`). Returns whether the
    /// transport accepted the update.
    pub fn meet(&self, known: &KnownMembers) -> bool {
        let KnownMembers { members, leaving, removed } = known;
        let mut peers = leaving.clone();
        peers.extend(members.iter().map(|(node, address)| (*node, address.clone())));
        self.admission.expect(members.keys().copied(), removed);
        self.report_command_version();
        self.peers.meet(&peers, removed)
    }

    /// Routes a peer's message to the node or to a snapshot transfer, without blocking. A service
    /// message is returned to the caller.
    pub fn take_peer_message(&self, from: NodeId, message: PeerMessage) -> Option<ServiceMessage> {
        match message {
            PeerMessage::Alive
            | PeerMessage::Raft { .. }
            | PeerMessage::Forward { .. }
            | PeerMessage::ForwardAck { .. }
            | PeerMessage::ForwardRefused { .. } => {
                // An untrusted peer could fill the queue with lists of empty items.
                let lists = self.screen().map_or(0, |_| list_bytes(&message));
                let bytes = message.content_bytes() + lists;
                let input = RaftInput::Event(NodeEvent::Peer { from, message });
                // A refused message counts as lost in transit: the peer resends what matters.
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
                    Snapshots::take_names(&replica, from, transfer, part, &names, last);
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

    /// Sets the node of each replica that has an [id](crate::Replica::with_id) of its own. Quiet
    /// groups watch nodes.
    pub fn set_aliases(&self, aliases: BTreeMap<NodeId, NodeId>) {
        self.raft.put(RaftInput::Aliases(aliases));
    }

    /// A connection to a member was established.
    pub fn peer_connected(&self, peer: NodeId) {
        self.raft.put(RaftInput::Event(NodeEvent::PeerUp { node: peer }));
        self.idleness.note_work();
    }

    /// A connection to a member was lost.
    pub fn peer_disconnected(&self, peer: NodeId) {
        self.await_if_incomplete(peer);
        self.raft.put(RaftInput::Event(NodeEvent::PeerDown { node: peer }));
        self.idleness.note_work();
    }

    /// A member's process seems to have ended. Groups that it led elect a successor at once.
    pub fn peer_gone(&self, peer: NodeId) {
        self.raft.put(RaftInput::Event(NodeEvent::PeerGone { node: peer }));
    }

    /// What this member announces in the handshake.
    pub fn peer_info(&self) -> PeerInfo {
        self.admission.peer_info(self.config.command_versions.1)
    }

    /// Whether a peer with this handshake is admitted. Call it before exchanging anything, on
    /// incoming and outgoing connections. Blocks on the disk at the first contact.
    pub fn admits(&self, peer: NodeId, peer_info: PeerInfo) -> Admission {
        // No real member announces this. Recording it would keep all others from proposing.
        if peer_info.command_version < self.config.command_versions.0 {
            return Admission::Unavailable;
        }
        // Before the contact is stored, or a second connection might pass the gate meanwhile.
        self.await_if_late(peer);
        match self.admission.admits(peer, peer_info, || self.report_command_version()) {
            Ok(true) => Admission::Admitted,
            Ok(false) => Admission::OtherDirectory,
            Err(error) => {
                self.end(error.into_anyhow().context("record a member's data directory"));
                Admission::Unavailable
            }
        }
    }

    /// The peers that were [admitted](Self::admits) in any run, with their last handshakes.
    pub fn admitted_peers(&self) -> Vec<(NodeId, PeerInfo)> {
        self.admission.met()
    }

    /// Whether `directory` is the known data directory of `member`.
    pub fn knows(&self, member: NodeId, directory: DirectoryId) -> bool {
        self.admission.knows(member, directory)
    }

    /// The data directory that is known for `member`, from a handshake or from the group.
    pub fn directory_of(&self, member: NodeId) -> Option<DirectoryId> {
        self.admission.directory_of(member)
    }

    /// Whether any data directory is known for `member`, from a handshake or from the group.
    pub fn knows_any_directory(&self, member: NodeId) -> bool {
        self.admission.knows_any(member)
    }

    /// Records a peer's report that this member was removed. Peers report it once the Raft loop can
    /// no longer learn it from the log.
    pub fn is_removed(&self, by: NodeId) {
        self.admission.note_removed();
        self.idleness.note_work();
        tracing::warn!(by = format!("{:x}", by.0), "this member was removed from its cluster");
    }

    /// Whether a peer has reported that this member was removed.
    pub fn was_removed(&self) -> bool {
        self.admission.was_removed()
    }

    /// Ends the process, because the peer `by` knows this member with another data directory.
    pub fn is_known_from_elsewhere(&self, by: NodeId) {
        self.end_as_known_from_elsewhere(format!("member {:x}", by.0));
    }

    /// Learns the members' data directories that the group has agreed on.
    ///
    /// # Errors
    /// The group knows this member with another directory. The process must end.
    pub fn learn_directories(
        &self,
        agreed: impl IntoIterator<Item = (NodeId, DirectoryId)>,
    ) -> Result<(), AlreadyBootstrapped> {
        let agreed: Vec<_> = agreed.into_iter().collect();
        self.note_committed_founders(&agreed);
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

    /// The directories that this member knows and the group has not agreed on. `None` if there are
    /// none, or while a proposal is in flight. Call [`Host::directories_proposed`] when the
    /// proposal is answered.
    pub fn directories_to_propose(&self) -> Option<Vec<(NodeId, DirectoryId)>> {
        self.admission.to_propose()
    }

    /// Reports that the proposal of directories was answered.
    pub fn directories_proposed(&self) {
        self.admission.proposed();
    }

    /// Tells the node the newest command version that all members can apply.
    pub(crate) fn report_command_version(&self) {
        let version = self.command_version();
        self.raft.put(RaftInput::Event(NodeEvent::CommandVersion { version }));
    }

    /// Reports that no member runs without support for `version`, as when the replicated state
    /// requires it. A member that was never met then no longer holds such commands back.
    pub fn require_command_version(&self, version: u8) {
        if self.admission.raise_version_floor(version) {
            self.report_command_version();
        }
    }

    /// The newest command version that all members can apply.
    pub fn command_version(&self) -> u8 {
        let first = self.identity.members.keys().copied().collect();
        self.admission.command_version(&first, self.config.command_versions)
    }

    fn end_as_known_from_elsewhere(&self, by: String) {
        self.end(AlreadyBootstrapped::new(self.identity.me, by, &self.config.data_dir).into());
    }
}
