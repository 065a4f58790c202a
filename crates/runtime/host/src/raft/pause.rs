//! The Raft loop's part of [`Replica::pause`](crate::Replica::pause).

use quorate_node::{NodeEvent, ProposeError};
use quorate_raft::{Fault, GroupId, Mono};

use super::RaftLoop;
use crate::oneshot::WakeBatch;

impl RaftLoop {
    /// Keeps the group from voting and leading, and ends the waits that only its peers could end.
    pub(super) fn pause(&mut self, now: Mono, group: GroupId) {
        let Some(replica) = self.replicas.get(&group) else { return };
        let mut batch = WakeBatch::default();
        // The others may still commit them, so their outcome is unknown.
        replica.unanswered.expire(now, &mut batch);
        let asked = self.reads.extract_if(.., |_, (of, _)| *of == group);
        let asked = asked.flat_map(|(_, (_, waiters))| waiters);
        for waiter in asked.chain(self.new_reads.remove(&group).into_iter().flatten()) {
            waiter.give(Err(ProposeError::NoLeader.into()), &mut batch);
        }
        self.step(now, NodeEvent::Fault { group, fault: Fault::DiskFull });
    }
}
