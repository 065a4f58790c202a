//! State machines with `async` functions, which the member's threads drive on any runtime.

use std::{
    fmt,
    io::{Read, Write},
    ops::Deref,
    pin::Pin,
    sync::Arc,
};

use super::BatchStateMachine;
use crate::{
    BoxError, Codec, FrozenState, LogPosition,
    machine::{
        DEFAULT_BATCH_COMMANDS, SYNC_MISSING,
        asynchronous::{BlockOn, run},
    },
};

/// A [`BatchStateMachine`] whose functions are `async`, with the same rules. Start it as [`Async`].
///
/// Each future runs to its end on a thread of the member. So it need not be `Send`, is never
/// cancelled, and may block, as it does when it reads or writes a snapshot.
///
/// For an `async` query, let [`Member::read`](crate::Member::read) return a handle of the database,
/// and query that. It then sees at least every command that was acknowledged before the read.
#[cfg_attr(not(quorate_api), doc(hidden))]
#[deprecated = "implement `AsyncMachine`"]
pub trait AsyncStateMachine: Send + Sync + 'static {
    /// The commands that clients propose.
    type Command;
    /// The result of a command, returned to its proposer.
    type Answer: Send + 'static;
    /// The encoding of both.
    type Codec: Codec<Self::Command> + Codec<Self::Answer>;
    /// A view of the state that later commands do not change, such as a read transaction.
    type Snapshot: Send + 'static;

    /// See [`BatchStateMachine::BATCH_COMMANDS_MAX`].
    const BATCH_COMMANDS_MAX: usize = DEFAULT_BATCH_COMMANDS;

    /// See [`BatchStateMachine::apply`].
    fn apply(
        &mut self,
        batch: Vec<(u64, Self::Command)>,
        position: LogPosition,
    ) -> impl Future<Output = Result<Vec<Self::Answer>, BoxError>>;

    /// Freezes the state. Commands wait meanwhile.
    fn snapshot(&self) -> impl Future<Output = Result<Self::Snapshot, BoxError>>;

    /// Writes a frozen state, while commands go on.
    fn write_snapshot(
        snapshot: Self::Snapshot,
        to: &mut dyn Write,
    ) -> impl Future<Output = Result<(), BoxError>>;

    /// See [`BatchStateMachine::restore`].
    fn restore(
        &mut self,
        from: &mut dyn Read,
        position: LogPosition,
    ) -> impl Future<Output = Result<(), BoxError>>;

    /// See [`BatchStateMachine::position`]. Read it when you open the state, and keep it current.
    fn position(&self) -> Option<LogPosition> {
        None
    }

    /// See [`BatchStateMachine::sync`].
    fn sync(&self) -> impl Future<Output = Result<(), BoxError>> {
        async { Err(SYNC_MISSING.into()) }
    }
}

/// Makes an [`AsyncStateMachine`] a [`BatchStateMachine`], given a runtime's `block_on`.
///
/// The runtime must keep running while the member starts and stops, so use
/// [`Config::start_async`](crate::Config::start_async) and
/// [`Member::stop_async`](crate::Member::stop_async). Dropping the last handle stops the member
/// without waiting for it.
#[cfg_attr(not(quorate_api), doc(hidden))]
#[deprecated = "implement `AsyncMachine`, and use `OnRuntime`"]
pub struct Async<M> {
    machine: M,
    block_on: Arc<BlockOn>,
}

impl<M: AsyncStateMachine> Async<M> {
    /// `block_on` runs a future to its end on the calling thread, which is none of the runtime's.
    pub fn new(
        machine: M,
        block_on: impl Fn(Pin<&mut dyn Future<Output = ()>>) + Send + Sync + 'static,
    ) -> Self {
        Self { machine, block_on: Arc::new(block_on) }
    }
}

impl<M: AsyncStateMachine> BatchStateMachine for Async<M> {
    type Answer = M::Answer;
    type Codec = M::Codec;
    type Command = M::Command;

    const BATCH_COMMANDS_MAX: usize = M::BATCH_COMMANDS_MAX;
    const NEEDS_EXECUTOR: bool = true;

    fn apply(
        &mut self,
        batch: Vec<(u64, M::Command)>,
        position: LogPosition,
    ) -> Result<Vec<M::Answer>, BoxError> {
        run(&*self.block_on, async || self.machine.apply(batch, position).await)
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let block_on = Arc::clone(&self.block_on);
        let snapshot = run(&*block_on, async || self.machine.snapshot().await)?;
        Ok(FrozenState::new(move |to| {
            run(&*block_on, async || M::write_snapshot(snapshot, to).await)
        }))
    }

    fn restore(&mut self, from: &mut dyn Read, position: LogPosition) -> Result<(), BoxError> {
        run(&*self.block_on, async || self.machine.restore(from, position).await)
    }

    fn position(&self) -> Option<LogPosition> {
        self.machine.position()
    }

    fn sync(&self) -> Result<(), BoxError> {
        run(&*self.block_on, async || self.machine.sync().await)
    }
}

impl<M: fmt::Debug> fmt::Debug for Async<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Async").field("machine", &self.machine).finish_non_exhaustive()
    }
}

impl<M> Deref for Async<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.machine
    }
}
