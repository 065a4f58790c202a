//! Ends the calls that wait at a member whose disk hangs, so that their clients can turn to another
//! member before the request timeout.
//!
//! The calls time out, which leaves a write's outcome open: the others may commit it. While no
//! other member leads, the clients have nowhere better to go, and the calls keep waiting.

use quorate_node::ProposeError;
use quorate_raft::Mono;

use super::RaftLoop;
use crate::{
    datadir::SYSTEM_GROUP,
    env::{Observed, nanoseconds},
    oneshot::WakeBatch,
};

impl RaftLoop {
    /// Ends the waiting calls once in each election timeout of a hang. The leader's messages cause
    /// enough rounds, so this needs no timer.
    #[cold]
    pub(super) fn end_calls_at_hung_disk(&mut self, now: Mono) {
        let timeout_ns = nanoseconds(self.host.config.election_timeout);
        let is_due = now.since(self.calls_ended_at) >= timeout_ns;
        let view = self.node.view(SYSTEM_GROUP);
        let follows = view.is_some_and(|view| view.leader.is_some_and(|it| it != view.id));
        if !is_due || !follows {
            return;
        }
        self.calls_ended_at = now;
        self.active.end_waits(Some(now));
        let mut batch = WakeBatch::default();
        for waiter in std::mem::take(&mut self.reads).into_values().flat_map(|(_, waiters)| waiters)
        {
            self.host.observer.observe(Observed::ReadFailed);
            waiter.give(Err(ProposeError::Timeout.into()), &mut batch);
        }
    }
}
