//! The interface in bytes through which a member drives a state machine.

use std::io::Read;

use super::{BoxError, FrozenState};
#[cfg(doc)]
use super::{Hosted, Machine, Witness};

/// The kinds of state that a [`Member`](crate::Member) holds: a [`Hosted`] state machine, or that
/// of a [`Witness`].
///
/// A program implements [`Machine`] instead. It names this trait only as the bound of a function
/// that takes any member:
///
/// ```
/// fn leads<M: quorate::StateMachine>(member: &quorate::Member<M>) -> bool {
///     member.leader() == Some(member.id())
/// }
/// ```
// The items are for this crate and the test kit, and may change in any release.
pub trait StateMachine: Sized + Send + Sync + 'static {
    /// [`Machine::Answer`].
    #[doc(hidden)]
    type Answer: Send + 'static;

    /// Applies commands, each given with its index, and appends one answer for each to `answers`.
    #[doc(hidden)]
    fn try_apply_batch(
        &mut self,
        batch: &[(u64, &[u8])],
        answers: &mut Vec<Self::Answer>,
    ) -> Result<(), BoxError>;

    /// [`Machine::snapshot`].
    #[doc(hidden)]
    fn freeze_state(&self) -> Result<FrozenState, BoxError>;

    /// [`Machine::restore`], for the snapshot of `index`.
    #[doc(hidden)]
    fn restore_from(&mut self, index: u64, from: &mut dyn Read) -> Result<(), BoxError>;

    /// Encodes an answer for its session. After an error the command is still applied once, and a
    /// retry of it gets [`Error::AnswerLost`](crate::Error::AnswerLost).
    #[doc(hidden)]
    fn encode_answer(answer: &Self::Answer) -> Result<Vec<u8>, BoxError>;

    /// Decodes a session's answer for a retry.
    #[doc(hidden)]
    fn decode_answer(bytes: &[u8]) -> Result<Self::Answer, BoxError>;

    /// [`Machine::BATCH_COMMANDS_MAX`].
    #[doc(hidden)]
    fn batch_commands_max(&self) -> usize {
        1
    }

    /// Whether its functions wait for an async runtime. A member then never calls them on the
    /// program's threads, and dropping its last handle does not wait for them.
    #[doc(hidden)]
    fn needs_executor(&self) -> bool {
        false
    }

    /// [`Machine::version_of`]. An error keeps the command out of the log.
    #[doc(hidden)]
    fn checked_version(_command: &[u8]) -> Result<u32, BoxError> {
        Ok(0)
    }

    /// The bytes that the releases of the library give this command.
    #[doc(hidden)]
    fn encodings_of(_command: &[u8]) -> Vec<Vec<u8>> {
        Vec::new()
    }

    /// [`Machine::VERSION`].
    #[doc(hidden)]
    fn declared_version(&self) -> u32 {
        0
    }

    /// Takes the group's version for the commands that follow.
    #[doc(hidden)]
    fn enter_version(&mut self, _version: u32) {}

    /// The index of [`Machine::position`]; `None` for a state in memory.
    #[doc(hidden)]
    fn applied_on_disk(&self) -> Option<u64> {
        None
    }

    /// Takes the owner to store from now on, and returns the stored one; 0 for a state in memory.
    #[doc(hidden)]
    fn claim_on_disk(&mut self, _owner: u64) -> u64 {
        0
    }

    /// [`Machine::sync`]; nothing for a state in memory.
    #[doc(hidden)]
    fn sync_to_disk(&self) -> Result<(), BoxError> {
        Ok(())
    }

    /// Whether the state is nested so deeply that dropping it could overflow the stack.
    #[doc(hidden)]
    fn is_too_deep_to_drop(&mut self) -> bool {
        false
    }
}
