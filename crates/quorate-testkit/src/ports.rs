//! Queues that hold a simulated member's messages and background jobs for the simulator.

use std::{collections::VecDeque, fmt, io, sync::Arc};

use parking_lot::Mutex;
use quorate_host::{Job, Jobs, Peers};
use quorate_node::PeerMessage;
use quorate_raft::NodeId;

/// Sent messages that the simulated network has not taken yet.
#[derive(Debug, Default)]
pub(crate) struct Outbox(Mutex<Vec<(NodeId, PeerMessage)>>);

impl Outbox {
    /// Takes all queued messages.
    pub(crate) fn take(&self) -> Vec<(NodeId, PeerMessage)> {
        std::mem::take(&mut *self.0.lock())
    }
}

impl Peers for Outbox {
    fn send(&self, to: NodeId, message: PeerMessage) -> bool {
        self.0.lock().push((to, message));
        true
    }
}

/// Queued background jobs, oldest first.
#[derive(Default)]
pub(crate) struct Backlog(Mutex<VecDeque<Job>>);

impl Backlog {
    /// Takes the oldest job.
    pub(crate) fn take(&self) -> Option<Job> {
        self.0.lock().pop_front()
    }

    /// Whether no job is queued.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

/// The backlog of a process. Jobs that remain when the process ends are still run, on a disk that
/// accepts no more writes, because a task waiting for one may keep the whole process in memory.
#[derive(Default)]
pub(crate) struct OwnBacklog(pub(crate) Arc<Backlog>);

impl Drop for OwnBacklog {
    fn drop(&mut self) {
        while let Some(job) = self.0.take() {
            job();
        }
    }
}

impl fmt::Debug for Backlog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backlog").finish_non_exhaustive()
    }
}

impl Jobs for Backlog {
    fn run(&self, _: &'static str, job: Job) -> io::Result<()> {
        self.0.lock().push_back(job);
        Ok(())
    }
}
