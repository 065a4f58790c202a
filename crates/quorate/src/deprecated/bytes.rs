//! State machines whose commands and snapshots are bytes.

use crate::{AnswerCodec, BoxError, StateMachine};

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
#[cfg_attr(not(quorate_api), doc(hidden))]
#[deprecated = "implement `Machine`"]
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
    /// large state should be a [`Machine`](crate::Machine).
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
