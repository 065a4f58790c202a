//! State machines that apply typed commands in batches, with streamed snapshots.

use std::{io::Read, ops::Deref};

use super::{AnswerCodec, BoxError, FrozenState, StateMachine, streaming::unstreamed};
use crate::{Error, Member, RequestId};

pub(super) const DEFAULT_BATCH_COMMANDS: usize = 256;
pub(super) const SYNC_MISSING: &str = "it has a `position` on disk, so it must implement `sync`";

/// An encoding of commands or answers of type `T`. The library has [`RawBytes`], and `MessagePack`
/// with the feature `serde`.
pub trait Codec<T> {
    /// Encodes a value. A command that is retried in a session must get the same bytes.
    fn encode(value: &T) -> Result<Vec<u8>, BoxError>;

    /// Decodes the value that `encode` was given.
    fn decode(bytes: &[u8]) -> Result<T, BoxError>;
}

/// The [`Codec`] that leaves bytes as they are.
#[derive(Clone, Copy, Debug)]
pub struct RawBytes;

impl Codec<Vec<u8>> for RawBytes {
    fn encode(value: &Vec<u8>) -> Result<Vec<u8>, BoxError> {
        Ok(value.clone())
    }

    fn decode(bytes: &[u8]) -> Result<Vec<u8>, BoxError> {
        Ok(bytes.to_vec())
    }
}

/// The point in a member's log that a state has reached. Both numbers fit an `i64`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPosition {
    /// The state holds all commands up to this index.
    pub index: u64,
    /// Identifies the data directory and the group, so that a state is never continued from
    /// another log. 0 means unknown, and is not checked.
    pub owner: u64,
}

/// A state machine that applies typed commands in batches, in memory or in a database. Start it as
/// [`Batched`]. The rules of [`StreamingStateMachine`](crate::StreamingStateMachine) hold for it
/// too, and sessions need nothing more.
///
/// A state on disk also implements [`position`](Self::position) and [`sync`](Self::sync), as
/// `examples/service` does.
///
/// ```
/// use std::io::Read;
/// use quorate::{BatchStateMachine, BoxError, FrozenState, LogPosition, RawBytes};
///
/// /// Each command replaces the value, and is answered with the one before.
/// struct Register(Vec<u8>);
///
/// impl BatchStateMachine for Register {
///     type Command = Vec<u8>;
///     type Answer = Vec<u8>;
///     type Codec = RawBytes;
///
///     fn apply(
///         &mut self,
///         batch: Vec<(u64, Vec<u8>)>,
///         _: LogPosition,
///     ) -> Result<Vec<Vec<u8>>, BoxError> {
///         Ok(batch.into_iter().map(|(_, new)| std::mem::replace(&mut self.0, new)).collect())
///     }
///
///     fn snapshot(&self) -> Result<FrozenState, BoxError> {
///         let value = self.0.clone();
///         Ok(FrozenState::new(move |to| Ok(to.write_all(&value)?)))
///     }
///
///     fn restore(&mut self, from: &mut dyn Read, _: LogPosition) -> Result<(), BoxError> {
///         self.0.clear();
///         Ok(from.read_to_end(&mut self.0).map(drop)?)
///     }
/// }
/// ```
pub trait BatchStateMachine: Send + Sync + 'static {
    /// The commands that clients propose.
    type Command;
    /// The result of a command, returned to its proposer.
    type Answer: Send + 'static;
    /// The encoding of both.
    type Codec: Codec<Self::Command> + Codec<Self::Answer>;

    /// The most commands in a batch; 256 by default. They are answered together, so lower it if
    /// commands are slow.
    const BATCH_COMMANDS_MAX: usize = DEFAULT_BATCH_COMMANDS;

    /// See [`StateMachine::needs_executor`].
    const NEEDS_EXECUTOR: bool = false;

    /// Applies commands, each given with its index, and returns one answer for each. A batch is
    /// whatever was committed meanwhile, and differs between members, so no effect may depend on
    /// where it ends. A state on disk stores `position` in the same transaction, which need not be
    /// synced.
    ///
    /// # Errors
    /// As [`StreamingStateMachine::apply`](crate::StreamingStateMachine::apply).
    fn apply(
        &mut self,
        batch: Vec<(u64, Self::Command)>,
        position: LogPosition,
    ) -> Result<Vec<Self::Answer>, BoxError>;

    /// Freezes the state, without its position: see
    /// [`StreamingStateMachine::snapshot`](crate::StreamingStateMachine::snapshot).
    fn snapshot(&self) -> Result<FrozenState, BoxError>;

    /// Replaces the whole state. A state on disk stores `position` with it. An interrupted restore
    /// is repeated at the next start.
    fn restore(&mut self, from: &mut dyn Read, position: LogPosition) -> Result<(), BoxError>;

    /// For a state on disk, the position that it stored last, or the default one if it is empty.
    /// `None`, the default, means that the state is in memory.
    fn position(&self) -> Option<LogPosition> {
        None
    }

    /// Makes a state on disk durable. The log is compacted only up to there.
    ///
    /// # Errors
    /// An error ends the member. The default is one, and is never called for a state in memory.
    fn sync(&self) -> Result<(), BoxError> {
        Err(SYNC_MISSING.into())
    }
}

