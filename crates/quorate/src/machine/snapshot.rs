//! The two ways to write a state: whole by serde, or as a stream of the program's.

use std::{
    fmt,
    io::{Read, Write},
};

use super::BoxError;

type WriteState = dyn FnOnce(&mut dyn Write) -> Result<(), BoxError> + Send;

/// A point-in-time view of the state, which another thread writes while commands are applied.
pub struct FrozenState(Box<WriteState>);

impl FrozenState {
    /// `write` writes the state to a buffered stream. Later commands must not change what it
    /// writes. Its error ends the member, or fails the backup or comparison that asked for it.
    pub fn new(
        write: impl FnOnce(&mut dyn Write) -> Result<(), BoxError> + Send + 'static,
    ) -> Self {
        Self(Box::new(write))
    }

    /// Writes the state.
    ///
    /// # Errors
    /// Those of the function given to [`new`](Self::new).
    pub fn write_to(self, to: &mut dyn Write) -> Result<(), BoxError> {
        (self.0)(to)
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
pub trait SnapshotOf<M>: Provided<M> {}

/// The provided `snapshot` and `restore`.
#[allow(unnameable_types, reason = "it seals `SnapshotOf`, and keeps these names out of globs")]
pub trait Provided<M> {
    /// Whether the functions here work.
    const EXISTS: bool;

    /// Takes a snapshot.
    fn freeze(machine: &M) -> Result<FrozenState, BoxError>;

    /// Reads a snapshot.
    fn thaw(from: &mut dyn Read) -> Result<M, BoxError>;
}

pub(super) const NOT_PROVIDED: &str =
    "a `Machine` with `type Snapshot = FrozenState` must implement `snapshot` and `restore`";

impl<M> SnapshotOf<M> for FrozenState {}

impl<M> Provided<M> for FrozenState {
    const EXISTS: bool = false;

    fn freeze(_: &M) -> Result<Self, BoxError> {
        Err(NOT_PROVIDED.into())
    }

    fn thaw(_: &mut dyn Read) -> Result<M, BoxError> {
        Err(NOT_PROVIDED.into())
    }
}

#[cfg(feature = "serde")]
impl<M: Clone + serde::Serialize + serde::de::DeserializeOwned + Send + 'static> SnapshotOf<M>
    for M
{
}

#[cfg(feature = "serde")]
impl<M: Clone + serde::Serialize + serde::de::DeserializeOwned + Send + 'static> Provided<M> for M {
    const EXISTS: bool = true;

    fn freeze(machine: &M) -> Result<FrozenState, BoxError> {
        let state = machine.clone();
        Ok(FrozenState::new(move |to| super::message_pack::write(to, &state)))
    }

    fn thaw(from: &mut dyn Read) -> Result<M, BoxError> {
        super::message_pack::from_read(from)
    }
}
