//! Recognises a forced snapshot, which [a forced start](crate::startup) writes.
//!
//! It has a tail, and counts as installed with this node as the only member. No leader sends that.

use quorate_raft::Membership;

use super::{SnapshotFile, SnapshotStore};
use crate::replicated::library_state;

impl SnapshotFile {
    /// The index of its last command. Unlike its last entry, a forced start does not move that.
    pub(crate) fn last_command(&self) -> u64 {
        library_state::last_tail_command(&self.head.library).unwrap_or(0).max(self.head.given)
    }

    /// Whether its tail follows a state that the state machine has: the one that the program
    /// passes, or one on disk that has applied nothing.
    pub(crate) fn follows_given_state(&self) -> bool {
        !self.has_state
            && self.head.given == 0
            && library_state::tail_start(&self.head.library).is_some()
    }
}

impl SnapshotStore {
    fn forced_file(&self) -> Option<std::sync::Arc<SnapshotFile>> {
        let is_alone = |it: &Membership| *it == Membership::of_voters([self.node]);
        self.newest_file().filter(|it| it.head.installed.as_ref().is_some_and(is_alone))
    }

    /// The last index of the old log, if the newest snapshot is a forced one.
    pub(crate) fn forced_after(&self) -> Option<u64> {
        library_state::tail_end(&self.forced_file()?.head.library)
    }

    /// The same, if a state on disk goes on with the tail, instead of being replaced.
    pub(crate) fn continues_after(&self) -> Option<u64> {
        let file = self.forced_file()?;
        let is_initial = library_state::tail_start(&file.head.library)? == 0;
        self.forced_after().filter(|_| !file.has_state || is_initial)
    }
}
