//! Gives the Raft loop input without waking its thread.
//!
//! Waking a thread costs more than a round of the Raft loop. So a thread with input can queue it
//! [without a wake-up](Host::without_wake) and then [run the round itself](RaftWaker::run_inline)
//! if the loop's own thread sleeps or writes. A thread that can be relieved may also
//! [go on](RaftWaker::run_inline_with) with the write and the apply that follow. See
//! `docs/decisions/0033-who-brings-input-runs-the-round.md`.

use std::{
    cell::RefCell,
    future::poll_fn,
    sync::{Arc, Weak},
    task::Poll,
};

use super::Host;
use crate::queue;

/// Lets a thread other than the Raft loop's own run a round.
pub(crate) trait InlineDriver: Send + Sync {
    /// Runs a round on the calling thread, unless another thread is driving the loop.
    fn run_inline(&self);

    /// As `run_inline`, and then does the quick work that the round has caused.
    fn run_inline_with(&self, with: InlineWork);
}

/// The work that a thread with input may do after the round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InlineWork {
    /// A small apply.
    Apply,
    /// A write of the log with its sync, and a small apply.
    WriteAndApply,
}

/// The obligation to process input that woke no thread. Dropping it wakes the Raft loop's thread
/// if input is still queued.
#[derive(Debug)]
#[must_use = "dropping it at once wakes the Raft loop's thread"]
pub struct RaftWaker<'a>(&'a Host);

impl Host {
    /// Runs `put`, whose proposals, reads and peer messages are queued without waking a thread.
    pub fn without_wake(&self, put: impl FnOnce()) -> RaftWaker<'_> {
        let waker = RaftWaker(self);
        queue::without_wake(put);
        waker
    }

    /// As [`Host::without_wake`], and a task of this thread's runtime then runs the round,
    /// once the thread has polled its sockets and its other tasks. That one task serves all who
    /// bring input until then, so none of them has to yield. The runtime must keep running.
    pub fn put_then_run_inline(self: &Arc<Self>, put: impl FnOnce()) {
        let waker = self.without_wake(put);
        let is_for_this = |pending: Arc<PendingRound>| Arc::ptr_eq(&pending.0, self);
        if PENDING_ROUND.with_borrow(Weak::upgrade).is_some_and(is_for_this) {
            return waker.pass_on();
        }
        if !self.raft.has_unseen_items() {
            return;
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return waker.run_inline() };
        let pending = Arc::new(PendingRound(Arc::clone(self)));
        PENDING_ROUND.set(Arc::downgrade(&pending));
        waker.pass_on();
        runtime.spawn(async move {
            tokio::task::yield_now().await;
            // Input that is queued during the round may miss it, and needs the next task.
            PENDING_ROUND.take();
            RaftWaker(&pending.0).run_inline();
        });
    }
}

/// The obligation of a [`RaftWaker`], held by a task. It is also met if the task never runs.
struct PendingRound(Arc<Host>);

impl Drop for PendingRound {
    fn drop(&mut self) {
        self.0.raft.wake();
    }
}

thread_local! {
    /// The task that this thread has spawned, until it begins its round.
    static PENDING_ROUND: RefCell<Weak<PendingRound>> = const { RefCell::new(Weak::new()) };
}

impl RaftWaker<'_> {
    /// Leaves the obligation to a [`PendingRound`].
    fn pass_on(self) {
        std::mem::forget(self);
    }

    /// Drives the Raft loop on this thread, unless another thread does. That blocks on no disk or
    /// socket. It runs waiters' callbacks, so the caller must hold no lock.
    pub fn run_inline(self) {
        if self.0.raft.has_unseen_items()
            && let Some(threads) = self.0.threads.get().and_then(Weak::upgrade)
        {
            threads.run_inline();
        }
    }

    /// As [`RaftWaker::run_inline`], and then does the work that `with` allows, if the last work of
    /// that kind was quick. That may block for any time, so the caller's other duties must pass to
    /// another thread on [`Peers::relieve_readers`](crate::Peers::relieve_readers).
    pub fn run_inline_with(self, with: InlineWork) {
        if self.0.raft.has_unseen_items()
            && let Some(threads) = self.0.threads.get().and_then(Weak::upgrade)
        {
            threads.run_inline_with(with);
        }
        // A peer's reader waits in its socket, and passes no other such point.
        crate::allocator::trim_if_asked();
    }

    /// As [`RaftWaker::run_inline`], but after the other ready tasks of this thread, so that one
    /// round takes the input of all.
    pub async fn run_inline_last(self) {
        let mut yields = self.0.raft.has_unseen_items();
        poll_fn(|cx| {
            if std::mem::take(&mut yields) {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            Poll::Ready(())
        })
        .await;
        self.run_inline();
    }
}

impl Drop for RaftWaker<'_> {
    fn drop(&mut self) {
        self.0.raft.wake();
    }
}
