//! The state machine traits that a program implements.
//!
//! A member drives a [`StateMachine`]. The other traits are easier to implement, and each has a
//! blanket implementation or a wrapper that makes it one.

mod asynchronous;
mod batch;
#[cfg(feature = "serde")]
mod message_pack;
mod streaming;
#[cfg(feature = "serde")]
mod typed;
mod witness;

use std::{fmt, io::Read};

pub use self::streaming::{
    FrozenState, OnDisk, OnDiskStateMachine, Streamed, StreamingStateMachine,
};
pub use self::{
    asynchronous::{Async, AsyncStateMachine},
    batch::{BatchStateMachine, Batched, Codec, LogPosition, RawBytes},
    witness::Witness,
};
#[cfg(feature = "serde")]
pub use self::{
    message_pack::MessagePack,
    typed::{Typed, TypedStateMachine},
};
use crate::Error;

const UNENCODABLE: Error = Error::Invalid("the command cannot be serialized");

/// Decodes a committed command.
fn decode_command<C: Codec<T>, T>(index: u64, command: &[u8]) -> Result<T, BoxError> {
    let advice = "and may need a later version of this program";
    C::decode(command)
        .map_err(|error| format!("command {index} cannot be decoded, {advice}: {error}").into())
}

/// A state machine's error in writing or reading a snapshot. Any error or string converts to it
/// with `?` or `into`.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A replicated state machine. Every member applies the same commands to it in the same order.
///
/// A member keeps it in memory, and makes it durable through the log and periodic snapshots: after
/// a start, the newest snapshot is [restored](Self::restore) and the later commands are applied
/// again. So all three functions must depend only on the state and their arguments, never on a
/// clock, random numbers or the iteration order of a `HashMap`. If a command needs a time or a
/// random number, the proposer puts it into the command.
///
/// Every type with this trait is a [`StateMachine`], which is what
/// [`Config::start`](crate::Config::start) takes.
///
/// ```
/// use quorate::{BoxError, TryStateMachine};
///
/// /// A sum that every client adds to.
/// #[derive(Default)]
/// struct Sum(i64);
///
/// impl TryStateMachine for Sum {
///     type Answer = i64;
///
///     fn apply(&mut self, _index: u64, command: &[u8]) -> i64 {
///         let added = command.try_into().map_or(0, i64::from_le_bytes);
///         self.0 = self.0.wrapping_add(added);
///         self.0
///     }
///
///     fn snapshot(&self) -> Result<Vec<u8>, BoxError> {
///         Ok(self.0.to_le_bytes().to_vec())
///     }
///
///     fn restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError> {
///         self.0 = i64::from_le_bytes(snapshot.try_into()?);
///         Ok(())
///     }
/// }
/// ```
pub trait TryStateMachine: Send + Sync + 'static {
    /// The result of a command, returned to its proposer. It never leaves the member where the
    /// command was proposed.
    type Answer: Send + 'static;

    /// Applies a command. `index` is its position in the log. It is unique and increases from
    /// command to command, so it can serve as a fencing token.
    ///
    /// Every member calls this with whatever was proposed, so answer an invalid command instead of
    /// panicking.
    fn apply(&mut self, index: u64, command: &[u8]) -> Self::Answer;

    /// Serializes the whole state for [`restore`](Self::restore). Commands wait meanwhile, so a
    /// large state should be a [`StreamingStateMachine`].
    ///
    /// # Errors
    /// An error ends the member. Its previous snapshot and its log stay, so nothing is lost.
    fn snapshot(&self) -> Result<Vec<u8>, BoxError>;

    /// Replaces the whole state with the one in `snapshot`.
    ///
    /// # Errors
    /// Return one for a snapshot that this program cannot read, such as one of a later version: a
    /// member that went on with another state would give wrong answers. The member ends, or does
    /// not start, and keeps the snapshot for a program that can read it.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError>;

    /// The codec that stores answers for retries. [Sessions](crate::Member::open_session) need it.
    fn answer_codec(&self) -> Option<AnswerCodec<Self::Answer>> {
        None
    }
}

/// Turns answers into bytes and back, so that a session's last answer is part of snapshots.
///
/// ```
/// let codec = quorate::AnswerCodec::<u64>::new(
///     |answer| Ok(answer.to_le_bytes().to_vec()),
///     |bytes| Ok(u64::from_le_bytes(bytes.try_into()?)),
/// );
/// ```
///
/// If either function fails, the command is still applied once, and a retry of it gets
/// [`Error::AnswerLost`](crate::Error::AnswerLost).
pub struct AnswerCodec<A> {
    encode: fn(&A) -> Result<Vec<u8>, BoxError>,
    decode: fn(&[u8]) -> Result<A, BoxError>,
}

impl<A> AnswerCodec<A> {
    /// A codec whose `decode` reads what its `encode` wrote.
    pub fn new(
        encode: fn(&A) -> Result<Vec<u8>, BoxError>,
        decode: fn(&[u8]) -> Result<A, BoxError>,
    ) -> Self {
        Self { encode, decode }
    }

    /// Encodes an answer.
    ///
    /// # Errors
    /// Those of the codec's function.
    pub fn encode(&self, answer: &A) -> Result<Vec<u8>, BoxError> {
        (self.encode)(answer)
    }

    /// Decodes an answer.
    ///
    /// # Errors
    /// Those of the codec's function.
    pub fn decode(&self, bytes: &[u8]) -> Result<A, BoxError> {
        (self.decode)(bytes)
    }
}

impl<A> fmt::Debug for AnswerCodec<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AnswerCodec").finish_non_exhaustive()
    }
}

