//! Puts the content of a snapshot file into a state machine, with or without a replica.

use std::io::{self, Read};

use anyhow::{Context, ensure};
use quorate_raft::GroupId;

use super::{
    Answers, Records,
    applying::{Applying, Batch},
    library_state, on_disk,
    shared::Position,
    versions,
};
use crate::{
    FatalKind, StateMachine,
    command::Command,
    error::refill_advice,
    fatal::{Cancelled, MachineCall},
    snapshot::{Head, SnapshotFile},
};

/// Gives `machine` the state in `file`, as that of `index`.
pub(crate) fn restore_state<M: StateMachine>(
    machine: &mut M,
    group: GroupId,
    file: &SnapshotFile,
    index: u64,
) -> anyhow::Result<()> {
    versions::check_file(machine, group, file)?;
    read_state(machine, group, file, index, &|| false)
}

fn read_state<M: StateMachine>(
    machine: &mut M,
    group: GroupId,
    file: &SnapshotFile,
    index: u64,
    is_cancelled: &dyn Fn() -> bool,
) -> anyhow::Result<()> {
    let call = MachineCall { action: "restore the snapshot of", group, index };
    file.read_state(|from| {
        let mut from = Cancellable { from, is_cancelled, has_failed: false };
        let outcome = call.run(|| machine.restore_from(index, &mut from));
        // The state machine may have taken the error for the end of the state.
        if from.has_failed { Err(Cancelled.into()) } else { outcome }
    })
}

/// A reader that fails once its restore is cancelled.
struct Cancellable<'a> {
    from: &'a mut dyn Read,
    is_cancelled: &'a dyn Fn() -> bool,
    has_failed: bool,
}

impl Read for Cancellable<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.has_failed |= (self.is_cancelled)();
        if self.has_failed { Err(io::Error::other(Cancelled)) } else { self.from.read(to) }
    }
}

/// Checks that `machine` takes the state in `file`, and the commands behind it.
pub(crate) fn try_file<M: StateMachine>(
    machine: &mut M,
    group: GroupId,
    file: &SnapshotFile,
) -> anyhow::Result<()> {
    load(machine, group, file, false, &|| false).map(drop)
}

/// The error of a state on disk that a backup without a state cannot overwrite.
pub(crate) fn not_empty(group: GroupId, index: u64) -> anyhow::Error {
    FatalKind::Mismatch.error(format!(
        "the backup begins with an empty state, and the state machine of group {} has applied \
         index {index}: move its files away, and try again. `Member::recover` deletes them itself, \
         if you have set `Config::on_group_deleted`",
        group.0
    ))
}

/// Restores `file`, and applies its tail. If it has neither a state nor a tail, the state machine
/// must have the state on its own disk. With `continues`, the tail is the replica's own old log, in
/// which a state on disk goes on.
pub(super) fn load<M: StateMachine>(
    machine: &mut M,
    group: GroupId,
    file: &SnapshotFile,
    continues: bool,
    is_cancelled: &dyn Fn() -> bool,
) -> anyhow::Result<(Records, Position)> {
    versions::check_file(machine, group, file)?;
    let Head { applied, given, library, .. } = &file.head;
    let (tail, library) = library_state::split_tail(library)?;
    let (records, sessions) = library_state::decode(library)?;
    let mut position = Position { applied: *applied, given: *given, on_disk: 0, sessions };
    let has_begun = continues && machine.applied_on_disk().is_some_and(|index| index > 0);
    if file.has_state && !has_begun {
        position.given = tail.as_ref().map_or(applied.index.0, |it| it.state_index);
        position.on_disk = tail.as_ref().map_or(0, |it| it.state_index);
        read_state(machine, group, file, position.given, is_cancelled)?;
    } else if let Some(tail) = tail.as_ref().filter(|_| !continues) {
        // The tail has all commands. A state on disk has some if an earlier attempt was cut off.
        position.on_disk = machine.applied_on_disk().unwrap_or(0);
        ensure!(
            position.on_disk == 0 || tail.commands.iter().any(|it| it.0 == position.on_disk),
            not_empty(group, position.on_disk)
        );
    } else {
        let in_memory = (continues && *given == 0).then_some(0);
        position.on_disk = machine.applied_on_disk().or(in_memory).ok_or_else(|| {
            FatalKind::Mismatch.error("this directory belongs to an on-disk state machine")
        })?;
        ensure!(
            position.on_disk >= *given,
            FatalKind::Mismatch.error(format!(
                "the state machine has applied index {}, but had synced index {given}, and the \
                 log is cut there. Put its files back, or delete them and {}",
                position.on_disk,
                refill_advice(group)
            ))
        );
        let index = position.on_disk;
        let is_its_command = |(at, command): &(u64, &[u8])| {
            *at == index
                && matches!(Command::decode(command), Some(Command::Plain(_) | Command::Once(..)))
        };
        let is_in_tail = || tail.iter().flat_map(|it| &it.commands).any(is_its_command);
        if continues && index != *given && index <= applied.index.0 && !is_in_tail() {
            return Err(on_disk::mismatch(group, index, on_disk::NO_COMMAND));
        }
    }
    let mut applying = Applying {
        id: group,
        group: None,
        machine,
        position: &mut position,
        answers: &mut Answers::new(),
        batch: Batch::new(),
    };
    for &(index, command) in tail.iter().flat_map(|tail| &tail.commands) {
        // The writer has applied the changes of the records, so a sound tail has none.
        let command = Command::decode(command).filter(|it| !matches!(it, Command::Change(..)));
        applying.apply(index, None, command.context("the backup has an unknown command")?)?;
    }
    applying.flush()?;
    drop(applying);
    Ok((records, position))
}
