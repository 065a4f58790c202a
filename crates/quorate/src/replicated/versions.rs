//! The version of a group, and the refusal of a state machine that is older.
//!
//! A raise is an entry of the group's log, and a snapshot records the last one. So a replica learns
//! of a version before it gets any command or state that needs it.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use anyhow::ensure;
use parking_lot::Mutex;
use quorate_raft::GroupId;

use super::library_state;
use crate::{BoxError, FatalKind, StateMachine, command::Command, snapshot::SnapshotFile};

/// Decodes a command as a state machine would, and returns the version that it needs.
type CommandCheck = fn(&[u8]) -> Result<u32, BoxError>;

/// The versions of one replica, for its handles and its peers.
#[derive(Debug, Default)]
pub(crate) struct ReplicaVersions {
    declared: Mutex<Option<u32>>,
    command_check: Mutex<Option<CommandCheck>>,
    applied: AtomicU32,
}

impl ReplicaVersions {
    /// The version of the last state machine that the replica was given in this run.
    pub(crate) fn declared(&self) -> Option<u32> {
        *self.declared.lock()
    }

    /// The check of that state machine.
    pub(crate) fn command_check(&self) -> Option<CommandCheck> {
        *self.command_check.lock()
    }

    pub(super) fn declare<M: StateMachine>(&self, machine: &M) {
        *self.declared.lock() = Some(machine.declared_version());
        *self.command_check.lock() = Some(M::checked_version);
    }

    /// The group's version, as far as this replica has applied its log.
    pub(crate) fn applied(&self) -> u32 {
        self.applied.load(SeqCst)
    }

    /// Whether the state machine is of a later version than the group.
    pub(crate) fn can_rise(&self) -> bool {
        self.declared() > Some(self.applied())
    }

    /// A raise is committed, so it holds even while a new state machine replays older entries.
    pub(super) fn publish(&self, version: u32) {
        self.applied.fetch_max(version, SeqCst);
    }
}

/// Checks that `machine` may run in a group of this `version`.
pub(crate) fn check(
    machine: &impl StateMachine,
    group: GroupId,
    version: u32,
) -> anyhow::Result<()> {
    let declared = machine.declared_version();
    ensure!(
        declared >= version,
        FatalKind::OlderProgram.error(format!(
            "group {} was raised to version {version}, and this program's state machine has \
             version {declared}: run a program whose `Machine::VERSION` is at least {version}",
            group.0
        ))
    );
    Ok(())
}

/// Checks that `machine` can take the state in `file`, and all commands behind it.
pub(super) fn check_file(
    machine: &impl StateMachine,
    group: GroupId,
    file: &SnapshotFile,
) -> anyhow::Result<()> {
    check(machine, group, highest_in(&file.head.library)?)
}

/// The version that the library's part of a snapshot reaches, with the commands behind its state.
pub(super) fn highest_in(library: &[u8]) -> anyhow::Result<u32> {
    let (tail, library) = library_state::split_tail(library)?;
    let commands = tail.iter().flat_map(|tail| &tail.commands);
    let raises = commands.filter_map(|(_, command)| {
        let Command::Raise(version) = Command::decode(command)? else { return None };
        Some(version)
    });
    Ok(raises.fold(library_state::decode(library)?.1.version, u32::max))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replicated::{Records, loading, sessions::Sessions},
        snapshot::set_aside,
        test_cluster::{Blob, TestCluster},
    };

    #[test]
    fn older_program_gets_no_state_that_a_trial_has_displaced() {
        let mut cluster = TestCluster::new(1);
        cluster.create(7);
        let shard = cluster.replica(1, 7);
        cluster.run(shard.submit(b"+new")).unwrap();
        cluster.run(shard.backup("data/copy")).unwrap();
        let mut file = set_aside::open(&shard.process().host, "data/copy".as_ref()).unwrap();
        let restored = |file: &SnapshotFile| {
            let mut machine = Blob::default();
            loading::restore_state(&mut machine, GroupId(7), file, 1).map(|()| machine.0)
        };
        assert_eq!(restored(&file).unwrap(), b"new");
        file.head.library = include_bytes!("../../testdata/library-state-8").to_vec().into();
        let refusal = restored(&file).unwrap_err().to_string();
        assert!(refusal.contains("raised to version 2"), "{refusal}");
    }

    #[test]
    fn version_is_stored_only_once_it_is_raised_and_not_at_a_witness() {
        let fixture = include_bytes!("../../testdata/library-state-8");
        let mut sessions = Sessions::default();
        let unraised = library_state::encode(&Records::default(), &sessions);
        assert_eq!(unraised.first(), Some(&1));
        sessions.version = 2;
        assert_eq!(library_state::encode(&Records::default(), &sessions), fixture);
        let restored = library_state::for_restore(fixture, |_| true).unwrap();
        assert_eq!(library_state::decode(&restored).unwrap().1, sessions);
        assert_eq!(library_state::for_witness(fixture).unwrap(), unraised);
        assert!(library_state::decode(&fixture[..5]).is_err());
    }
}
