//! Passes the messages of untrusted peers through the program's [screen](crate::PeerScreen).

use quorate_node::{NodeEffects, NodeEvent, PeerMessage};
use quorate_raft::{Index, Mono, NodeId, Reject};

use super::RaftLoop;
use crate::env::PeerFault;

impl RaftLoop {
    pub(super) fn take_screened(&mut self, now: Mono, from: NodeId, message: PeerMessage) {
        let Some(group) = message.group() else {
            return self.step(now, NodeEvent::Peer { from, message });
        };
        let (Some(screen), Some(core), Some(replica)) =
            (self.host.screen(), self.node.core(group), self.replicas.get(&group))
        else {
            return;
        };
        let applied = Index(replica.status.applied());
        let Some(message) = screen.admit(now, (core, applied), from, message) else { return };
        self.step(now, NodeEvent::Peer { from, message });
        if let Some((screen, view)) = self.host.screen().zip(self.node.view(group)) {
            screen.stepped(&view);
        }
    }

    /// Tells the screen what the node has refused in this round.
    pub(super) fn report_faults(&self, effects: &NodeEffects) {
        let Some(screen) = self.host.screen() else { return };
        for refused in &effects.refused {
            if matches!(refused.why, Reject::Malformed(_) | Reject::Conflict { .. }) {
                screen.refused(refused.from, PeerFault::Message);
            }
        }
        for (from, _) in &effects.unreadable {
            screen.refused(*from, PeerFault::Command);
        }
    }
}
