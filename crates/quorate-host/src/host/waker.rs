//! Input for the Raft side that does not wake its thread.
//!
//! Waking a thread costs more than a round of the Raft side. So a thread that has something for it can put that in
//! [quietly](Host::quietly) and then [run the round itself](Doorbell::attend), if the Raft side's own thread sleeps. That one is woken
//! only for the disk. `docs/decisions/0033-who-brings-input-runs-the-round.md`.

use std::{future::poll_fn, sync::Weak, task::Poll};

use super::Host;
use crate::queue;

/// Lets a thread other than the Raft loop's own run a round.
pub(crate) trait InlineDriver: Send + Sync {
    /// Runs a round on the calling thread, unless another thread is driving the loop.
    fn run_inline(&self);
}

/// The duty to see that what was put in quietly is taken. Dropping it wakes the Raft side's thread if anything still waits.
#[derive(Debug)]
#[must_use = "dropping it at once wakes the Raft side's thread"]
pub struct RaftWaker<'a>(&'a Host);

impl Host {
    /// Proposals, reads and peers' messages that `put` gives to this host wake nobody yet.
    pub fn quietly(&self, put: impl FnOnce()) -> RaftWaker<'_> {
        let waker = RaftWaker(self);
        queue::quietly(put);
        waker
    }
}

impl RaftWaker<'_> {
    /// Drives the Raft side on this thread if nobody else does. That waits for no disk and no socket. It calls back those who waited, so
    /// the caller must hold no lock.
    pub fn attend(self) {
        if self.0.raft.has_unseen_items()
            && let Some(threads) = self.0.threads.get().and_then(Weak::upgrade)
        {
            threads.run_inline();
        }
    }

    /// The same after the other tasks that are ready on this thread, so that one round takes what they all bring.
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
