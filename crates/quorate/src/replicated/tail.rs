//! The commands that a backup carries behind its state, and the backups that are made with them.
//!
//! A member learns of a commit late, and forgets the newest ones in a restart. So an acknowledged
//! command may be in its log and not in its state. The replica must not apply it, since its group
//! may return. The restore does, at its old index.
//!
//! A restore must reach the state that the replica would have reached, so every entry takes effect
//! through the code that a replica runs. Changes of the records are applied when the backup is
//! written, because a restore reads and edits the records before it has a state machine. They
//! depend on no other command. The sessions and the state depend on each other, so their commands
//! form the tail, ticks included, and the restore applies them.

use std::{io, path::Path, sync::Arc};

use anyhow::Context;
use quorate_node::Envelope;
use quorate_raft::{EntryId, EntryKind, EntryRange, Index};

use super::{SharedState, library_state, versions};
use crate::{
    FrozenState, StateMachine,
    command::Command,
    machine::{TooDeep, Unreadable},
    process::Group,
    snapshot::{Head, Pace, SnapshotFile, Unsaved},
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
            Err(error) if TooDeep::caused(&error) || Unreadable::caused(&error) => {
                let copy = StoredCopy::of(&self.group, EntryId::default(), last)?;
                // Without a file, not even the initial state was readable, and it may hold data.
                if copy.lacks_state() || (copy.file.is_none() && Unreadable::caused(&error)) {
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
    /// Whether the commands follow an initial state that no file holds.
    follows_unsaved: bool,
    /// The index of the first entry.
    first: Index,
    entries: Vec<quorate_node::Entry>,
}

impl StoredCopy {
    /// The newest snapshot of `group`, and its log up to `last`. No state machine is needed. The
    /// log begins after `base`, which counts only if there is no sound snapshot.
    pub(crate) fn of(group: &Group, base: EntryId, last: Index) -> anyhow::Result<Self> {
        let base = group.store.entry_past_base(base);
        loop {
            let newest = group.store.applied();
            // Before the file, whose arrival ends the record.
            let is_unsaved = matches!(group.store.unsaved(), Some(Unsaved::Began(_)));
            let file = group.store.newest_file().filter(|_| group.store.check().is_ok());
            let follows_unsaved =
                is_unsaved && file.as_ref().is_none_or(|it| it.follows_given_state());
            let head = file.as_ref().map_or_else(
                || Head { applied: base, given: base.index.0, ..Head::default() },
                |file| {
                    let given = if file.is_initial() { 0 } else { file.head.given };
                    Head { given, installed: None, ..file.head.clone() }
                },
            );
            let copy = Self::read(group, head, file, last).map(|it| Self { follows_unsaved, ..it });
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
        let before = head.applied.index.max(group.store.base().index);
        let first = before.next();
        let range = EntryRange { first, last: last.max(before) };
        let entries = (group.reader.read(group.replica.group, range, BACKUP_TAIL_BYTES_MAX))
            .context("the entries that follow the state cannot be saved")?;
        Ok(Self { head, file, follows_unsaved: false, first, entries })
    }

    /// Its last entry.
    fn last(&self) -> EntryId {
        let last = (self.first.0..).zip(&self.entries).last();
        last.map_or(self.head.applied, |(at, it)| EntryId { term: it.meta.term, index: Index(at) })
    }

    /// The position that the commands follow.
    pub(crate) fn head(&self) -> &Head {
        &self.head
    }

    /// Whether the state at that position is on the state machine's own disk, or is lost.
    pub(crate) fn lacks_state(&self) -> bool {
        let has_state = self.file.as_ref().is_some_and(|file| file.replaces_state());
        self.follows_unsaved || (!has_state && self.head.applied.index.0 > 0)
    }

    pub(crate) fn follows_unsaved(&self) -> bool {
        self.follows_unsaved
    }

    /// The group's version after the last command.
    pub(crate) fn version(&self) -> anyhow::Result<u32> {
        let mut version = versions::highest_in(&self.head.library)?;
        for command in self.commands() {
            if let (_, _, Command::Raise(raised)) = command? {
                version = version.max(raised);
            }
        }
        Ok(version)
    }

    fn commands(&self) -> impl Iterator<Item = anyhow::Result<(u64, &[u8], Command<'_>)>> {
        let entries = (self.first.0..).zip(&self.entries);
        entries.filter(|(_, entry)| entry.meta.kind == EntryKind::Normal).map(|(index, entry)| {
            let unreadable = || format!("entry {index} can't be read");
            let command = Envelope::open(&entry.payload).with_context(unreadable)?.command;
            Ok((index, command, Command::decode(command).with_context(unreadable)?))
        })
    }

    /// The tail, the library's state behind it, and the state machine's state of a file.
    fn parts(
        &self,
        state: Option<(FrozenState, u64)>,
    ) -> anyhow::Result<(Tail<'_>, Vec<u8>, Option<FrozenState>)> {
        let applied = self.head.applied;
        let (earlier, library) = library_state::split_tail(&self.head.library)?;
        let mut tail =
            earlier.unwrap_or(Tail { state_index: applied.index.0, commands: Vec::new() });
        let (mut records, sessions) = library_state::decode(library)?;
        for command in self.commands() {
            let (index, command, decoded) = command?;
            match decoded {
                // A replica refuses the same changes, and tells only the proposer.
                Command::Change(seed, change) => _ = records.apply(*seed, change),
                // It only reads the state, and release 0.4.0 refuses a tail that has it.
                Command::Hash => {}
                Command::Plain(_)
                | Command::Once(..)
                | Command::OpenSession { .. }
                | Command::CloseSession(_)
                | Command::Raise(_)
                | Command::Tick
                | Command::Ticks { .. } => tail.commands.push((index, command)),
            }
        }
        let state = if let Some((state, index)) = state {
            tail.state_index = index;
            Some(state)
        } else {
            // Index 0 would say that the commands make the whole state.
            tail.state_index = tail.state_index.max(self.follows_unsaved.into());
            self.file.clone().filter(|file| file.has_state).map(|file| {
                FrozenState::new(move |to| {
                    Ok(file.read_state(|from| Ok(io::copy(from, to).map(drop)?))?)
                })
            })
        };
        Ok((tail, library_state::encode(&records, &sessions), state))
    }

    /// Makes it the forced snapshot of `group`, at the position in `head`.
    pub(crate) fn save_forced(&self, group: &Group, head: Head) -> anyhow::Result<()> {
        let nothing = Command::NOTHING.encode();
        let (mut tail, library, state) = self.parts(None)?;
        let end = tail.commands.last().map_or(0, |it| it.0);
        let last = self.last().index.0;
        // The tail tells where the old log ended. An earlier forcing has added nothing to that log.
        if end < last && group.store.forced_after() != Some(end) {
            tail.commands.push((last, &nothing));
        }
        let library = library_state::with_tail(&tail, &library).into();
        group.store.save(Head { given: self.head.given, library, ..head }, state, Pace::Full)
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
        let (tail, mut library, state) = self.parts(state)?;
        // Without a state, the tail says whether the commands are all that there ever were.
        if !tail.commands.is_empty() || state.is_none() || tail.state_index < applied.index.0 {
            library = library_state::with_tail(&tail, &library);
        }
        let stamp = Some(group.stamp(self.last(), call));
        group.store.back_up(
            path,
            Head { library: library.into(), stamp, ..self.head.clone() },
            state,
        )
    }
}

#[cfg(test)]
mod tests {
    use std::{any::Any, fmt::Write};

    use quorate_node::Scope;
    use quorate_random::SplitMix64;
    use quorate_vfs::{Open, RealVfs, Vfs};

    use super::*;
    use crate::{
        BoxError, Config, RequestId,
        process::Process,
        replicated::{Change, loading},
        threads,
    };

    /// Lists each command with its index and version, and answers with the list's length.
    #[derive(Default)]
    struct Transcript(String, u32);

    impl StateMachine for Transcript {
        type Answer = String;

        fn try_apply_batch(
            &mut self,
            batch: &[(u64, &[u8])],
            answers: &mut Vec<String>,
        ) -> Result<(), BoxError> {
            for (index, command) in batch {
                write!(self.0, "{index}={command:?}@{} ", self.1)?;
                answers.push(self.0.len().to_string());
            }
            Ok(())
        }

        fn declared_version(&self) -> u32 {
            u32::MAX
        }

        fn enter_version(&mut self, version: u32) {
            self.1 = version;
        }

        fn freeze_state(&self) -> Result<FrozenState, BoxError> {
            let text = self.0.clone();
            Ok(FrozenState::new(move |to| Ok(to.write_all(text.as_bytes())?)))
        }

        fn restore_from(&mut self, _: u64, from: &mut dyn io::Read) -> Result<(), BoxError> {
            self.0 = io::read_to_string(from)?;
            Ok(())
        }

        fn encode_answer(answer: &String) -> Result<Vec<u8>, BoxError> {
            Ok(answer.clone().into())
        }

        fn decode_answer(bytes: &[u8]) -> Result<String, BoxError> {
            Ok(String::from_utf8(bytes.to_vec())?)
        }
    }

    /// The ids are few, so that many commands are repeated or refused. There is no member 2.
    fn random_command(random: &mut SplitMix64, process: &Process) -> Command<'static> {
        let session = random.between(1, 3);
        let group = random.below(8);
        let members = [random.between(1, 2)].into();
        let change = |change| Command::Change(process.seed().into(), change);
        match random.below(17) {
            0 => Command::Plain(b"plain"),
            1..=5 => {
                let request = RequestId { session, sequence: random.between(1, 4) };
                Command::Once(request, if random.one_in(4) { b"a" } else { b"b" })
            }
            6 | 7 => Command::OpenSession { id: session, ticks: random.below(4) },
            8 => Command::CloseSession(session),
            9 => Command::Tick,
            10 => {
                let after = random.one_of([process.first.replica.status.applied(), u64::MAX]);
                Command::Ticks { count: random.between(1, 3), after }
            }
            11 => Command::Hash,
            12 => change(Change::CreateGroup(group, members)),
            13 => change(Change::CreateCounted(group, members)),
            14 => change(Change::PlaceGroup(group, members)),
            15 => Command::Raise(random.below(100).try_into().unwrap()),
            _ => change(Change::RemoveGroup(group)),
        }
    }

    #[tokio::test]
    async fn replayed_tail_reaches_the_state_of_the_live_replica() {
        for seed in 0..8 {
            let mut random = SplitMix64::mixed(seed);
            let home = tempfile::tempdir().unwrap();
            let path = home.path().join("copy");
            let config = Config::founder(home.path().join("data"), 1, [(1, "127.0.0.1:0")])
                .allowing_bootstrap()
                .request_timeout(quorate_test_support::PATIENCE)
                .snapshot_count(1 << 20)
                .wal_segment_bytes(1 << 20);
            let member = threads::start(&config, Transcript::default()).unwrap();
            let group = &member.process().first;
            group.barrier().await.unwrap();
            let live: Arc<dyn Any + Send + Sync> = group.open_state().unwrap();
            let live = live.downcast::<SharedState<Transcript>>().unwrap();
            for round in 0..12 {
                if random.one_in(4) {
                    member.take_snapshot().await.unwrap();
                }
                for _ in 0..20 {
                    let command = random_command(&mut random, member.process()).encode();
                    group.replica.propose(&group.waiters.control, &command, Scope::Anywhere, None);
                }
                // This command is answered once all earlier ones are applied.
                group.control(&Command::Hash).await.unwrap();
                let (head, frozen) = live.freeze().unwrap();
                let mut state = Vec::new();
                frozen.write_to(&mut state).unwrap();

                let copy = StoredCopy::of(group, EntryId::default(), head.applied.index).unwrap();
                copy.write(group, None, &path, 0).unwrap();
                let file = RealVfs.open(&path, Open::Read).unwrap();
                let file = SnapshotFile::open(file, &path).unwrap();
                let mut replayed = Transcript::default();
                let (records, position) =
                    loading::load(&mut replayed, group.replica.group, &file, false, &|| false)
                        .unwrap();

                let place = format!("seed {seed}, round {round}");
                let (live_records, live_sessions) = library_state::decode(&head.library).unwrap();
                assert_eq!(replayed.0, String::from_utf8(state).unwrap(), "{place}");
                assert_eq!(position.sessions, live_sessions, "{place}");
                assert_eq!(records, live_records, "{place}");
                // A restore reads the list of groups before it has a state machine.
                let listed = library_state::records(&file.head.library).unwrap();
                assert_eq!(listed, live_records, "{place}");
            }
        }
    }

    #[test]
    fn tail_of_the_fixture_reaches_a_restored_cluster() {
        let fixture = include_bytes!("../../testdata/library-state-4");
        let tail = Tail { state_index: 5, commands: vec![(5, b"a"), (7, b"b")] };
        let restored = library_state::for_restore(fixture, |_| true).unwrap();
        for bytes in [&fixture[..], &restored] {
            assert_eq!(bytes.first(), Some(&4));
            assert_eq!(library_state::split_tail(bytes).unwrap().0.as_ref(), Some(&tail));
            assert!(library_state::records(bytes).unwrap().groups.contains_key(&7));
        }
        assert!(library_state::split_tail(&fixture[..30]).is_err());
        let [one, other] =
            [&fixture[..], &restored].map(|it| library_state::tail_summary(it).unwrap().unwrap());
        assert!(one[0] == 7 && one != other);
    }

    #[test]
    fn tail_with_ticks_has_a_version_of_its_own() {
        let fixture = include_bytes!("../../testdata/library-state-7");
        let tick = Command::Tick.encode();
        let ticks = Command::Ticks { count: 3, after: 5 }.encode();
        let tail = Tail { state_index: 5, commands: vec![(5, b"a"), (6, &tick), (7, &ticks)] };
        let (found, rest) = library_state::split_tail(fixture).unwrap();
        assert_eq!(found.as_ref(), Some(&tail));
        assert_eq!(library_state::with_tail(&tail, rest), fixture);
    }
}
