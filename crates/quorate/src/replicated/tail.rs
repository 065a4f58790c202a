//! The commands that a backup without a majority carries behind its state.
//!
//! A member learns of a commit late, and forgets the newest ones in a restart. So an acknowledged
//! command may be in its log and not in its state. The replica must not apply it, since its group
//! may return. The restore does, at its old index.

use std::path::Path;

use anyhow::Context;
use quorate_node::Envelope;
use quorate_raft::{EntryId, EntryKind, EntryRange, Index};

use super::{
    Answers, Change, GroupChange, Records, SharedState,
    applying::{Applying, Batch},
    library_state,
    shared::Position,
};
use crate::{StateMachine, command::Command, log::LogReader, snapshot::set_aside};

/// The most bytes of entries behind the state.
const BACKUP_TAIL_BYTES_MAX: u64 = 1 << 30;

/// The commands after the index of a backup's sessions.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Tail<'a> {
    /// A state on disk may have the first of them already: those up to this index.
    pub(super) state_index: u64,
    pub(super) commands: Vec<(u64, &'a [u8])>,
}

impl<M: StateMachine> SharedState<M> {
    /// Writes a backup of the state, and of the log up to `last`. Returns its last index.
    pub(crate) fn back_up_with_log(
        &self,
        log: &LogReader,
        last: Index,
        path: &Path,
    ) -> anyhow::Result<u64> {
        self.group.check_has_data()?;
        let (mut head, frozen, state_index) = self.freeze_within(last)?;
        let first = head.applied.index.next();
        let entries = log
            .read(self.group.replica.group, EntryRange { first, last }, BACKUP_TAIL_BYTES_MAX)
            .context("the entries that are not applied yet cannot be saved; try again later")?;
        let mut tail = Tail { state_index, commands: Vec::new() };
        let (mut records, sessions) = library_state::decode(&head.library)?;
        for (index, entry) in (first.0..).zip(&entries) {
            if entry.meta.kind == EntryKind::Normal {
                let unreadable = || format!("entry {index} can't be read");
                let command = Envelope::open(&entry.payload).with_context(unreadable)?.command;
                let decoded = Command::decode(command).with_context(unreadable)?;
                note_new_group(&mut records, &decoded);
                tail.commands.extend(belongs(&decoded).then_some((index, command)));
            }
        }
        head.library = library_state::encode(&records, &sessions).into();
        if !tail.commands.is_empty() {
            head.library = library_state::with_tail(&tail, &head.library).into();
        }
        let newest = entries.last().map(|it| EntryId { term: it.meta.term, index: last });
        head.stamp = Some(self.group.stamp(newest.unwrap_or(head.applied), 0));
        self.group.store.back_up(path, head, frozen).map(|()| state_index.max(last.0))
    }

    /// Saves all that this replica has, if a restore or a removal ends it. Either may have
    /// been needed because of a full disk or a bad state, so a failure does not stop it.
    pub(super) fn write_last_backup(&self) {
        let Some((log, last)) = self.group.last_backup.get() else { return };
        let replica = &self.group.replica;
        let path = set_aside::last_backup(&replica.host, replica.group).map_err(Into::into);
        if let Err(error) = path.and_then(|path| self.back_up_with_log(log, *last, &path)) {
            let (group, error) = (replica.group.0, format!("{error:#}"));
            tracing::warn!(group, error, "a replica is set aside without its newest commands");
        }
    }

    /// Applies `tail` to the state and the sessions that were restored with it.
    pub(super) fn apply_tail(
        &self,
        tail: &Tail<'_>,
        machine: &mut M,
        position: &mut Position,
    ) -> anyhow::Result<()> {
        position.on_disk = tail.state_index;
        let (answers, batch) = (&mut Answers::new(), Batch::new());
        let mut applying = Applying { state: self, machine, position, answers, batch };
        for &(index, command) in &tail.commands {
            let command = Command::decode(command).filter(belongs);
            applying.apply(index, None, command.context("the backup has an unknown command")?)?;
        }
        applying.flush()
    }
}

/// Lists a group that `command` creates, so that a restore asks for its backup.
fn note_new_group(records: &mut Records, command: &Command<'_>) {
    if let Command::Change(
        _,
        Change::CreateGroup(id, _)
        | Change::AddGroup(id, _)
        | Change::Group(id, GroupChange::Claim(_)),
    ) = command
        && *id != 0
        && !records.removed_groups.contains(id)
    {
        records.groups.entry(*id).or_default();
    }
}

/// Whether a command has a meaning outside of its cluster.
fn belongs(command: &Command<'_>) -> bool {
    !matches!(command, Command::Change(..) | Command::Hash | Command::Tick | Command::Ticks { .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_whose_creation_is_not_applied_is_listed() {
        let mut records = Records { removed_groups: [8].into(), ..Records::default() };
        let creations = [0, 7, 8].map(|id| Change::CreateGroup(id, [1].into()));
        for change in creations.into_iter().chain([Change::RemoveGroup(7)]) {
            note_new_group(&mut records, &Command::Change(Records::default(), change));
        }
        assert!(records.groups.keys().eq(&[7]));
    }

    #[test]
    fn tail_of_the_fixture_reaches_a_restored_cluster() {
        let fixture = include_bytes!("../../testdata/library-state-4");
        let tail = Tail { state_index: 5, commands: vec![(5, b"a"), (7, b"b")] };
        let restored = library_state::for_restore(fixture, |_| true).unwrap();
        for bytes in [&fixture[..], &restored] {
            assert_eq!(library_state::split_tail(bytes).unwrap().0.as_ref(), Some(&tail));
            assert!(library_state::records(bytes).unwrap().groups.contains_key(&7));
        }
        assert!(library_state::split_tail(&fixture[..30]).is_err());
        let [one, other] =
            [&fixture[..], &restored].map(|it| library_state::tail_summary(it).unwrap().unwrap());
        assert!(one[0] == 7 && one != other);
        assert!(!belongs(&Command::Hash));
    }
}
