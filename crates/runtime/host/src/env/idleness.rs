//! Whether a process has nothing to do, so that its periodic tasks can rest.
//!
//! Any thread [notes work](Idleness::note_work), which costs one load while the process is busy.
//! One periodic thread [observes](Idleness::observe) the process, and declares it idle. Without
//! such a thread it is never idle.

use std::{
    sync::atomic::{AtomicU8, AtomicU64, Ordering::SeqCst},
    time::Duration,
};

use quorate_raft::Mono;
use tokio::sync::Notify;

use super::nanoseconds;

/// The pause of periodic tasks in an idle process. They still run, for what no event announces: a
/// step of the wall clock, or a file that another program has changed.
pub const IDLE_PAUSE: Duration = Duration::from_secs(5);

/// There was work since the last observation.
const BUSY: u8 = 0;
/// There was none, but the process is not idle yet.
const QUIET: u8 = 1;
const IDLE: u8 = 2;

/// Whether a process is idle.
#[derive(Debug, Default)]
pub struct Idleness {
    state: AtomicU8,
    /// When the state last became [`QUIET`].
    quiet_since_ns: AtomicU64,
    ended: Notify,
}

impl Idleness {
    /// Ends or postpones the idleness. Returns whether it has ended it. Never blocks.
    pub fn note_work(&self) -> bool {
        let was_idle = self.state.load(SeqCst) != BUSY && self.state.swap(BUSY, SeqCst) == IDLE;
        if was_idle {
            self.ended.notify_waiters();
        }
        was_idle
    }

    /// Declares the process idle if no work was noted for `patience`.
    pub fn observe(&self, now: Mono, patience: Duration) {
        if self.state.compare_exchange(BUSY, QUIET, SeqCst, SeqCst).is_ok() {
            self.quiet_since_ns.store(now.0, SeqCst);
        } else if now.since(Mono(self.quiet_since_ns.load(SeqCst))) >= nanoseconds(patience) {
            // This fails if work has just been noted.
            let _ = self.state.compare_exchange(QUIET, IDLE, SeqCst, SeqCst);
        }
    }

    /// Whether the process was declared idle, and has had no work since.
    pub fn is_idle(&self) -> bool {
        self.state.load(SeqCst) == IDLE
    }

    /// Returns once the process is not idle.
    pub async fn ended(&self) {
        // Created first, so that it gets a notice that follows the check.
        let ended = self.ended.notified();
        if self.is_idle() {
            ended.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Waker},
    };

    use super::*;

    const PATIENCE: Duration = Duration::from_nanos(10);

    #[test]
    fn process_is_idle_after_a_whole_patience_without_work() {
        let idleness = Idleness::default();
        let is_idle_at = |now| {
            idleness.observe(Mono(now), PATIENCE);
            idleness.is_idle()
        };
        assert_eq!([100, 109].map(is_idle_at), [false; 2]);
        assert!(!idleness.note_work());
        assert_eq!([110, 119, 120, 121].map(is_idle_at), [false, false, true, true]);
        assert_eq!([idleness.note_work(), idleness.note_work()], [true, false]);
        assert!(!is_idle_at(500));
    }

    #[test]
    fn work_ends_the_wait_of_every_task() {
        let idleness = Idleness::default();
        let mut cx = Context::from_waker(Waker::noop());
        assert!(pin!(idleness.ended()).poll(&mut cx).is_ready());
        idleness.observe(Mono(0), PATIENCE);
        idleness.observe(Mono(10), PATIENCE);
        let mut waits = [Box::pin(idleness.ended()), Box::pin(idleness.ended())];
        assert!(waits.iter_mut().all(|wait| wait.as_mut().poll(&mut cx).is_pending()));
        idleness.note_work();
        assert!(waits.iter_mut().all(|wait| wait.as_mut().poll(&mut cx).is_ready()));
    }
}
