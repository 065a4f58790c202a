//! Waits without the request timeout: for a condition on the state, and for leadership.

use std::{
    future::poll_fn,
    pin::pin,
    task::{Context, Poll},
    time::Duration,
};

use quorate_raft::Term;

use super::Member;
use crate::{Error, StateMachine};

impl<M: StateMachine> Member<M> {
    /// Runs `task` whenever this member leads the group, for work such as timers and expiry.
    ///
    /// The task begins once the member leads and has applied every command of earlier leaders, also
    /// those that it replays after a start. Its future is dropped when the member learns that it no
    /// longer leads, and `task` is called again at its next election. It runs inside of this
    /// future, on your executor.
    ///
    /// Leadership is no lock: a deposed leader runs its task for up to two election timeouts beside
    /// its successor's. So let the task propose commands that `apply` checks, as the example `lock`
    /// does.
    ///
    /// ```
    /// # use quorate::{Error, Machine, Replica};
    /// # use std::time::Duration;
    /// # async fn run<M: Machine>(replica: Replica<M>, sweep: M::Command) -> Result<(), Error> {
    /// let sweeps = replica.while_leading(|| async {
    ///     let mut session = replica.session();
    ///     loop {
    ///         tokio::time::sleep(Duration::from_secs(60)).await;
    ///         session.propose(&sweep).await?;
    ///     }
    /// });
    /// sweeps.await?
    /// # }
    /// ```
    ///
    /// It returns the output of a task that ends while the member still leads.
    ///
    /// # Errors
    /// [`Error::Stopped`] as soon as the member begins to stop. For a further group also
    /// [`Error::NotHere`], [`Error::GroupFailed`] or [`Error::GroupRemoved`], when the handle ends.
    ///
    /// # Cancel safety
    /// Dropping the future drops the task.
    pub async fn while_leading<F: Future>(
        &self,
        mut task: impl FnMut() -> F,
    ) -> Result<F::Output, Error> {
        let process = self.process();
        loop {
            let term = process.until(Duration::MAX, || self.leading_term().transpose()).await??;
            let leads = || self.leading_term() == Ok(Some(term));
            let mut loss = pin!(process.until(Duration::MAX, || (!leads()).then_some(())));
            let mut work = pin!(async {
                self.catch_up().await?;
                Ok(if leads() { Some(task().await) } else { None })
            });
            let step = |cx: &mut Context<'_>| match loss.as_mut().poll(cx) {
                Poll::Pending if leads() => work.as_mut().poll(cx),
                Poll::Pending | Poll::Ready(_) => Poll::Ready(Ok::<_, Error>(None)),
            };
            // A task that has failed because of the loss counts as cancelled.
            if let Some(output) = poll_fn(step).await?.filter(|_| leads()) {
                return Ok(output);
            }
        }
    }

    /// The term in which this member leads, if it does.
    fn leading_term(&self) -> Result<Option<Term>, Error> {
        let group = &self.0.state.group;
        if let Some(refusal) = self.0.state.refusal.get() {
            return Err(*refusal);
        }
        if group.shutdown.has_begun() {
            return Err(Error::Stopped);
        }
        Ok(group.replica.status.leads().filter(|_| !group.is_fenced()))
    }

    /// Waits until all commands that were acknowledged before this call are applied here.
    pub(crate) async fn catch_up(&self) -> Result<(), Error> {
        loop {
            match self.read(|_| ()).await {
                Err(error) if error.is_transient() => self.process().pause().await?,
                outcome => return outcome,
            }
        }
    }

    /// Calls `look` once `index` is applied, and after each change, until it returns `Some`.
    pub(crate) async fn look_until<T>(
        &self,
        index: u64,
        mut look: impl FnMut(&M) -> Option<T>,
    ) -> Result<T, Error> {
        let process = self.process();
        loop {
            let change = self.0.state.group.changes.next();
            let is_over = process.ended.is_over();
            match self.look_when_free(process.host.clock.now(), index, &mut look).await {
                Ok(Some(found)) => return Ok(found),
                Ok(None) if is_over => return Err(Error::Stopped),
                Ok(None) => {}
                Err(Error::Timeout) => continue,
                Err(error) => return Err(error),
            }
            change.await;
        }
    }
}
