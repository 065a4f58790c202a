//! What a server holds at a moment for clients and peers. When nobody wants anything and everything is well, all of it is nothing;
//! what stays was forgotten.

use quorate_host::RaftLoop;

use super::Handle;
use crate::apply::ApplyLoop;

/// A kind of thing and how many of them are held.
pub type Held = (&'static str, usize);

impl Handle {
    /// What the sides share.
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

/// What the Raft side has taken in and not answered.
pub fn held_by_raft(raft: &RaftLoop) -> Vec<Held> {
    vec![
        ("waiting reads", raft.reads_waiting()),
        ("installations", usize::from(raft.is_installing())),
    ]
}

/// The most that one run of the state machine has written, and read for replies, in bytes.
pub fn made_by_apply(apply: &ApplyLoop) -> usize {
    apply.machine().made_bytes_most()
}

/// What the apply side has taken in and not answered.
pub fn held_by_apply(apply: &ApplyLoop) -> Vec<Held> {
    vec![("waits for a purge", apply.machine().purges_waiting())]
}
