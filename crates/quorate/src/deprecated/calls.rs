//! The calls that `Replica::propose` and `Replica::read` replace.

use crate::{Error, Member, RequestId, StateMachine};

impl<M: StateMachine> Member<M> {
    /// Replicates a command, and returns the answer of this member's state machine. By then the
    /// command is on the disks of a majority.
    ///
    /// Any member accepts commands; a follower forwards them to the leader. While there is no
    /// leader they wait, for [`Config::request_timeout`](crate::Config::request_timeout) at most.
    ///
    /// # Cancel safety
    /// The first poll proposes the command. Dropping the future after that loses only the answer:
    /// the command may still be applied, as after a timeout.
    ///
    /// # Errors
    /// [`Error`]; its [`has_no_effect`](Error::has_no_effect) tells whether the command may be
    /// proposed again.
    #[cfg_attr(not(quorate_api), doc(hidden))]
    #[deprecated = "use `Replica::propose`"]
    pub async fn propose(&self, command: impl AsRef<[u8]>) -> Result<M::Answer, Error> {
        self.submit(command).await
    }

    /// As [`propose`](Self::propose), but the command is applied at most once. After a time-out or
    /// a crash, call it again with the same `request` and command, at any member: if the command
    /// was applied, it returns the first answer. The command must have the same bytes each time, so
    /// it must not be encoded anew from a `HashMap`.
    ///
    /// # Errors
    /// Those of `propose`; [`Error::SessionExpired`]; [`Error::AnswerLost`];
    /// [`Error::AlreadyApplied`] if `request` was applied with other bytes.
    ///
    /// # Cancel safety
    /// Dropping the future is like a timeout: call it again with the same request and command.
    #[cfg_attr(not(quorate_api), doc(hidden))]
    #[deprecated = "use `Replica::propose`, and its option `session`"]
    pub async fn propose_once(
        &self,
        request: RequestId,
        command: impl AsRef<[u8]>,
    ) -> Result<M::Answer, Error> {
        self.submit_once(request, command, None).await
    }

    /// Reads this member's state as it is now. It may lack acknowledged commands, by as much as
    /// this member lags. No command is applied here while `look` runs. Once the member has
    /// [ended](Self::ended) by itself, the state is whatever its state machine left behind, perhaps
    /// a half-restored snapshot.
    ///
    /// It blocks while a command is applied or a snapshot is restored.
    ///
    /// # Panics
    /// If the state machine calls it while applying a command or restoring a snapshot, which would
    /// deadlock. Also if this is the first such call on the replica of a
    /// [`Machine`](crate::Machine), and that has been closed or has failed, since its state is
    /// dropped then.
    #[cfg_attr(not(quorate_api), doc(hidden))]
    #[deprecated = "blocks its thread: use `Replica::read`, and its option `local`"]
    pub fn read_stale<T>(&self, look: impl FnOnce(&M) -> T) -> T {
        self.look_blocking(look)
    }
}
