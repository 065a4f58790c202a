//! A command on its way, and its options.

use std::{
    fmt,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tracing::Instrument;

use super::{Begun, Replica, within};
use crate::{Error, Machine, RequestId, error::ENDED_MEANWHILE, machine::Encoded};

/// The future of [`Replica::propose`]. Set its options before the first poll. It borrows nothing,
/// so it can be spawned, and keeps the member running as a handle does.
#[must_use = "a command is proposed only when this is awaited"]
pub struct Proposal<M: Machine, T = <M as Machine>::Answer> {
    /// `None` after the first poll.
    unsent: Option<(Replica<M>, Result<Encoded, Error>)>,
    request: Option<RequestId>,
    timeout: Option<Duration>,
    /// The call, which yields the answer and an index.
    begun: Option<Begun<'static, (M::Answer, u64)>>,
    output: fn(M::Answer, u64) -> T,
}

impl<M: Machine> Proposal<M> {
    pub(super) fn new(replica: Replica<M>, command: Result<Encoded, Error>) -> Self {
        let unsent = Some((replica, command));
        Self { unsent, request: None, timeout: None, begun: None, output: |answer, _| answer }
    }

    /// Also returns an index of the log, at or after the command's. A read
    /// [after](crate::PendingRead::after) it sees the command, at any member of the group.
    pub fn with_index(self) -> Proposal<M, (M::Answer, u64)> {
        let Self { unsent, request, timeout, begun, .. } = self;
        Proposal { unsent, request, timeout, begun, output: |answer, index| (answer, index) }
    }
}

impl<M: Machine, T> Proposal<M, T> {
    /// Has the command applied at most once. `request` is from
    /// [`open_session`](crate::Member::open_session), or the [next](RequestId::next) after one.
    ///
    /// After a timeout or a crash, propose the same command with the same `request`, at any member:
    /// if it was applied, the first answer is returned. For that it must encode to the same bytes
    /// each time, so it should hold no `HashMap`.
    ///
    /// # Errors
    /// The proposal can then also fail with [`Error::SessionExpired`], [`Error::AnswerLost`], or
    /// [`Error::AlreadyApplied`] if `request` was applied with other bytes.
    pub fn session(self, request: RequestId) -> Self {
        Self { request: Some(request), ..self }
    }

    /// Ends the wait with [`Error::Timeout`] this long after the first poll, up to 200 ms late. The
    /// command may still be applied. [`request_timeout`](crate::Config::request_timeout) holds too.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }
}

impl<M: Machine, T> Future for Proposal<M, T> {
    type Output = Result<T, Error>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        if let Some((replica, command)) = this.unsent.take() {
            let request = this.request;
            let timeout = this.timeout;
            let span = replica.span("propose");
            let call = async move {
                let call = replica.replicate(request, command?);
                let answer = within(replica.process(), timeout, ENDED_MEANWHILE, call).await?;
                Ok((answer, replica.reached()))
            };
            this.begun = Some(Box::pin(call.instrument(span)));
        }
        let polled = this.begun.as_mut().map_or(Poll::Pending, |call| call.as_mut().poll(cx));
        polled.map_ok(|(answer, index)| (this.output)(answer, index))
    }
}

impl<M: Machine, T> fmt::Debug for Proposal<M, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { request, timeout, .. } = self;
        let mut fields = f.debug_struct("Proposal");
        fields.field("request", request).field("timeout", timeout).finish_non_exhaustive()
    }
}
