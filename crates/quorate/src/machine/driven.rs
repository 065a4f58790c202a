//! The interface in bytes through which a member drives a state machine.

use std::{fmt, io::Read};

#[cfg(doc)]
use super::Machine;
use super::{BoxError, FrozenState};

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
#[cfg_attr(not(quorate_api), doc(hidden))]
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

/// A state machine as a member drives it. Implement [`Machine`], which has the rules for both, and
/// which [`Hosted`](super::Hosted) turns into this.
///
/// Programs of earlier releases implement it directly. Its [`restore`](Self::restore) can refuse a
/// snapshot only by a panic, and must never fall back to an empty state.
#[cfg_attr(not(quorate_api), doc(hidden))]
pub trait StateMachine: Send + Sync + 'static {
    /// The result of a command, returned to its proposer. It never leaves the member where the
    /// command was proposed.
    type Answer: Send + 'static;

    /// Applies a command: see [`Machine::apply`].
    fn apply(&mut self, index: u64, command: &[u8]) -> Self::Answer;

    /// Serializes the whole state for [`restore`](Self::restore). Commands wait meanwhile.
    fn snapshot(&self) -> Vec<u8>;

    /// Replaces the whole state with the one in `snapshot`.
    fn restore(&mut self, snapshot: &[u8]);

    /// The fallible form of [`snapshot`](Self::snapshot).
    ///
    /// # Errors
    /// As [`Machine::snapshot`].
    fn try_snapshot(&self) -> Result<Vec<u8>, BoxError> {
        Ok(self.snapshot())
    }

    /// The fallible form of [`restore`](Self::restore).
    ///
    /// # Errors
    /// As [`Machine::restore`].
    fn try_restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError> {
        self.restore(snapshot);
        Ok(())
    }

    /// The fallible form of [`apply`](Self::apply).
    ///
    /// # Errors
    /// As [`Machine::apply`].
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
    /// As [`Machine::apply`].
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

    /// [`check_command`](Self::check_command), and then [`Machine::version_of`].
    #[doc(hidden)]
    fn checked_version(command: &[u8]) -> Result<u32, BoxError>
    where
        Self: Sized,
    {
        Self::check_command(command).map(|()| 0)
    }

    /// [`Machine::VERSION`].
    #[doc(hidden)]
    fn declared_version(&self) -> u32 {
        0
    }

    /// Takes the group's version for the commands that follow.
    #[doc(hidden)]
    fn enter_version(&mut self, _version: u32) {}

    /// Called by a member to take a snapshot. Defaults to [`try_snapshot`](Self::try_snapshot).
    ///
    /// # Errors
    /// As [`Machine::snapshot`].
    fn freeze_state(&self) -> Result<FrozenState, BoxError> {
        let snapshot = self.try_snapshot()?;
        Ok(FrozenState::new(move |to| Ok(to.write_all(&snapshot)?)))
    }

    /// Called by a member to restore a snapshot. Defaults to [`try_restore`](Self::try_restore).
    ///
    /// # Errors
    /// As [`Machine::restore`].
    fn restore_from(&mut self, _index: u64, from: &mut dyn Read) -> Result<(), BoxError> {
        let mut snapshot = Vec::new();
        from.read_to_end(&mut snapshot)?;
        self.try_restore(&snapshot)
    }

    /// The index of [`Machine::position`]; `None` for a state in memory.
    fn applied_on_disk(&self) -> Option<u64> {
        None
    }

    /// Takes the owner to store from now on, and returns the stored one; 0 for a state in memory.
    fn claim_on_disk(&mut self, _owner: u64) -> u64 {
        0
    }

    /// [`Machine::sync`]; nothing for a state in memory.
    ///
    /// # Errors
    /// As that function.
    fn sync_to_disk(&self) -> Result<(), BoxError> {
        Ok(())
    }

    /// Whether the state is nested so deeply that dropping it could overflow the stack.
    #[doc(hidden)]
    fn is_too_deep_to_drop(&mut self) -> bool {
        false
    }

    /// Whether a closed replica's handles keep it, as programs of release 0.2.0 expect.
    #[doc(hidden)]
    fn outlives_replica(&self) -> bool {
        true
    }

    /// The codec that stores answers for retries. [Sessions](crate::Member::open_session) need it.
    fn answer_codec(&self) -> Option<AnswerCodec<Self::Answer>> {
        None
    }
}

/// The functions of [`StateMachine`] that a member does not call, in terms of those that it does.
macro_rules! unstreamed {
    () => {
        fn apply(&mut self, index: u64, command: &[u8]) -> Self::Answer {
            let answer = self.try_apply(index, command);
            answer.unwrap_or_else(|error| panic!("cannot apply a command: {error}"))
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
            let mut snapshot = Vec::new();
            self.freeze_state()?.write_to(&mut snapshot)?;
            Ok(snapshot)
        }

        fn try_restore(&mut self, mut snapshot: &[u8]) -> Result<(), BoxError> {
            self.restore_from(0, &mut snapshot)
        }
    };
}
pub(crate) use unstreamed;
