//! A read on its way, and its options.

use std::{
    fmt,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tracing::Instrument;

use super::{Begun, Replica, within};
use crate::{Error, Hosted, Machine};

/// The closure of a read, or of a wait.
pub(super) enum Look<'a, M, T> {
    Once(Box<dyn FnOnce(&M) -> T + Send + 'a>),
    Until(Condition<'a, M, T>),
}

type Condition<'a, M, T> = Box<dyn FnMut(&M) -> Option<T> + Send + 'a>;

/// The future of [`Replica::read`] and [`Replica::wait_until`]. Set its options before the first
/// poll. It never blocks its thread on the state machine.
#[must_use = "the state is read only when this is awaited"]
pub struct PendingRead<'a, M: Machine, T> {
    replica: &'a Replica<M>,
    /// `None` after the first poll.
    look: Option<Look<'a, M, T>>,
    /// The index that a local read waits for; `None` for a linearizable read.
    after: Option<u64>,
    timeout: Option<Duration>,
    begun: Option<Begun<'a, T>>,
}

impl<'a, M: Machine, T> PendingRead<'a, M, T> {
    pub(super) fn new(replica: &'a Replica<M>, look: Look<'a, M, T>) -> Self {
        Self { replica, look: Some(look), after: None, timeout: None, begun: None }
    }

    /// Reads this member's state as it is, without asking the others. It may lack acknowledged
    /// commands, by as much as this member lags or has left to replay after a start.
    pub fn local(self) -> Self {
        self.after(0)
    }

    /// A [local](Self::local) read that waits until this member has applied `index`. With the index
    /// [of a proposal](crate::Proposal::with_index), a client reads its own writes at any member.
    pub fn after(self, index: u64) -> Self {
        Self { after: self.after.max(Some(index)), ..self }
    }

    /// Ends the wait with [`Error::Timeout`] this long after the first poll, up to 200 ms late.
    /// For a `read`, [`request_timeout`](crate::Config::request_timeout) holds too.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }
}

impl<'a, M: Machine, T: 'a> Future for PendingRead<'a, M, T> {
    type Output = Result<T, Error>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        if let Some(look) = this.look.take() {
            let member = &this.replica.0;
            let after = this.after;
            let process = member.process();
            this.begun = Some(match look {
                Look::Once(look) => {
                    let look = move |hosted: &Hosted<M>| look(hosted);
                    let call = async move {
                        let Some(index) = after else { return member.read(look).await };
                        member.look_when_free(process.host.clock.now(), index, look).await
                    };
                    let span = this.replica.span("read");
                    Box::pin(within(process, this.timeout, Error::Stopped, call).instrument(span))
                }
                Look::Until(mut look) => {
                    let look = move |hosted: &Hosted<M>| look(hosted);
                    let call = async move {
                        if after.is_none() {
                            member.catch_up().await?;
                        }
                        member.look_until(after.unwrap_or(0), look).await
                    };
                    let span = this.replica.span("wait_until");
                    Box::pin(within(process, this.timeout, Error::Stopped, call).instrument(span))
                }
            });
        }
        this.begun.as_mut().map_or(Poll::Pending, |call| call.as_mut().poll(cx))
    }
}

impl<M: Machine, T> fmt::Debug for PendingRead<'_, M, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { after, timeout, .. } = self;
        let mut fields = f.debug_struct("PendingRead");
        fields.field("after", after).field("timeout", timeout).finish_non_exhaustive()
    }
}
