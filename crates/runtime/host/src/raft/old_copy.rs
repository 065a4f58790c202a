//! The Raft loop's part of the [guard](OldCopyGuard): it shows the logs, and keeps a returning old
//! copy from breaking promises that it has forgotten.

use quorate_node::{NodeEvent, PeerMessage};
use quorate_raft::{Mono, NodeId};

use super::RaftLoop;
use crate::host::{LogSummary, Logs, OldCopyGuard, Statement};

impl RaftLoop {
    pub(super) fn logs(&self) -> Logs {
        let summary = |group| {
            Some((group, LogSummary::of(&self.node.view(group)?, self.node.log_terms(group))))
        };
        self.replicas.keys().copied().filter_map(summary).collect()
    }

    /// Adds the logs to a statement for a peer, or else shows them to the guard.
    #[cold]
    pub(super) fn show_logs(&mut self, answer: Option<Box<(NodeId, Statement)>>) {
        let logs = self.logs();
        let Some(answer) = answer else {
            // Messages that have passed the gate may still be queued.
            self.is_frozen |= OldCopyGuard::of(&self.host).judge_own_logs(logs);
            return;
        };
        let (to, statement) = *answer;
        self.effects.send.push((to, statement.with_logs(logs).encode()));
    }

    /// Takes a peer's message while some log is below its floor.
    #[cold]
    pub(super) fn take_above_floor(&mut self, now: Mono, from: NodeId, message: PeerMessage) {
        if let Some(group) = message.group()
            && let (Some(floor), Some(view)) = (self.floors.get(&group), self.node.view(group))
        {
            if !floor.admits(view.last, &message) {
                return;
            }
            // A committed entry is never taken back.
            if view.commit == view.last.index && floor.is_reached_by(view.last) {
                self.floors.remove(&group);
            }
        }
        self.step(now, NodeEvent::Peer { from, message });
    }
}