/// Makes a [`BatchStateMachine`] a [`StateMachine`]: `config.start(Batched::new(machine))`.
#[derive(Debug, Default)]
pub struct Batched<M> {
    machine: M,
    owner: u64,
}

impl<M: BatchStateMachine> Batched<M> {
    /// Wraps `machine`.
    pub fn new(machine: M) -> Self {
        Self { machine, owner: 0 }
    }

    /// Returns the wrapped state machine.
    pub fn into_inner(self) -> M {
        self.machine
    }

    /// Encodes a command as the log holds it, for a test's clients.
    ///
    /// # Errors
    /// [`Error::Invalid`]: the codec cannot encode it.
    pub fn encode(command: &M::Command) -> Result<Vec<u8>, Error> {
        M::Codec::encode(command).map_err(|_| super::UNENCODABLE)
    }
}

impl<M: BatchStateMachine> Member<Batched<M>> {
    /// [`propose`](Self::propose) with a typed command; errors and cancellation are the same.
    pub async fn propose_command(&self, command: &M::Command) -> Result<M::Answer, Error> {
        self.propose(Batched::<M>::encode(command)?).await
    }

    /// [`propose_once`](Self::propose_once) with a typed command; errors and cancellation are the
    /// same.
    pub async fn propose_command_once(
        &self,
        request: RequestId,
        command: &M::Command,
    ) -> Result<M::Answer, Error> {
        self.propose_once(request, Batched::<M>::encode(command)?).await
    }
}

#[allow(clippy::panic, reason = "the infallible signatures have no other way to refuse")]
impl<M: BatchStateMachine> StateMachine for Batched<M> {
    type Answer = M::Answer;

    unstreamed!();

    fn try_apply(&mut self, index: u64, command: &[u8]) -> Result<M::Answer, BoxError> {
        let mut answers = Vec::new();
        self.try_apply_batch(&[(index, command)], &mut answers)?;
        Ok(answers.pop().ok_or("the state machine gave no answer")?)
    }

    fn batch_commands_max(&self) -> usize {
        M::BATCH_COMMANDS_MAX
    }

    fn try_apply_batch(
        &mut self,
        batch: &[(u64, &[u8])],
        answers: &mut Vec<M::Answer>,
    ) -> Result<(), BoxError> {
        let Some(&(index, _)) = batch.last() else { return Ok(()) };
        let decode = |&(index, command): &(u64, &[u8])| {
            super::decode_command::<M::Codec, M::Command>(index, command).map(|it| (index, it))
        };
        let batch = batch.iter().map(decode).collect::<Result<_, _>>()?;
        answers.extend(self.machine.apply(batch, LogPosition { index, owner: self.owner })?);
        Ok(())
    }

    fn check_command(command: &[u8]) -> Result<(), BoxError> {
        <M::Codec as Codec<M::Command>>::decode(command).map(drop)
    }

    fn freeze_state(&self) -> Result<FrozenState, BoxError> {
        self.machine.snapshot()
    }

    fn restore_from(&mut self, index: u64, from: &mut dyn Read) -> Result<(), BoxError> {
        self.machine.restore(from, LogPosition { index, owner: self.owner })
    }

    fn applied_on_disk(&self) -> Option<u64> {
        self.machine.position().map(|position| position.index)
    }

    fn claim_on_disk(&mut self, owner: u64) -> u64 {
        self.owner = owner;
        self.machine.position().map_or(0, |position| position.owner)
    }

    fn sync_to_disk(&self) -> Result<(), BoxError> {
        self.machine.position().map_or(Ok(()), |_| self.machine.sync())
    }

    fn needs_executor(&self) -> bool {
        M::NEEDS_EXECUTOR
    }

    fn answer_codec(&self) -> Option<AnswerCodec<M::Answer>> {
        Some(AnswerCodec::new(M::Codec::encode, M::Codec::decode))
    }
}

impl<M> Deref for Batched<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.machine
    }
}
