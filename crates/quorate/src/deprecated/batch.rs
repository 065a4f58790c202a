//! State machines that apply typed commands in batches, with streamed snapshots.

use std::{io::Read, ops::Deref};

use crate::{
    AnswerCodec, Batch, BoxError, Codec, Error, FrozenState, Hosted, LogPosition, Machine, Member,
    RequestId, StateMachine,
    machine::{DEFAULT_BATCH_COMMANDS, SYNC_MISSING, unstreamed},
};

/// A state machine that applies typed commands in batches, in memory or in a database. Start it as
/// [`Batched`]. The rules of [`StreamingStateMachine`](crate::StreamingStateMachine) hold for it
/// too, and sessions need nothing more.
///
/// A state on disk also implements [`position`](Self::position) and [`sync`](Self::sync), as
/// `examples/service` does.
#[cfg_attr(not(quorate_api), doc(hidden))]
#[deprecated = "implement `Machine`"]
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
#[cfg_attr(not(quorate_api), doc(hidden))]
#[deprecated = "implement `Machine`, which needs no wrapper"]
pub struct Batched<M> {
    hosted: Hosted<Adapter<M>>,
}

/// Makes a [`BatchStateMachine`] a [`Machine`].
#[derive(Debug, Default)]
struct Adapter<M>(M);

impl<M: BatchStateMachine> Machine for Adapter<M> {
    type Answer = M::Answer;
    type Codec = M::Codec;
    type Command = M::Command;
    type Snapshot = FrozenState;

    const BATCH_COMMANDS_MAX: usize = M::BATCH_COMMANDS_MAX;
    const NEEDS_EXECUTOR: bool = M::NEEDS_EXECUTOR;

    fn apply(&mut self, batch: Batch<M::Command>) -> Result<Vec<M::Answer>, BoxError> {
        let position = batch.position();
        self.0.apply(batch.into_iter().collect(), position)
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        self.0.snapshot()
    }

    fn restore(&mut self, from: &mut dyn Read, position: LogPosition) -> Result<(), BoxError> {
        self.0.restore(from, position)
    }

    fn position(&self) -> Option<LogPosition> {
        self.0.position()
    }

    fn sync(&self) -> Result<(), BoxError> {
        self.0.sync()
    }
}

impl<M: BatchStateMachine> Batched<M> {
    /// Wraps `machine`.
    pub fn new(machine: M) -> Self {
        Self { hosted: Hosted::new(Adapter(machine)) }
    }

    /// Returns the wrapped state machine.
    pub fn into_inner(self) -> M {
        self.hosted.into_inner().0
    }

    /// Encodes a command as the log holds it, for a test's clients.
    ///
    /// # Errors
    /// [`Error::Invalid`]: the codec cannot encode it.
    pub fn encode(command: &M::Command) -> Result<Vec<u8>, Error> {
        Hosted::<Adapter<M>>::encode(command)
    }
}

impl<M: BatchStateMachine> Member<Batched<M>> {
    /// [`propose`](Self::propose) with a typed command; errors and cancellation are the same.
    #[cfg_attr(not(quorate_api), doc(hidden))]
    #[deprecated = "use `Replica::propose`"]
    pub async fn propose_command(&self, command: &M::Command) -> Result<M::Answer, Error> {
        self.propose(Batched::<M>::encode(command)?).await
    }

    /// [`propose_once`](Self::propose_once) with a typed command; errors and cancellation are the
    /// same.
    #[cfg_attr(not(quorate_api), doc(hidden))]
    #[deprecated = "use `Replica::propose`, and its option `session`"]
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
        self.hosted.try_apply(index, command)
    }

    fn batch_commands_max(&self) -> usize {
        self.hosted.batch_commands_max()
    }

    fn try_apply_batch(
        &mut self,
        batch: &[(u64, &[u8])],
        answers: &mut Vec<M::Answer>,
    ) -> Result<(), BoxError> {
        self.hosted.try_apply_batch(batch, answers)
    }

    fn check_command(command: &[u8]) -> Result<(), BoxError> {
        Hosted::<Adapter<M>>::check_command(command)
    }

    fn freeze_state(&self) -> Result<FrozenState, BoxError> {
        self.hosted.freeze_state()
    }

    fn restore_from(&mut self, index: u64, from: &mut dyn Read) -> Result<(), BoxError> {
        self.hosted.restore_from(index, from)
    }

    fn applied_on_disk(&self) -> Option<u64> {
        self.hosted.applied_on_disk()
    }

    fn claim_on_disk(&mut self, owner: u64) -> u64 {
        self.hosted.claim_on_disk(owner)
    }

    fn sync_to_disk(&self) -> Result<(), BoxError> {
        self.hosted.sync_to_disk()
    }

    fn needs_executor(&self) -> bool {
        self.hosted.needs_executor()
    }

    fn answer_codec(&self) -> Option<AnswerCodec<M::Answer>> {
        self.hosted.answer_codec()
    }
}

impl<M> Deref for Batched<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.hosted.0
    }
}
