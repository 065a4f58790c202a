//! Sets a copy aside when bytes of an earlier release have lost a value.
//!
//! Release 0.6.0 lets a program remove a field, so its snapshots and commands are still read. The
//! value stays in the snapshot and the log until the next snapshot, which waits for the copy.

use quorate_raft::EntryId;

use super::{Replicated, StoredCopy};
use crate::{StateMachine, machine::dropping, snapshot::set_aside};

impl<M: StateMachine> Replicated<M> {
    /// Copies the newest snapshot and the applied log, if they hold a value that the state lacks.
    pub(super) fn keep_dropped(&mut self) -> anyhow::Result<()> {
        self.has_dropped |= dropping::take_loss();
        if !self.has_dropped {
            return Ok(());
        }
        let group = &self.state.group;
        let host = &group.replica.host;
        let id = group.replica.group;
        let path = set_aside::dropped_path(host, id, group.incarnation, self.applied)?;
        if !set_aside::exists(host, &path) {
            let copy = StoredCopy::of(group, EntryId::default(), self.applied.index)?;
            copy.write(group, None, &path, 0)?;
            tracing::warn!(
                group = id.0,
                backup = %path.display(),
                "an earlier release wrote fields that this program lacks, and their values are \
                 dropped: delete their backup unless you need them"
            );
        }
        self.has_dropped = false;
        Ok(())
    }
}
