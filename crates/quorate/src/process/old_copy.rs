//! The library's side of the host's [guard](OldCopyGuard) against an old copy of the directory.

use quorate_host::{GuardedProgram, OldCopyGuard};
use quorate_node::PeerMessage;
use quorate_raft::NodeId;

use super::Process;

impl Process {
    /// Takes the evidence of a caller that the transport has refused as unknown.
    pub(crate) fn take_evidence(&self, caller: NodeId, evidence: &[u8]) {
        self.old_copy.take_evidence(&self.peer_name(caller), evidence, "");
    }

    pub(crate) fn guard(&self) -> &OldCopyGuard {
        &self.old_copy
    }
}

impl GuardedProgram for Process {
    fn deliver_held(&self, from: NodeId, message: PeerMessage) {
        self.deliver(from, message);
    }

    fn peer_name(&self, peer: NodeId) -> String {
        self.number_of(peer).unwrap_or(peer.0).to_string()
    }
}
