//! A client's session, which numbers its commands and repeats them.

use std::{fmt, time::Duration};

use tracing::Instrument;

use super::{Replica, within};
use crate::{Error, Machine, RequestId, causes::with_cause, machine::Encoded};

/// Proposes one command after another, and has each applied exactly once. It comes from
/// [`Replica::session`]. For concurrent commands, take a session for each task.
///
/// ```
/// # use quorate::{Error, Machine, Replica};
/// # use std::time::Duration;
/// # async fn run<M: Machine>(replica: Replica<M>, command: M::Command) -> Result<(), Error> {
/// let mut session = replica.session().timeout(Duration::from_secs(30));
/// let answer = match session.propose(&command).await {
///     // The command may have been applied. Another `propose` could apply it twice.
///     Err(Error::Timeout) => session.retry_at(&replica).await?,
///     outcome => outcome?,
/// };
/// # Ok(())
/// # }
/// ```
///
/// It keeps the member running as a handle does. Dropping it closes the session in the group.
pub struct Session<M: Machine> {
    replica: Replica<M>,
    timeout: Option<Duration>,
    /// The id for the next command. `None` until the group has opened the session.
    next: Option<RequestId>,
    last: LastCommand,
}

/// The newest command of a session.
struct LastCommand {
    /// It is encoded once, so every attempt has the same bytes.
    encoded: Result<Encoded, Error>,
    request: Option<RequestId>,
    /// Whether an attempt was applied, or may be.
    may_be_applied: bool,
}

impl LastCommand {
    fn new(encoded: Result<Encoded, Error>) -> Self {
        Self { encoded, request: None, may_be_applied: false }
    }
}

impl<M: Machine> Replica<M> {
    /// Returns a [`Session`], whose commands are repeated until they are applied, once. The group
    /// learns of it at its first command.
    ///
    /// A client in another process holds a [`RequestId`] instead, from
    /// [`open_session`](crate::Member::open_session).
    pub fn session(&self) -> Session<M> {
        let last = LastCommand::new(Err(Error::Invalid("the session has no command to retry")));
        Session { replica: self.clone(), timeout: None, next: None, last }
    }
}

impl<M: Machine> Session<M> {
    /// Ends each call with [`Error::Timeout`] this long after its first poll, up to 200 ms late.
    /// Without it, a call waits for as long as the group has no majority.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Replicates a command, and returns the answer from its one application. It repeats the
    /// command after each [transient](Error::is_transient) error, and replaces a session that has
    /// expired while it was idle.
    ///
    /// # Errors
    /// If the error [has no effect](Error::has_no_effect), no attempt was applied. After
    /// [`Error::AnswerLost`] one was. Otherwise the outcome is unknown, and
    /// [`retry_at`](Self::retry_at) settles it: after [`Error::Timeout`] at any member, and after
    /// [`Error::Unknown`] with another handle. Only [`Error::SessionExpired`] and
    /// [`Error::GroupRemoved`] leave it open for good.
    ///
    /// # Cancel safety
    /// The command of a dropped future may still be applied, but never after the session's next
    /// one. `retry_at` resumes it.
    pub fn propose(
        &mut self,
        command: &M::Command,
    ) -> impl Future<Output = Result<M::Answer, Error>> + Send + use<'_, M> {
        self.last = LastCommand::new(self.replica.encode(command));
        self.settle()
    }

    /// Repeats the last command at `replica`, where the session then stays. That may be the same
    /// handle, or another one of the same group. If the command was applied, it returns the first
    /// answer. Errors and cancel safety are those of [`propose`](Self::propose).
    pub fn retry_at(
        &mut self,
        replica: &Replica<M>,
    ) -> impl Future<Output = Result<M::Answer, Error>> + Send + use<'_, M> {
        let group_of = |it: &Replica<M>| (it.process().host.identity.cluster_id, it.group());
        let is_same_group = group_of(replica) == group_of(&self.replica);
        if is_same_group {
            self.replica = replica.clone();
        }
        async move {
            if !is_same_group {
                return Err(self.last.error(Error::Invalid("the session is of another group")));
            }
            self.settle().await
        }
    }

    async fn settle(&mut self) -> Result<M::Answer, Error> {
        let Self { replica, timeout, next, last } = self;
        let attempts = async {
            loop {
                match last.attempt(replica, next).await {
                    Err(Error::SessionExpired) if !last.may_be_applied => {}
                    Err(error) if error.is_transient() => replica.process().pause().await?,
                    outcome => return outcome,
                }
            }
        };
        let outcome = within(replica.process(), *timeout, Error::Stopped, attempts);
        outcome.instrument(replica.span("propose")).await.map_err(|error| last.error(error))
    }
}

impl LastCommand {
    /// Proposes the command once. It takes its id from `next`, unless it has one.
    async fn attempt<M: Machine>(
        &mut self,
        replica: &Replica<M>,
        next: &mut Option<RequestId>,
    ) -> Result<M::Answer, Error> {
        let encoded = self.encoded.clone()?;
        let request = match self.request.or(*next) {
            Some(request) => request,
            None => replica.open_session().await?,
        };
        self.request = Some(request);
        *next = Some(request.next());
        // The future may be dropped during the attempt.
        let before = std::mem::replace(&mut self.may_be_applied, true);
        replica.replicate(Some(request), encoded).await.inspect_err(|error| {
            let has_expired = *error == Error::SessionExpired;
            self.may_be_applied = before || !(has_expired || error.has_no_effect());
            if has_expired {
                *next = None;
                self.request = self.request.filter(|_| before);
            }
        })
    }

    /// The error of the whole command, whose last attempt has failed with `error`.
    fn error(&self, error: Error) -> Error {
        if self.may_be_applied && error.has_no_effect() {
            Error::Unknown(with_cause("an attempt may be applied, and its retry failed", error))
        } else {
            error
        }
    }
}

impl<M: Machine> Drop for Session<M> {
    fn drop(&mut self) {
        if let Some(request) = self.next {
            self.replica.abandon_session(request);
        }
    }
}

impl<M: Machine> fmt::Debug for Session<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { next, timeout, .. } = self;
        let mut fields = f.debug_struct("Session");
        fields.field("next", next).field("timeout", timeout).finish_non_exhaustive()
    }
}
