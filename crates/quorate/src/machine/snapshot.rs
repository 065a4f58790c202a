//! The two ways to write a state: whole by serde, or as a stream of the program's.

use std::{
    fmt,
    io::{Read, Write},
};

#[cfg(feature = "serde")]
use super::message_pack::{Cloned, Survey};
use super::{BoxError, Form, StateMachine, TypedState, dropping};

type WriteState = dyn FnOnce(&mut dyn Write) -> Result<(), BoxError> + Send;

/// A point-in-time view of the state, which another thread writes while commands are applied.
pub struct FrozenState(Content);

enum Content {
    Stream(Box<WriteState>),
    #[cfg_attr(not(feature = "serde"), allow(dead_code, reason = "only serde makes one"))]
    Typed(Box<dyn TypedState>),
}

impl FrozenState {
    /// `write` writes the state to a buffered stream. Later commands must not change what it
    /// writes. Its error ends the member, or fails the backup or comparison that asked for it.
    pub fn new(
        write: impl FnOnce(&mut dyn Write) -> Result<(), BoxError> + Send + 'static,
    ) -> Self {
        let dropped = dropping::listed();
        Self(Content::Stream(Box::new(move |to| dropping::allowing(dropped, || write(to)))))
    }

    /// Writes the state. That of `type Snapshot = Self` is first encoded in memory, and read back.
    ///
    /// # Errors
    /// Those of the function given to [`new`](Self::new), or the state does not read back.
    pub fn write_to(self, to: &mut dyn Write) -> Result<(), BoxError> {
        match self.0 {
            Content::Stream(write) => write(to),
            Content::Typed(state) => Ok(to.write_all(&Form::first_in_memory(&*state)?)?),
        }
    }

    /// The state, if the library knows its type and so can read it back.
    pub(crate) fn typed(&self) -> Option<&dyn TypedState> {
        match &self.0 {
            Content::Stream(_) => None,
            Content::Typed(state) => Some(&**state),
        }
    }
}

impl fmt::Debug for FrozenState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrozenState").finish_non_exhaustive()
    }
}

/// The error of a value that could not be read back.
#[derive(Debug, thiserror::Error)]
#[error("{}", Self::TEXT)]
pub(crate) struct TooDeep;

impl TooDeep {
    pub(crate) const TEXT: &str =
        "the value is nested more than 2,048 levels deep: make it flatter";

    pub(crate) fn caused(error: &anyhow::Error) -> bool {
        error.downcast_ref::<BoxError>().is_some_and(|it| it.is::<Self>())
    }
}

/// The choices for [`Machine::Snapshot`](super::Machine::Snapshot): the state machine `M` itself,
/// with the feature `serde`, and [`FrozenState`].
///
/// With `FrozenState`, a program that lacks `snapshot` or `restore` does not build:
///
/// ```compile_fail,E0080
/// # use quorate::{Batch, BoxError, FrozenState, Machine, RawBytes};
/// # struct Echo;
/// impl Machine for Echo {
///     type Snapshot = FrozenState;
/// #   type Command = Vec<u8>;
/// #   type Answer = Vec<u8>;
/// #   type Codec = RawBytes;
///     fn apply(&mut self, batch: Batch<Vec<u8>>) -> Result<Vec<Vec<u8>>, BoxError> {
///         Ok(batch.map(|_index, command| command))
///     }
/// }
/// # drop(Echo.snapshot());
/// ```
#[diagnostic::on_unimplemented(
    note = "`type Snapshot = Self` needs `Clone`, `Serialize`, `Deserialize` and the feature `serde` \
            of quorate; otherwise use `FrozenState`, and implement `snapshot` and `restore`"
)]
// The items are the provided `snapshot` and `restore`. Every serde type gets them, so their names
// are unlikely to be those of another trait's.
pub trait SnapshotOf<M> {
    /// Whether the functions here work.
    #[doc(hidden)]
    const IS_PROVIDED: bool;

    /// Takes a snapshot.
    #[doc(hidden)]
    fn freeze_machine(machine: &M) -> Result<FrozenState, BoxError>;

    /// Reads a snapshot.
    #[doc(hidden)]
    fn thaw_machine(from: &mut dyn Read) -> Result<M, BoxError>;

    /// Whether the state is nested too deeply for a snapshot.
    #[doc(hidden)]
    fn is_too_deep(_machine: &mut M) -> bool {
        false
    }

    /// Replaces the state with that of a snapshot.
    #[doc(hidden)]
    fn replace_machine(machine: &mut M, from: &mut dyn Read) -> Result<(), BoxError> {
        let mut old = std::mem::replace(machine, Self::thaw_machine(from)?);
        if Self::is_too_deep(&mut old) {
            leak(old);
        }
        Ok(())
    }
}

/// Dropping a state recurses through all its levels, and a stack overflow aborts the process.
#[allow(clippy::mem_forget, reason = "no stack is large enough for every state")]
fn leak<M>(machine: M) {
    tracing::warn!(error = %TooDeep, "the memory of a state is not freed");
    std::mem::forget(machine);
}

/// Drops a state machine, unless that could overflow the stack.
pub(crate) fn discard<M: StateMachine>(mut machine: M) {
    if machine.is_too_deep_to_drop() {
        leak(machine);
    }
}

pub(super) const NOT_PROVIDED: &str =
    "a `Machine` with `type Snapshot = FrozenState` must implement `snapshot` and `restore`";

impl<M> SnapshotOf<M> for FrozenState {
    const IS_PROVIDED: bool = false;

    fn freeze_machine(_: &M) -> Result<Self, BoxError> {
        Err(NOT_PROVIDED.into())
    }

    fn thaw_machine(_: &mut dyn Read) -> Result<M, BoxError> {
        Err(NOT_PROVIDED.into())
    }
}

#[cfg(feature = "serde")]
impl<M: Clone + serde::Serialize + serde::de::DeserializeOwned + Send + 'static> SnapshotOf<M>
    for M
{
    const IS_PROVIDED: bool = true;

    fn freeze_machine(machine: &M) -> Result<FrozenState, BoxError> {
        Ok(match Cloned::of(machine) {
            Ok(state) => FrozenState(Content::Typed(Box::new(state))),
            // An error of this call would end the replica, whereas the writer's keeps the log.
            Err(error) => FrozenState::new(move |_| Err(error)),
        })
    }

    /// The calling thread may be the program's, whose stack has no room for the survey.
    fn is_too_deep(machine: &mut M) -> bool {
        std::thread::scope(|scope| {
            let survey = move || Survey::of(&*machine).is_err_and(|error| error.is::<TooDeep>());
            let thread = crate::jobs::machine_thread("survey").spawn_scoped(scope, survey);
            thread.is_ok_and(|thread| thread.join().unwrap_or(false))
        })
    }

    fn thaw_machine(from: &mut dyn Read) -> Result<M, BoxError> {
        super::message_pack::restore(from)
    }
}
