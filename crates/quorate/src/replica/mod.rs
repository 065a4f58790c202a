//! A program's typed handle on its state machine.

mod groups;
mod open;
mod proposal;
mod read;
mod session;

use std::{
    fmt,
    future::poll_fn,
    ops::Deref,
    pin::{Pin, pin},
    sync::atomic::Ordering::Relaxed,
    task::Poll,
    time::Duration,
};

use tracing::Span;

use self::read::Look;
pub use self::{open::Start, proposal::Proposal, read::PendingRead, session::Session};
use crate::{
    Error, Hosted, Machine, Member,
    machine::{Encoded, encode_command},
    process::Process,
};

/// A handle on this member's copy of a [`Machine`], from [`Config::open`](crate::Config::open). It
/// takes commands and reads, and dereferences to the [`Member`] for all else.
///
/// Clones share the member, which ends when it is [stopped](Member::stop) or the last handle is
/// dropped.
pub struct Replica<M: Machine>(Member<Hosted<M>>);

impl<M: Machine> Replica<M> {
    /// Replicates a command, and returns the answer of this member's state machine. By then the
    /// command is on the disks of a majority.
    ///
    /// Any member accepts commands; a follower forwards them to the leader. While there is no
    /// leader they wait, for [`Config::request_timeout`](crate::Config::request_timeout) at most.
    ///
    /// ```
    /// # use quorate::{Error, Machine, Replica};
    /// # use std::time::Duration;
    /// # async fn run<M: Machine>(replica: Replica<M>, command: M::Command) -> Result<(), Error> {
    /// let answer = replica.propose(&command).await?;
    ///
    /// let request = replica.open_session().await?;
    /// let proposal = replica.propose(&command).session(request).timeout(Duration::from_secs(2));
    /// let (answer, index) = proposal.with_index().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Cancel safety
    /// The first poll proposes the command. Dropping the future after that loses only the answer:
    /// the command may still be applied, as after a timeout.
    ///
    /// # Errors
    /// [`Error`]; its [`has_no_effect`](Error::has_no_effect) tells whether the command may be
    /// proposed again. A [`Session`] repeats commands safely.
    pub fn propose(&self, command: &M::Command) -> Proposal<M> {
        Proposal::new(self.clone(), self.encode(command))
    }

    fn encode(&self, command: &M::Command) -> Result<Encoded, Error> {
        let is_for_earlier = self.process().has_earlier_release.load(Relaxed);
        encode_command::<M>(command, is_for_earlier).map(|mut encoded| {
            encoded.version = encoded.version.map(|_| M::version_of(command));
            encoded
        })
    }

    /// Calls `look` once the state includes every command acknowledged before this call. That costs
    /// a round trip to the other members, which the options of [`PendingRead`] save, and writes
    /// nothing. `look` runs in the calling task, and commands wait meanwhile.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    ///
    /// # Errors
    /// No majority of the members was reached within
    /// [`Config::request_timeout`](crate::Config::request_timeout), or the state machine was busy
    /// for that long.
    pub fn read<'a, T: 'a>(
        &'a self,
        look: impl FnOnce(&M) -> T + Send + 'a,
    ) -> PendingRead<'a, M, T> {
        PendingRead::new(self, Look::Once(Box::new(look)))
    }

    /// Waits until `look` returns `Some`, and returns that value. It first calls `look` as
    /// [`read`](Self::read) does, and then whenever commands were applied. So it can miss a
    /// condition that holds only between two commands.
    ///
    /// The wait outlasts elections and [`request_timeout`](crate::Config::request_timeout). Its
    /// only limit is your own [`timeout`](PendingRead::timeout).
    ///
    /// ```
    /// # use quorate::{Error, Machine, Replica};
    /// # use std::time::Duration;
    /// # async fn run<M: Machine>(jobs: Replica<M>, result_of: fn(&M, u64) -> Option<String>)
    /// # -> Result<(), Error> {
    /// let done = jobs.wait_until(|jobs| result_of(jobs, 7));
    /// let result = done.timeout(Duration::from_secs(60)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    ///
    /// # Errors
    /// [`Error::Timeout`]; [`Error::Stopped`]. For a further group also [`Error::NotHere`],
    /// [`Error::GroupFailed`] or [`Error::GroupRemoved`], when the handle ends.
    pub fn wait_until<'a, T: 'a>(
        &'a self,
        look: impl FnMut(&M) -> Option<T> + Send + 'a,
    ) -> PendingRead<'a, M, T> {
        PendingRead::new(self, Look::Until(Box::new(look)))
    }

    /// The span of a call, inside of the caller's.
    fn span(&self, call: &'static str) -> Span {
        tracing::debug_span!("request", call, member = self.id(), group = self.group())
    }
}

impl<M: Machine> Clone for Replica<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<M: Machine> fmt::Debug for Replica<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Replica").field(&self.0).finish()
    }
}

impl<M: Machine> Deref for Replica<M> {
    type Target = Member<Hosted<M>>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<M: Machine> From<Member<Hosted<M>>> for Replica<M> {
    fn from(member: Member<Hosted<M>>) -> Self {
        Self(member)
    }
}

/// A call whose options are settled.
type Begun<'a, T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + 'a>>;

/// Gives `call` up after `timeout`. The member's ticks are the timer, so any executor will do. They
/// end with the member, and the wait then fails with `if_ended`.
async fn within<T>(
    process: &Process,
    timeout: Option<Duration>,
    if_ended: Error,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let mut call = pin!(call);
    let mut expiry = pin!(timeout.map(|timeout| process.until(timeout, || None::<()>)));
    poll_fn(|cx| match (call.as_mut().poll(cx), expiry.as_mut().as_pin_mut()) {
        (Poll::Pending, Some(expiry)) => expiry
            .poll(cx)
            .map(|end| Err(if end == Err(Error::Stopped) { if_ended } else { Error::Timeout })),
        (outcome, _) => outcome,
    })
    .await
}
