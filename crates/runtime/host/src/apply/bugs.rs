//! The wrong behaviour of the apply loop under [injected bugs](Bug). Without the feature `mutants`,
//! none of it is reachable.

use std::collections::VecDeque;

use quorate_engine::Engine;
use quorate_raft::Index;

use super::{ApplyLoop, StateMachine};
use crate::{bugs::Bug, host::Host};

impl<M: StateMachine> ApplyLoop<M> {
    /// Returns `durable`, or under [`Bug::CheckpointOvertaken`] the applied index.
    pub(super) fn overtaken_by_bug(&self, durable: Index) -> Index {
        let is_on = self.replica.host.makes(Bug::CheckpointOvertaken);
        if is_on { self.machine.applied().index } else { durable }
    }

    /// Under [`Bug::CheckpointUnsynced`], reports a checkpoint without making one. Returns whether
    /// it did.
    pub(super) fn fakes_checkpoint_by_bug(&mut self) -> bool {
        let is_on = self.replica.host.makes(Bug::CheckpointUnsynced);
        if is_on {
            self.restart_checkpoint_interval();
            self.report_checkpoint(self.machine.applied().index);
        }
        is_on
    }
}

/// Under [`Bug::ReplacedStateCloses`], closes the state that an install has just added to
/// `replaced`, although it may have readers.
pub(super) fn close_replaced_state(
    host: &Host,
    replaced: &mut VecDeque<Box<dyn Engine>>,
    was_added: bool,
) {
    if was_added && host.makes(Bug::ReplacedStateCloses) {
        replaced.pop_back();
    }
}
