//! The spans of a sampled call's proposal: Raft, this member's disk, and the state machine.

use std::sync::Arc;

use quorate_etcd_api::trace::SpanParent;
use quorate_host::{
    Milestone::{Applied, Applying, Committed, Proposed, Synced, Syncing, Writing},
    Stopwatch,
};

/// Records the spans when it is dropped, so a call that timed out or was canceled shows where its
/// proposal stood.
#[derive(Debug)]
pub(crate) struct ProposalTrace {
    pub(crate) call: Arc<SpanParent>,
    pub(crate) stopwatch: Stopwatch,
}

impl Drop for ProposalTrace {
    fn drop(&mut self) {
        let Self { call, stopwatch } = self;
        let step = |parent: &SpanParent, name, from, to| {
            stopwatch.at(from).map(|begun| parent.step(name, begun, stopwatch.at(to)))
        };
        if let Some(raft) = step(call, "raft.commit", Proposed, Committed) {
            step(&raft, "disk.write", Writing, Syncing);
            step(&raft, "disk.sync", Syncing, Synced);
        }
        step(call, "apply.wait", Committed, Applying);
        step(call, "apply.run", Applying, Applied);
    }
}
