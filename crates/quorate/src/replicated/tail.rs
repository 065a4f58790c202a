//! The commands that a backup carries behind its state, and the backups that are made with them.
//!
//! A member learns of a commit late, and forgets the newest ones in a restart. So an acknowledged
//! command may be in its log and not in its state. The replica must not apply it, since its group
//! may return. The restore does, at its old index.

use std::{io, path::Path, sync::Arc};

use anyhow::Context;
use quorate_node::Envelope;
use quorate_raft::{EntryId, EntryKind, EntryRange, Index};

use super::{Change, GroupChange, Records, RestoreChange, SharedState, library_state};
use crate::{
    FrozenState, StateMachine,
    command::Command,
    machine::TooDeep,
    process::Group,
    snapshot::{Head, SnapshotFile},
};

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
    /// Writes a backup of the state, and of the log up to `last`. Returns its last index. `call` is
    /// that of its stamp.
    pub(crate) fn back_up_with_log(
        &self,
        last: Index,
        path: &Path,
        call: u64,
    ) -> anyhow::Result<u64> {
        self.group.check_has_data()?;
        let (head, state, state_index) = self.freeze_within(last)?;
        let last = last.max(head.applied.index);
        let copy = StoredCopy::read(&self.group, head, None, last)?;
        match copy.write(&self.group, Some((state, state_index)), path, call) {
            // Such a state has no snapshot, so the log still has its commands.
            Err(error) if TooDeep::caused(&error) => {
                let copy = StoredCopy::of(&self.group, EntryId::default(), last)?;
                if copy.lacks_state() {
                    return Err(error);
                }
                copy.write(&self.group, None, path, call)?;
            }
            written => written?,
        }
        Ok(state_index.max(last.0))
    }
}

/// A position in a replica's log, and the commands that follow it.
pub(crate) struct StoredCopy {
    head: Head,
    /// The snapshot at that position.
    file: Option<Arc<SnapshotFile>>,
    entries: Vec<quorate_node::Entry>,
}

impl StoredCopy {
    /// The newest snapshot of `group`, and its log up to `last`. No state machine is needed. The
    /// log begins after `base`, which counts only if there is no sound snapshot.
    pub(crate) fn of(group: &Group, base: EntryId, last: Index) -> anyhow::Result<Self> {
        loop {
            let newest = group.store.applied();
            let file = group.store.newest_file().filter(|_| group.store.check().is_ok());
            let head = file.as_ref().map_or_else(
                || Head { applied: base, given: base.index.0, ..Head::default() },
                |file| Head { installed: None, ..file.head.clone() },
            );
            let copy = Self::read(group, head, file, last);
            // A later snapshot may have cut the log meanwhile.
            if copy.is_ok() || group.store.applied() == newest {
                return copy;
            }
        }
    }

    fn read(
        group: &Group,
        head: Head,
        file: Option<Arc<SnapshotFile>>,
        last: Index,
    ) -> anyhow::Result<Self> {
        let range = EntryRange { first: head.applied.index.next(), last };
        let entries = (group.reader.read(group.replica.group, range, BACKUP_TAIL_BYTES_MAX))
            .context("the entries that follow the state cannot be saved")?;
        Ok(Self { head, file, entries })
    }

    /// The position that the commands follow.
    pub(crate) fn head(&self) -> &Head {
        &self.head
    }

    /// Whether the state at that position is on the state machine's own disk, or is lost.
    pub(crate) fn lacks_state(&self) -> bool {
        let has_state = self.file.as_ref().is_some_and(|file| file.replaces_state());
        !has_state && self.head.applied.index.0 > 0
    }

    fn commands(&self) -> impl Iterator<Item = anyhow::Result<(u64, &[u8], Command<'_>)>> {
        let entries = (self.head.applied.index.next().0..).zip(&self.entries);
        entries.filter(|(_, entry)| entry.meta.kind == EntryKind::Normal).map(|(index, entry)| {
            let unreadable = || format!("entry {index} can't be read");
            let command = Envelope::open(&entry.payload).with_context(unreadable)?.command;
            Ok((index, command, Command::decode(command).with_context(unreadable)?))
        })
    }

    /// Writes it as a backup. `state` and its index take the place of the snapshot's state.
    pub(crate) fn write(
        &self,
        group: &Group,
        state: Option<(FrozenState, u64)>,
        path: &Path,
        call: u64,
    ) -> anyhow::Result<()> {
        let applied = self.head.applied;
        let (earlier, library) = library_state::split_tail(&self.head.library)?;
        let mut tail =
            earlier.unwrap_or(Tail { state_index: applied.index.0, commands: Vec::new() });
        let (mut records, sessions) = library_state::decode(library)?;
        for command in self.commands() {
            let (index, command, decoded) = command?;
            note_new_group(&mut records, &decoded);
            tail.commands.extend(belongs(&decoded).then_some((index, command)));
        }
        let state = if let Some((state, index)) = state {
            tail.state_index = index;
            Some(state)
        } else {
            self.file.clone().filter(|file| file.has_state).map(|file| {
                FrozenState::new(move |to| {
                    Ok(file.read_state(|from| Ok(io::copy(from, to).map(drop)?))?)
                })
            })
        };
        let mut library = library_state::encode(&records, &sessions);
        // Without a state, the tail says whether the commands are all that there ever were.
        if !tail.commands.is_empty() || state.is_none() || tail.state_index < applied.index.0 {
            library = library_state::with_tail(&tail, &library);
        }
        let index = Index(applied.index.0 + self.entries.len() as u64);
        let last = self.entries.last().map_or(applied, |it| EntryId { term: it.meta.term, index });
        let stamp = Some(group.stamp(last, call));
        group.store.back_up(
            path,
            Head { library: library.into(), stamp, ..self.head.clone() },
            state,
        )
    }
}

/// Lists a group that `command` creates, so that a restore asks for its backup.
fn note_new_group(records: &mut Records, command: &Command<'_>) {
    if let Command::Change(
        _,
        Change::CreateGroup(id, _)
        | Change::CreateCounted(id, _)
        | Change::Restore(id, RestoreChange::Switch { .. })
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
pub(super) fn belongs(command: &Command<'_>) -> bool {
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
