//! State machines whose snapshots are streams, in memory or on their own disk.

use std::{io::Read, ops::Deref};

use crate::{AnswerCodec, BoxError, FrozenState, StateMachine, machine::unstreamed};

/// A state machine whose snapshots are streamed, and written while commands go on. Start it as
/// [`Streamed`]. The rules of [`TryStateMachine`](crate::TryStateMachine) hold for it too.
#[cfg_attr(not(quorate_api), doc(hidden))]
#[deprecated = "implement `Machine`, with `type Snapshot = FrozenState`"]
pub trait StreamingStateMachine: Send + Sync + 'static {
    /// The result of a command, returned to its proposer.
    type Answer: Send + 'static;

    /// Applies a command: see [`TryStateMachine::apply`](crate::TryStateMachine::apply).
    ///
    /// # Errors
    /// An error ends this member, and its next start applies the command again. Return one if the
    /// disk failed, or if only a later version of the program knows the command. Answer a command
    /// that is merely invalid, since an error would stop every member.
    fn apply(&mut self, index: u64, command: &[u8]) -> Result<Self::Answer, BoxError>;

    /// Freezes the state as it is now. Commands wait meanwhile, so this must be quick: clone an
    /// `Arc` or a persistent map, or begin a read transaction.
    ///
    /// # Errors
    /// An error ends the member. Its previous snapshot and its log stay.
    fn snapshot(&self) -> Result<FrozenState, BoxError>;

    /// Replaces the whole state with the one that a [`FrozenState`] wrote. The snapshot holds all
    /// commands up to `index`. `from` is buffered, and its checksums are verified.
    ///
    /// # Errors
    /// As [`TryStateMachine::restore`](crate::TryStateMachine::restore).
    fn restore(&mut self, index: u64, from: &mut dyn Read) -> Result<(), BoxError>;

    /// The codec that stores answers for retries. [Sessions](crate::Member::open_session) need it.
    fn answer_codec(&self) -> Option<AnswerCodec<Self::Answer>> {
        None
    }
}

/// A state machine that keeps its state on a disk of its own. Start it as [`OnDisk`].
///
/// After a start it gets only the commands that it lacks. It is asked for a snapshot only when
/// another member, a backup or a comparison needs one.
///
/// `apply` must store the command's index atomically with its effects, even if it has none, and
/// `restore` must store the snapshot's. Neither needs to sync. An interrupted `restore` is repeated
/// at the next start.
#[cfg_attr(not(quorate_api), doc(hidden))]
#[deprecated = "implement `Machine`, with `position` and `sync`"]
pub trait OnDiskStateMachine: StreamingStateMachine {
    /// The index that the last `apply` or `restore` stored; 0 for an empty state.
    fn applied(&self) -> u64;

    /// Called at the start with the [owner](crate::LogPosition::owner) that later calls of `apply`
    /// and `restore` should store beside their index. Returns the one that is stored now, or 0.
    /// With the default, which stores none, the state of another cluster can go unnoticed.
    fn claim_for(&mut self, _owner: u64) -> u64 {
        0
    }

    /// Makes everything applied or restored so far durable. The log is compacted only up to there.
    ///
    /// # Errors
    /// An error ends the member.
    fn sync(&self) -> Result<(), BoxError>;
}

/// Makes a [`StreamingStateMachine`] a [`StateMachine`]: `config.start(Streamed(machine))`.
#[derive(Debug, Default)]
#[cfg_attr(not(quorate_api), doc(hidden))]
#[deprecated = "implement `Machine`, which needs no wrapper"]
pub struct Streamed<M>(pub M);

/// Makes an [`OnDiskStateMachine`] a [`StateMachine`]: `config.start(OnDisk(machine))`.
#[derive(Debug, Default)]
#[cfg_attr(not(quorate_api), doc(hidden))]
#[deprecated = "implement `Machine`, which needs no wrapper"]
pub struct OnDisk<M>(pub M);

/// The functions of [`StateMachine`] that a wrapped [`StreamingStateMachine`] supplies.
macro_rules! streamed {
    () => {
        type Answer = M::Answer;

        fn try_apply(&mut self, index: u64, command: &[u8]) -> Result<M::Answer, BoxError> {
            self.0.apply(index, command)
        }

        fn freeze_state(&self) -> Result<FrozenState, BoxError> {
            self.0.snapshot()
        }

        fn restore_from(&mut self, index: u64, from: &mut dyn Read) -> Result<(), BoxError> {
            self.0.restore(index, from)
        }

        fn answer_codec(&self) -> Option<AnswerCodec<M::Answer>> {
            self.0.answer_codec()
        }
    };
}

#[allow(clippy::panic, reason = "the infallible signatures have no other way to refuse")]
impl<M: StreamingStateMachine> StateMachine for Streamed<M> {
    streamed!();
    unstreamed!();
}

#[allow(clippy::panic, reason = "the infallible signatures have no other way to refuse")]
impl<M: OnDiskStateMachine> StateMachine for OnDisk<M> {
    streamed!();
    unstreamed!();

    fn applied_on_disk(&self) -> Option<u64> {
        Some(self.0.applied())
    }

    fn claim_on_disk(&mut self, owner: u64) -> u64 {
        self.0.claim_for(owner)
    }

    fn sync_to_disk(&self) -> Result<(), BoxError> {
        self.0.sync()
    }
}

impl<M> Deref for Streamed<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.0
    }
}

impl<M> Deref for OnDisk<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.0
    }
}
