//! The state machine that a program implements.

mod asynchronous;
mod batch;
mod codec;
mod driven;
pub(crate) mod dropping;
mod hosted;
#[cfg(feature = "serde")]
mod message_pack;
mod snapshot;
mod typed_state;
mod witness;

use std::io::Read;

#[cfg(feature = "serde")]
pub use self::message_pack::MessagePack;
use self::snapshot::NOT_PROVIDED;
pub use self::{
    asynchronous::{AsyncMachine, OnRuntime},
    batch::{Batch, LogPosition},
    codec::{Codec, RawBytes},
    driven::StateMachine,
    hosted::Hosted,
    snapshot::{FrozenState, SnapshotOf},
    witness::Witness,
};
pub(crate) use self::{
    codec::{Encoded, encode_command},
    snapshot::{TooDeep, discard},
    typed_state::{ContentHashes, Form, TypedState, Unreadable},
};

const DEFAULT_BATCH_COMMANDS: usize = 256;
const SYNC_MISSING: &str = "it has a `position` on disk, so it must implement `sync`";

/// A state machine's error. Any error or string converts to it with `?` or `into`.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A replicated state machine. Every member applies the same commands to it in the same order.
///
/// Its functions must depend only on the state and their arguments, never on a clock, random
/// numbers or the iteration order of a `HashMap`. If a command needs a time or a random number, the
/// proposer puts it into the command.
///
/// | The state is | [`Snapshot`](Self::Snapshot) | Implement |
/// |---|---|---|
/// | in memory, and quick to clone | `Self` | `apply`, as on [the front page](crate) |
/// | in memory, and large | [`FrozenState`] | also `snapshot` and `restore`, as below |
/// | in a database | [`FrozenState`] | also `position` and `sync`, as `examples/service` does |
///
/// A state in memory is rebuilt at each start from the newest snapshot and the log after it. One on
/// disk gets only the commands that it lacks. [`AsyncMachine`] is the same with `async` functions.
///
/// ```
/// use std::{io::Read, sync::Arc};
/// use quorate::{Batch, BoxError, FrozenState, LogPosition, Machine, RawBytes};
///
/// /// Each command replaces the value, and is answered with the one before.
/// struct Register(Arc<Vec<u8>>);
///
/// impl Machine for Register {
///     type Command = Vec<u8>;
///     type Answer = Vec<u8>;
///     type Codec = RawBytes;
///     type Snapshot = FrozenState;
///
///     fn apply(&mut self, batch: Batch<Vec<u8>>) -> Result<Vec<Vec<u8>>, BoxError> {
///         Ok(batch.map(|_index, new| std::mem::replace(&mut self.0, new.into()).to_vec()))
///     }
///
///     fn snapshot(&self) -> Result<FrozenState, BoxError> {
///         let value = Arc::clone(&self.0);
///         Ok(FrozenState::new(move |to| Ok(to.write_all(&value)?)))
///     }
///
///     fn restore(&mut self, from: &mut dyn Read, _: LogPosition) -> Result<(), BoxError> {
///         let mut value = Vec::new();
///         from.read_to_end(&mut value)?;
///         self.0 = value.into();
///         Ok(())
///     }
/// }
/// ```
pub trait Machine: Sized + Send + Sync + 'static {
    /// The commands that clients propose.
    type Command;
    /// The result of a command, returned to its proposer.
    type Answer: Send + 'static;
    /// The encoding of both: `MessagePack` for serde's types, [`RawBytes`], or a [`Codec`] of
    /// yours.
    type Codec: Codec<Self::Command> + Codec<Self::Answer>;
    /// The form of a snapshot. With `Self` it is a clone of the state, which another thread writes
    /// as `MessagePack` with field names, reads back and compares. If it does not come back the
    /// same, the log is kept. With [`FrozenState`] a program that starts the state machine builds
    /// only if it has its own [`snapshot`](Self::snapshot) and [`restore`](Self::restore).
    type Snapshot: SnapshotOf<Self>;

    /// The most commands in a batch; 256 by default. They are answered together, and reads wait for
    /// them, so lower it if commands are slow.
    const BATCH_COMMANDS_MAX: usize = DEFAULT_BATCH_COMMANDS;

    /// The highest version of a group that this program can run; 0 by default. Increase it in a
    /// release that adds a command or changes the effect of one, and keep the new behaviour off
    /// until the group's version is [raised](crate::Member::raise_version). The
    /// [guide](guide/deploys/index.html) shows how.
    const VERSION: u32 = 0;

    /// The names of fields that this release has removed from its commands, answers or state, at
    /// any depth. `MessagePack` drops their values. Any other field that the program lacks is an
    /// error, unless it is empty.
    const DROPPED_FIELDS: &'static [&'static str] = &[];

    /// See [`StateMachine::needs_executor`].
    #[doc(hidden)]
    const NEEDS_EXECUTOR: bool = false;

    /// Applies commands, and returns one answer for each. A batch is whatever was committed
    /// meanwhile, and differs between members, so no effect may depend on where it ends. A state on
    /// disk stores [`Batch::position`] in the same transaction, which need not be synced.
    ///
    /// # Errors
    /// An error or a panic ends this replica, and its next start applies the commands again. Return
    /// one if the disk failed. Answer a command that is merely invalid, since every member gets it.
    fn apply(&mut self, batch: Batch<Self::Command>) -> Result<Vec<Self::Answer>, BoxError>;

    /// The first [`VERSION`](Self::VERSION) that understands `command`; 0 by default. While the
    /// group's version is lower, a proposal fails with
    /// [`Error::VersionNotRaised`](crate::Error::VersionNotRaised) and stays out of the log.
    #[allow(unused_variables, reason = "the manual shows the name")]
    fn version_of(command: &Self::Command) -> u32 {
        0
    }

    /// Freezes the state as it is now, without its position. Commands wait meanwhile, so this must
    /// be quick: clone an `Arc` or a persistent map, or begin a read transaction.
    ///
    /// # Errors
    /// An error ends this replica, or fails the backup or transfer that asked. Nothing is lost.
    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        const { assert!(<Self::Snapshot as SnapshotOf<Self>>::IS_PROVIDED, "{}", NOT_PROVIDED) };
        dropping::allowing(Self::DROPPED_FIELDS, || Self::Snapshot::freeze_machine(self))
    }

    /// Replaces the whole state with the one that a [`FrozenState`] wrote. `from` is buffered, and
    /// its checksums are verified. A state on disk stores `position` with it. An interrupted
    /// restore is repeated at the next start.
    ///
    /// # Errors
    /// Return one for a snapshot that this program cannot read: a replica that went on with another
    /// state would give wrong answers. It ends, and keeps the snapshot for a program that can.
    #[allow(unused_variables, reason = "the manual shows the name")]
    fn restore(&mut self, from: &mut dyn Read, position: LogPosition) -> Result<(), BoxError> {
        const { assert!(<Self::Snapshot as SnapshotOf<Self>>::IS_PROVIDED, "{}", NOT_PROVIDED) };
        dropping::allowing(Self::DROPPED_FIELDS, || Self::Snapshot::replace_machine(self, from))
    }

    /// For a state on disk, the position that it stored last, or the default one if it is empty.
    /// `None`, the default, means that the state is in memory.
    fn position(&self) -> Option<LogPosition> {
        None
    }

    /// Makes a state on disk durable. The log is compacted only up to there.
    ///
    /// # Errors
    /// An error ends this replica. The default is one, and is never called for a state in memory.
    fn sync(&self) -> Result<(), BoxError> {
        Err(SYNC_MISSING.into())
    }
}
