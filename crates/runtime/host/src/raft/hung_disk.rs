//! Ends the calls that wait at a member whose disk hangs, so that their clients can turn to another
//! member before the request timeout.
//!
//! The calls time out, which leaves a write's outcome open: the others may commit it. They end only
//! when a heartbeat shows that another member still leads. If all disks hang, the clients have
//! nowhere better to go, and their calls may yet succeed.

use quorate_node::{NodeEvent, PeerMessage, ProposeError};
use quorate_raft::{Message, Mono};

use super::RaftLoop;
use crate::{
    env::{Observed, nanoseconds},
    host::RaftInput,
    oneshot::WakeBatch,
};

/// A leader whose disk hangs too steps down after an election timeout. Its last heartbeat may
/// arrive this fraction of a timeout later.
const HEARTBEAT_DELAY_DIVISOR: u64 = 8;

impl RaftLoop {
    /// Whether the waiting calls must end in this round, given that the log's job has counted as
    /// hung since `hung_at`. They do so once in each election timeout of a hang.
    #[cold]
    pub(super) fn must_end_calls(&self, now: Mono, hung_at: Mono) -> bool {
        let timeout_ns = nanoseconds(self.host.config.election_timeout);
        let is_heartbeat = |input: &RaftInput| {
            let RaftInput::Event(NodeEvent::Peer { message, .. }) = input else { return false };
            matches!(message, PeerMessage::Raft { message: Message::Heartbeat { .. }, .. })
        };
        now.since(hung_at) >= timeout_ns / HEARTBEAT_DELAY_DIVISOR
            && now.since(self.calls_ended_at) >= timeout_ns
            && self.inputs.iter().any(is_heartbeat)
            && !self
                .inputs
                .iter()
                .any(|input| matches!(input, RaftInput::LogDone(_) | RaftInput::LogSynced(_)))
    }

    /// Times out the waiting proposals and reads.
    pub(super) fn end_calls(&mut self, now: Mono) {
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
