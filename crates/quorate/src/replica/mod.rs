//! A program's typed handle on its state machine.

mod groups;
mod open;
mod proposal;
mod read;

use std::{
    fmt,
    future::poll_fn,
    ops::Deref,
    pin::{Pin, pin},
    sync::atomic::Ordering::Relaxed,
    task::Poll,
    time::Duration,
};

pub use self::{open::Start, proposal::Proposal, read::PendingRead};
use crate::{Error, Hosted, Machine, Member, machine::encode_command, process::Process};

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
    /// proposed again.
    pub fn propose(&self, command: &M::Command) -> Proposal<M> {
        let is_for_earlier = self.process().has_earlier_release.load(Relaxed);
        let encoded = encode_command::<M>(command, is_for_earlier).map(|mut encoded| {
            encoded.version = encoded.version.map(|_| M::version_of(command));
            encoded
        });
        Proposal::new(self.clone(), encoded)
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
        PendingRead::new(self, Box::new(look))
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

/// Gives `call` up after `timeout`. The member's ticks are the timer, so any executor will do.
async fn within<T>(
    process: &Process,
    timeout: Option<Duration>,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let mut call = pin!(call);
    let mut expiry = pin!(timeout.map(|timeout| process.until(timeout, || None::<()>)));
    poll_fn(|cx| match (call.as_mut().poll(cx), expiry.as_mut().as_pin_mut()) {
        (Poll::Pending, Some(expiry)) => expiry.poll(cx).map(|end| end.and(Err(Error::Timeout))),
        (outcome, _) => outcome,
    })
    .await
}