/// The state machine that a member drives. Implement [`TryStateMachine`], which provides this trait
/// and has the rules for both.
///
/// Implementing it directly is for machines whose snapshots cannot fail. Its
/// [`restore`](Self::restore) can refuse a snapshot only by a panic, and must never fall back to an
/// empty state.
pub trait StateMachine: Send + Sync + 'static {
    /// The result of a command, returned to its proposer. It never leaves the member where the
    /// command was proposed.
    type Answer: Send + 'static;

    /// Applies a command: see [`TryStateMachine::apply`].
    fn apply(&mut self, index: u64, command: &[u8]) -> Self::Answer;

    /// Serializes the whole state for [`restore`](Self::restore). Commands wait meanwhile.
    fn snapshot(&self) -> Vec<u8>;

    /// Replaces the whole state with the one in `snapshot`.
    fn restore(&mut self, snapshot: &[u8]);

    /// The fallible form of [`snapshot`](Self::snapshot).
    ///
    /// # Errors
    /// As [`TryStateMachine::snapshot`].
    fn try_snapshot(&self) -> Result<Vec<u8>, BoxError> {
        Ok(self.snapshot())
    }

    /// The fallible form of [`restore`](Self::restore).
    ///
    /// # Errors
    /// As [`TryStateMachine::restore`].
    fn try_restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError> {
        self.restore(snapshot);
        Ok(())
    }

    /// The fallible form of [`apply`](Self::apply).
    ///
    /// # Errors
    /// As [`StreamingStateMachine::apply`].
    fn try_apply(&mut self, index: u64, command: &[u8]) -> Result<Self::Answer, BoxError> {
        Ok(self.apply(index, command))
    }

    /// The most commands for one [`try_apply_batch`](Self::try_apply_batch); 1 by default.
    fn batch_commands_max(&self) -> usize {
        1
    }

    /// Called by a member to apply commands, each given with its index. Appends one answer for each
    /// to `answers`. Defaults to [`try_apply`](Self::try_apply).
    ///
    /// # Errors
    /// As [`StreamingStateMachine::apply`].
    fn try_apply_batch(
        &mut self,
        batch: &[(u64, &[u8])],
        answers: &mut Vec<Self::Answer>,
    ) -> Result<(), BoxError> {
        for (index, command) in batch {
            answers.push(self.try_apply(*index, command)?);
        }
        Ok(())
    }

    /// Whether its functions wait for an async runtime. A member then never calls them on the
    /// program's threads, and dropping its last handle does not wait for them.
    fn needs_executor(&self) -> bool {
        false
    }

    /// Checks a command before it is proposed; by default every command passes.
    ///
    /// # Errors
    /// [`try_apply`](Self::try_apply) would fail on it. The proposal is refused.
    fn check_command(_command: &[u8]) -> Result<(), BoxError>
    where
        Self: Sized,
    {
        Ok(())
    }

    /// Called by a member to take a snapshot. Defaults to [`try_snapshot`](Self::try_snapshot).
    ///
    /// # Errors
    /// As [`StreamingStateMachine::snapshot`].
    fn freeze_state(&self) -> Result<FrozenState, BoxError> {
        let snapshot = self.try_snapshot()?;
        Ok(FrozenState::new(move |to| Ok(to.write_all(&snapshot)?)))
    }

    /// Called by a member to restore a snapshot. Defaults to [`try_restore`](Self::try_restore).
    ///
    /// # Errors
    /// As [`StreamingStateMachine::restore`].
    fn restore_from(&mut self, _index: u64, from: &mut dyn Read) -> Result<(), BoxError> {
        let mut snapshot = Vec::new();
        from.read_to_end(&mut snapshot)?;
        self.try_restore(&snapshot)
    }

    /// [`OnDiskStateMachine::applied`]; `None` for a state in memory.
    fn applied_on_disk(&self) -> Option<u64> {
        None
    }

    /// [`OnDiskStateMachine::claim_for`]; 0 for a state in memory.
    fn claim_on_disk(&mut self, _owner: u64) -> u64 {
        0
    }

    /// [`OnDiskStateMachine::sync`]; nothing for a state in memory.
    ///
    /// # Errors
    /// As that function.
    fn sync_to_disk(&self) -> Result<(), BoxError> {
        Ok(())
    }

    /// The codec that stores answers for retries. [Sessions](crate::Member::open_session) need it.
    fn answer_codec(&self) -> Option<AnswerCodec<Self::Answer>> {
        None
    }
}

/// `snapshot` and `restore` panic where the machine returns an error. Members call `try_snapshot`
/// and `try_restore`.
#[allow(clippy::panic, reason = "these signatures have no other way to refuse")]
impl<M: TryStateMachine> StateMachine for M {
    type Answer = <M as TryStateMachine>::Answer;

    fn apply(&mut self, index: u64, command: &[u8]) -> Self::Answer {
        TryStateMachine::apply(self, index, command)
    }

    fn snapshot(&self) -> Vec<u8> {
        self.try_snapshot().unwrap_or_else(|error| panic!("cannot make a snapshot: {error}"))
    }

    fn restore(&mut self, snapshot: &[u8]) {
        if let Err(error) = self.try_restore(snapshot) {
            panic!("cannot restore a snapshot: {error}");
        }
    }

    fn try_snapshot(&self) -> Result<Vec<u8>, BoxError> {
        TryStateMachine::snapshot(self)
    }

    fn try_restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError> {
        TryStateMachine::restore(self, snapshot)
    }

    fn answer_codec(&self) -> Option<AnswerCodec<Self::Answer>> {
        TryStateMachine::answer_codec(self)
    }
}
