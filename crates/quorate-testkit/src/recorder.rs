//! A wrapper around the state machine that records every command and restore for the checker.

use std::{
    io::{self, Read},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use quorate::{BoxError, FrozenState, StateMachine, simulation::snapshot_bytes};

use crate::snapshots;

/// One change of a member's state.
#[derive(Debug)]
pub(crate) struct Record<A> {
    pub(crate) member: usize,
    /// The index of the last command before the change.
    pub(crate) before: u64,
    /// The index of the last command after the change, or 0.
    pub(crate) index: u64,
    /// The last index of the snapshot that this state was restored from, if any.
    pub(crate) restored: Option<u64>,
    /// The group's version at a command.
    pub(crate) version: u32,
    pub(crate) what: What<A>,
    /// The state after the change; `None` inside a batch.
    pub(crate) snapshot: Option<Vec<u8>>,
}

/// The kind of change.
#[derive(Debug)]
pub(crate) enum What<A> {
    /// A command was applied: the number of its proposal, its bytes, and the answer.
    Applied(u64, Vec<u8>, A),
    /// These bytes were restored.
    Restored(Vec<u8>),
}

/// The records of all members.
pub(crate) type Records<A> = Arc<Mutex<Vec<Record<A>>>>;

/// An answer, and the index of its command.
#[derive(Debug)]
pub(crate) struct Told<A> {
    pub(crate) index: u64,
    /// `None` in the reply to a retry, which has only `encoded`.
    pub(crate) answer: Option<A>,
    /// The answer as the state machine's codec encodes it.
    pub(crate) encoded: Option<Vec<u8>>,
}

/// A state machine, and the index of the last command that it has applied.
pub(crate) struct State<M> {
    pub(crate) machine: M,
    pub(crate) index: u64,
}

impl<M: StateMachine> State<M> {
    pub(crate) fn is_on_disk(&self) -> bool {
        self.machine.applied_on_disk().is_some()
    }
}

/// A state that the simulator shares with the library, since one on disk outlives its replica.
pub(crate) type Held<M> = Arc<Mutex<State<M>>>;

/// The error of a state machine that is told to fail.
pub(crate) const BROKEN: &str = "the simulated state machine has a bug";

/// The calls at which the state machines of a process's further groups fail.
#[derive(Debug, Default)]
pub(crate) struct Bugs {
    pub(crate) in_apply: AtomicBool,
    /// It strikes once, after the state was replaced.
    pub(crate) in_restore: AtomicBool,
}

/// The recording wrapper of one replica's state machine.
pub(crate) struct Recorder<M: StateMachine> {
    pub(crate) state: Held<M>,
    member: usize,
    restored: Option<u64>,
    version: u32,
    records: Records<M::Answer>,
    bugs: Arc<Bugs>,
}

impl<M: StateMachine> Recorder<M> {
    pub(crate) fn new(
        state: Held<M>,
        member: usize,
        records: Records<M::Answer>,
        bugs: Arc<Bugs>,
    ) -> Self {
        Self { state, member, restored: None, version: 0, records, bugs }
    }

    fn machine(&self) -> MappedMutexGuard<'_, M> {
        MutexGuard::map(self.state.lock(), |state| &mut state.machine)
    }

    /// The index of the last command, and a snapshot of the state machine.
    pub(crate) fn content(&self) -> Result<(u64, Vec<u8>), BoxError> {
        let state = self.state.lock();
        let mut bytes = Vec::new();
        state.machine.freeze_state()?.write_to(&mut bytes)?;
        Ok((state.index, bytes))
    }

    fn note(&mut self, index: u64, what: What<M::Answer>, has_snapshot: bool) {
        // The checker meets the same failure in its own state machine, and reports it.
        let snapshot = has_snapshot.then(|| snapshots::of(&*self.machine()).ok()).flatten();
        let before = std::mem::replace(&mut self.state.lock().index, index);
        let Self { member, restored, version, .. } = *self;
        self.records.lock().push(Record {
            member,
            before,
            index,
            restored,
            version,
            what,
            snapshot,
        });
    }
}

