//! A state machine that cannot read what its next entry needs, and the snapshot that ends that.
//!
//! The group goes on: it votes and stores entries, which wait here and in the log. The leader may
//! send a snapshot although this member's log has all that it covers. The node then has no use for
//! it, and the apply loop installs it in place of those entries. The log stays as it is: it durably
//! holds the snapshot's last entry, so a restart finds the state and the log in agreement.

use quorate_node::{Apply, NodeEvent};
use quorate_raft::{EntryKind, Index, SnapshotMeta};

use super::{ApplyLoop, StateMachine};
use crate::{host::RaftInput, snapshot::Snapshots};

impl<M: StateMachine> ApplyLoop<M> {
    /// Whether an entry can be applied now.
    pub(super) fn has_entries(&self) -> bool {
        !self.entries.is_empty() && !self.machine.is_stalled()
    }

    /// Tells a stalled state machine how far the next entries have no command.
    #[cold]
    pub(super) fn show_empty_entries(&mut self) {
        let empty = self.entries.iter().take_while(|(_, it)| it.meta.kind != EntryKind::Normal);
        if let Some((last, _)) = empty.last() {
            self.machine.note_empty_entries(*last);
        }
    }

    /// Installs a snapshot whose entries are committed and durable in the log, if it is of use.
    pub(super) fn skip_to(&mut self, snapshot: SnapshotMeta) -> anyhow::Result<()> {
        let last = snapshot.last.index;
        let applied = self.machine.applied().index;
        if !self.machine.is_stalled() || last < applied {
            Snapshots::discard(&self.replica, snapshot);
            return Ok(());
        }
        let (indexes, entries): (Vec<_>, Vec<_>) = self.entries.drain(..).unzip();
        self.install(&snapshot)?;
        // The log has nothing to record.
        self.installed = false;
        self.skips_to = (last > applied || self.skips_to.is_some()).then_some(last);
        self.runs_unsynced += 1;
        let Some(&first) = indexes.first() else { return Ok(()) };
        // Taken again, since the install has dropped the memberships among them.
        self.take_entries(Apply { group: self.replica.group, first, entries })
    }

    /// Drops the taken entries that the installed snapshot covers, which ends at `last`.
    #[cold]
    pub(super) fn drop_skipped(&mut self, last: Index) {
        let count = self.entries.partition_point(|(index, _)| *index <= last);
        let Some((index, _)) = self.entries.drain(..count).next_back() else { return };
        self.skips_to.take_if(|last| *last == index);
        self.skipped = Some(index);
    }

    /// Lets the node hand over more entries. That releases reads, so the snapshot must be visible.
    /// The published applied index does not tell the node: it stands still until the skip has
    /// ended.
    pub(super) fn report_skipped(&mut self) {
        if let Some(index) = self.skipped.take() {
            let event = NodeEvent::Applied { group: self.replica.group, index };
            self.replica.host.raft.put(RaftInput::Event(event));
        }
    }
}
