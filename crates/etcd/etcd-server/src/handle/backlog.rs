//! Counts what a server currently holds for clients and peers. On an idle, healthy server every
//! count is zero, so anything left is a leak.

use quorate_host::RaftLoop;

use super::Handle;
use crate::apply::ApplyLoop;

/// The name of a queue or resource, and its count.
pub type Held = (&'static str, usize);

impl Handle {
    /// The counts of the shared state.
    pub fn held(&self) -> Vec<Held> {
        let shared = &self.0;
        let watches = shared.watches.stats();
        vec![
            ("waiting proposals", shared.pending.len()),
            ("calls of the leader", shared.calls.len()),
            ("calls that wait beside", shared.host.waiting_beside()),
            ("inputs of the Raft side", shared.host.inputs()),
            ("inputs of the apply side", shared.replica.inputs() + shared.machine.lock().len()),
            ("snapshots being sent", shared.replica.snapshots_sent()),
            ("snapshots being received", usize::from(shared.replica.receives_snapshot())),
            ("old states shown to clients", shared.views.len()),
            ("watch streams", watches.streams),
            ("watchers", watches.watchers),
        ]
    }
}

/// The requests that the Raft side has not answered.
pub fn held_by_raft(raft: &RaftLoop) -> Vec<Held> {
    vec![
        ("waiting reads", raft.reads_waiting()),
        ("installations", usize::from(raft.is_installing())),
    ]
}

/// The most bytes that one run of the state machine has written, and read for replies.
pub fn made_by_apply(apply: &ApplyLoop) -> usize {
    apply.machine().made_bytes_most()
}

/// The requests that the apply side has not answered.
pub fn held_by_apply(apply: &ApplyLoop) -> Vec<Held> {
    vec![("waits for a purge", apply.machine().purges_waiting())]
}