/// Prefixes a command with the number of its proposal.
pub(crate) fn seal(proposal: u64, command: &[u8]) -> Vec<u8> {
    [&proposal.to_le_bytes(), command].concat()
}

fn open(sealed: &[u8]) -> (u64, &[u8]) {
    let (number, rest) = sealed.split_first_chunk().unwrap_or((&[0; 8], sealed));
    (u64::from_le_bytes(*number), rest)
}

impl<M: StateMachine<Answer: Clone>> StateMachine for Recorder<M> {
    type Answer = Told<M::Answer>;

    fn batch_commands_max(&self) -> usize {
        self.machine().batch_commands_max()
    }

    fn try_apply_batch(
        &mut self,
        batch: &[(u64, &[u8])],
        told: &mut Vec<Self::Answer>,
    ) -> Result<(), BoxError> {
        if self.bugs.in_apply.load(SeqCst) {
            return Err(BROKEN.into());
        }
        let opened: Vec<_> = batch.iter().map(|(index, sealed)| (*index, open(sealed).1)).collect();
        let mut answers = Vec::new();
        self.machine().try_apply_batch(&opened, &mut answers)?;
        for (&(index, sealed), answer) in batch.iter().zip(answers) {
            let (proposal, command) = open(sealed);
            let is_last = batch.last().is_some_and(|last| last.0 == index);
            let what = What::Applied(proposal, command.to_vec(), answer.clone());
            self.note(index, what, is_last);
            let encoded = M::encode_answer(&answer).ok();
            told.push(Told { index, answer: Some(answer), encoded });
        }
        Ok(())
    }

    fn freeze_state(&self) -> Result<FrozenState, BoxError> {
        let frozen = self.machine().freeze_state()?;
        let index = self.state.lock().index;
        Ok(FrozenState::new(move |to| {
            to.write_all(&index.to_le_bytes())?;
            Ok(to.write_all(&snapshot_bytes(frozen)?)?)
        }))
    }

    fn restore_from(&mut self, last: u64, from: &mut dyn Read) -> Result<(), BoxError> {
        let mut sealed = Vec::new();
        from.read_to_end(&mut sealed)?;
        let (index, snapshot) = open(&sealed);
        self.machine().restore_from(last, &mut ShortReads { rest: snapshot, reads: 0 })?;
        self.restored = Some(index);
        self.note(index, What::Restored(snapshot.to_vec()), true);
        if self.bugs.in_restore.swap(false, SeqCst) { Err(BROKEN.into()) } else { Ok(()) }
    }

    /// A command that cannot be decoded enters the log, so that the run reports it.
    fn checked_version(sealed: &[u8]) -> Result<u32, BoxError> {
        Ok(M::checked_version(open(sealed).1).unwrap_or(0))
    }

    fn declared_version(&self) -> u32 {
        self.machine().declared_version()
    }

    fn enter_version(&mut self, version: u32) {
        self.version = version;
        self.machine().enter_version(version);
    }

    fn applied_on_disk(&self) -> Option<u64> {
        self.machine().applied_on_disk()
    }

    fn claim_on_disk(&mut self, owner: u64) -> u64 {
        self.machine().claim_on_disk(owner)
    }

    fn sync_to_disk(&self) -> Result<(), BoxError> {
        self.machine().sync_to_disk()
    }

    fn encode_answer(told: &Self::Answer) -> Result<Vec<u8>, BoxError> {
        Ok(seal(told.index, told.encoded.as_ref().ok_or("the answer cannot be encoded")?))
    }

    fn decode_answer(sealed: &[u8]) -> Result<Self::Answer, BoxError> {
        let (index, encoded) = open(sealed);
        Ok(Told { index, answer: None, encoded: Some(encoded.to_vec()) })
    }
}

/// Returns one byte at the first read and one more at each later one, as `Read` allows.
struct ShortReads<'a> {
    rest: &'a [u8],
    reads: u64,
}

impl Read for ShortReads<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.reads += 1;
        self.rest.by_ref().take(self.reads).read(to)
    }
}
