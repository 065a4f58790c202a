//! State machines with `async` functions, which the member's threads drive on any runtime.

use std::{
    fmt,
    io::{Read, Write},
    ops::Deref,
    pin::{Pin, pin},
    sync::Arc,
};

use super::{
    Batch, BoxError, Codec, DEFAULT_BATCH_COMMANDS, FrozenState, LogPosition, Machine, SYNC_MISSING,
};

/// A [`Machine`] whose functions are `async`, with the same rules. Open it as [`OnRuntime`].
///
/// Each future runs to its end on a thread of the member. So it need not be `Send`, is never
/// cancelled, and may block, as it does when it reads or writes a snapshot.
///
/// For an `async` query, let [`Replica::read`](crate::Replica::read) return a handle of the
/// database, and query that. It sees every command that was acknowledged before the read.
pub trait AsyncMachine: Send + Sync + 'static {
    /// The commands that clients propose.
    type Command;
    /// The result of a command, returned to its proposer.
    type Answer: Send + 'static;
    /// The encoding of both.
    type Codec: Codec<Self::Command> + Codec<Self::Answer>;
    /// A view of the state that later commands do not change, such as a read transaction.
    type Snapshot: Send + 'static;

    /// See [`Machine::BATCH_COMMANDS_MAX`].
    const BATCH_COMMANDS_MAX: usize = DEFAULT_BATCH_COMMANDS;

    /// See [`Machine::VERSION`].
    const VERSION: u32 = 0;

    /// See [`Machine::DROPPED_FIELDS`].
    const DROPPED_FIELDS: &'static [&'static str] = &[];

    /// See [`Machine::version_of`].
    #[allow(unused_variables, reason = "the manual shows the name")]
    fn version_of(command: &Self::Command) -> u32 {
        0
    }

    /// See [`Machine::apply`].
    fn apply(
        &mut self,
        batch: Batch<Self::Command>,
    ) -> impl Future<Output = Result<Vec<Self::Answer>, BoxError>>;

    /// Freezes the state. Commands wait meanwhile.
    fn snapshot(&self) -> impl Future<Output = Result<Self::Snapshot, BoxError>>;

    /// Writes a frozen state, while commands go on.
    fn write_snapshot(
        snapshot: Self::Snapshot,
        to: &mut dyn Write,
    ) -> impl Future<Output = Result<(), BoxError>>;

    /// See [`Machine::restore`].
    fn restore(
        &mut self,
        from: &mut dyn Read,
        position: LogPosition,
    ) -> impl Future<Output = Result<(), BoxError>>;

    /// See [`Machine::position`]. Read it when you open the state, and keep it current.
    fn position(&self) -> Option<LogPosition> {
        None
    }

    /// See [`Machine::sync`].
    fn sync(&self) -> impl Future<Output = Result<(), BoxError>> {
        async { Err(SYNC_MISSING.into()) }
    }
}

type BlockOn = dyn Fn(Pin<&mut dyn Future<Output = ()>>) + Send + Sync;

/// Makes an [`AsyncMachine`] a [`Machine`], given a runtime's `block_on`.
///
/// The runtime must keep running while the member stops, so use
/// [`Member::stop_async`](crate::Member::stop_async). Dropping the last handle stops the member
/// without waiting for it.
///
/// ```
/// # use quorate::{AsyncMachine, Config, FatalError, OnRuntime, Start};
/// # async fn run(config: Config, machine: impl AsyncMachine) -> Result<(), FatalError> {
/// let runtime = tokio::runtime::Handle::current();
/// let machine = OnRuntime::new(machine, move |future| runtime.block_on(future));
/// let replica = config.open(Start::Resume, machine).await?;
/// replica.stop_async().await
/// # }
/// ```
pub struct OnRuntime<M> {
    machine: M,
    block_on: Arc<BlockOn>,
}

impl<M: AsyncMachine> OnRuntime<M> {
    /// `block_on` runs a future to its end on the calling thread, which is none of the runtime's.
    pub fn new(
        machine: M,
        block_on: impl Fn(Pin<&mut dyn Future<Output = ()>>) + Send + Sync + 'static,
    ) -> Self {
        Self { machine, block_on: Arc::new(block_on) }
    }
}

/// `call` runs inside the runtime too, since creating a future may need its context.
fn run<T>(
    block_on: &BlockOn,
    call: impl AsyncFnOnce() -> Result<T, BoxError>,
) -> Result<T, BoxError> {
    let mut outcome = None;
    block_on(pin!(async { outcome = Some(call().await) }));
    outcome.ok_or("`block_on` returned before its future had ended")?
}

impl<M: AsyncMachine> Machine for OnRuntime<M> {
    type Answer = M::Answer;
    type Codec = M::Codec;
    type Command = M::Command;
    type Snapshot = FrozenState;

    const BATCH_COMMANDS_MAX: usize = M::BATCH_COMMANDS_MAX;
    const DROPPED_FIELDS: &'static [&'static str] = M::DROPPED_FIELDS;
    const NEEDS_EXECUTOR: bool = true;
    const VERSION: u32 = M::VERSION;

    fn version_of(command: &M::Command) -> u32 {
        M::version_of(command)
    }

    fn apply(&mut self, batch: Batch<M::Command>) -> Result<Vec<M::Answer>, BoxError> {
        run(&*self.block_on, async || self.machine.apply(batch).await)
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

impl<M: fmt::Debug> fmt::Debug for OnRuntime<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnRuntime").field("machine", &self.machine).finish_non_exhaustive()
    }
}

impl<M> Deref for OnRuntime<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.machine
    }
}
