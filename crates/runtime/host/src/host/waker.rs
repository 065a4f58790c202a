//! Gives the Raft loop input without waking its thread.
//!
//! Waking a thread costs more than a round of the Raft loop. So a thread with input can queue it
//! [quietly](Host::quietly) and then [run the round itself](RaftWaker::attend) if the loop's own
//! thread sleeps. That thread is woken only for the disk. See
//! `docs/decisions/0033-who-brings-input-runs-the-round.md`.

use std::{future::poll_fn, sync::Weak, task::Poll};

use super::Host;
use crate::queue;

/// Lets a thread other than the Raft loop's own run a round.
pub(crate) trait InlineDriver: Send + Sync {
    /// Runs a round on the calling thread, unless another thread is driving the loop.
    fn run_inline(&self);
}

/// The obligation to get quietly queued input processed. Dropping it wakes the Raft loop's thread
/// if input is still queued.
#[derive(Debug)]
#[must_use = "dropping it at once wakes the Raft loop's thread"]
pub struct RaftWaker<'a>(&'a Host);

impl Host {
    /// Runs `put`, whose proposals, reads and peer messages are queued without waking a thread.
    pub fn quietly(&self, put: impl FnOnce()) -> RaftWaker<'_> {
        let waker = RaftWaker(self);
        queue::quietly(put);
        waker
    }
}

impl RaftWaker<'_> {
    /// Drives the Raft loop on this thread, unless another thread does. That blocks on no disk or
    /// socket. It runs waiters' callbacks, so the caller must hold no lock.
    pub fn attend(self) {
        if self.0.raft.has_unseen_items()
            && let Some(threads) = self.0.threads.get().and_then(Weak::upgrade)
        {
            threads.run_inline();
        }
    }

    /// As [`RaftWaker::attend`], but after the other ready tasks of this thread, so that one round
    /// takes the input of all.
    pub async fn attend_last(self) {
        let mut yields = self.0.raft.has_unseen_items();
        poll_fn(|cx| {
            if std::mem::take(&mut yields) {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            Poll::Ready(())
        })
        .await;
        self.attend();
    }
}

impl Drop for RaftWaker<'_> {
    fn drop(&mut self) {
        self.0.raft.wake();
    }
}
