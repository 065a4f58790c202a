//! Decides which thread applies committed entries: the apply loop's own, or the one at hand.
//!
//! This lies between steps 6 and 7 of "One write" in `ARCHITECTURE.md`. A round of the Raft loop
//! has put committed entries into the queue of an [`ApplyLoop`], which applies them next. For a few
//! small commands, waking its thread takes longer than applying them. So the peer's reader that ran
//! the round applies them itself ("inline"), if the last round was quick.
//!
//! The loop is behind a lock, so one thread applies at a time and entries keep their log order. An
//! inline thread only tries that lock. If it cannot apply, or leaves work or an earlier deadline
//! behind, it wakes the loop's own thread. See
//! `docs/decisions/0002-disk-and-raft-share-a-thread.md`.

use std::{
    fmt,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::Arc,
    thread,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use quorate_raft::{GroupId, Mono};

use crate::{
    apply::{ApplyLoop, StateMachine},
    host::Replica,
};

/// The most commands that an inline thread applies. More are worth a wake-up, since the inline
/// thread can then serve Raft while they are applied.
const INLINE_COMMANDS_MAX: usize = 16;
/// The most payload that an inline thread applies, in bytes.
const INLINE_BYTES_MAX: usize = 64 << 10;
/// After a longer round, the next one is left to the loop's own thread.
const QUICK_ROUND_MAX: Duration = Duration::from_millis(2);

/// An apply loop as an inline thread sees it, without the type of its state machine.
pub(super) trait InlineApply: fmt::Debug + Send + Sync {
    /// The group whose entries the loop applies.
    fn group(&self) -> GroupId;

    /// Wakes the loop's thread if input is queued.
    fn wake(&self);

    /// Applies the queued commands on this thread if that promises to be quick, or else wakes the
    /// loop's thread. Calls `may_block` before it applies.
    fn apply_or_wake(&self, may_block: &dyn Fn());
}

/// An apply loop that its own thread shares with
/// [threads that run inline](crate::RaftThreads::apply_inline).
pub struct ApplyThread<M> {
    replica: Arc<Replica>,
    driver: Mutex<Driver<M>>,
}

/// The apply loop, and the state that changes with its rounds. The thread that runs a round locks
/// it.
struct Driver<M> {
    /// `None` once the loop has ended.
    apply: Option<Box<ApplyLoop<M>>>,
    /// The time at which the loop's thread wakes by itself; `None` for never.
    alarm: Option<Mono>,
    /// Whether the last round took at most [`QUICK_ROUND_MAX`].
    was_quick: bool,
    /// The result of the inline round that ended the loop, for the loop's thread to report.
    failure: Option<thread::Result<anyhow::Result<()>>>,
}

impl<M> fmt::Debug for ApplyThread<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApplyThread").field("group", &self.replica.group).finish_non_exhaustive()
    }
}

impl<M: StateMachine> ApplyThread<M> {
    /// Takes over the loop.
    pub fn new(apply: ApplyLoop<M>) -> Arc<Self> {
        let replica = Arc::clone(&apply.replica);
        let apply = Some(Box::new(apply));
        let driver = Mutex::new(Driver { apply, alarm: None, was_quick: true, failure: None });
        Arc::new(Self { replica, driver })
    }

    /// The loop's own thread: runs rounds until the loop ends.
    ///
    /// # Errors
    /// The state machine failed, on this thread or an inline one.
    pub fn drive(&self) -> anyhow::Result<()> {
        let Replica { host, apply: queue, .. } = &*self.replica;
        let mut driver = self.driver.lock();
        while let Some(apply) = &mut driver.apply {
            if apply.is_ready() {
                apply.take_inputs();
                driver.finish_round()?;
            } else {
                driver.alarm = apply.next_deadline();
                let until = driver.alarm.and_then(|due| host.clock.instant(due));
                // Inline threads can take the loop only during this wait.
                MutexGuard::unlocked(&mut driver, || queue.wait(until));
            }
        }
        let failure = driver.failure.take();
        failure.map_or(Ok(()), |failure| failure.unwrap_or_else(|panic| resume_unwind(panic)))
    }
}

impl<M: StateMachine> InlineApply for ApplyThread<M> {
    fn group(&self) -> GroupId {
        self.replica.group
    }

    fn wake(&self) {
        self.replica.apply.wake();
    }

    fn apply_or_wake(&self, may_block: &dyn Fn()) {
        let queue = &self.replica.apply;
        // Either nothing is queued, or the loop's thread is awake and looks before it sleeps.
        if !queue.has_unseen_items() {
            return;
        }
        may_block();
        let leaves_work = self.driver.try_lock().is_some_and(|mut driver| driver.round_inline());
        // Left work may be inside the loop while the queue is empty, and `wake` does nothing for an
        // empty queue.
        if leaves_work { queue.call() } else { queue.wake() }
    }
}

impl<M: StateMachine> Driver<M> {
    /// Applies the taken inputs, and notes whether that was quick.
    fn finish_round(&mut self) -> anyhow::Result<()> {
        // The loop is taken out, so that no round follows an error or a panic: the state machine
        // may have applied half of a run.
        let Some(mut apply) = self.apply.take() else { return Ok(()) };
        let begun = apply.replica.host.clock.now();
        if !apply.finish_round()? {
            self.was_quick = apply.replica.host.clock.elapsed(begun) <= QUICK_ROUND_MAX;
            self.apply = Some(apply);
        }
        Ok(())
    }

    /// Runs a round on an inline thread, if it promises to be short. Returns whether the loop's own
    /// thread has to continue.
    fn round_inline(&mut self) -> bool {
        // A slow state machine, or one with maintenance to do, would keep this thread from its
        // connection.
        let Some(apply) =
            self.apply.as_mut().filter(|apply| self.was_quick && !apply.has_pending_work())
        else {
            return true;
        };
        apply.take_inputs();
        // Any other input, such as a snapshot, can take long. The inputs stay in the loop, in
        // order, for its own thread.
        let Some((1..=INLINE_COMMANDS_MAX, ..=INLINE_BYTES_MAX)) = apply.commands_taken() else {
            return true;
        };
        // A failure must reach the loop's own thread. On this one it would only end a connection.
        let outcome = catch_unwind(AssertUnwindSafe(|| self.finish_round()));
        let Some(apply) = &self.apply else {
            self.failure = Some(outcome);
            return true;
        };
        let is_sooner = |due| self.alarm.is_none_or(|alarm| due < alarm);
        apply.has_pending_work() || apply.next_deadline().is_some_and(is_sooner)
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread::ThreadId};

    use quorate_node::{Apply, Entry};
    use quorate_raft::{EntryKind, EntryMeta, Index, Term};
    use quorate_test_support::{PATIENCE, wait_until};

    use super::*;
    use crate::{
        host::ApplyInput,
        testing::{CallingMachine, Process},
    };

    /// Runs `test` with a function that commits commands of a size, and returns the thread that has
    /// applied them. A command of 3 bytes is slow, and one of 4 bytes fails.
    fn with_apply_thread(test: impl FnOnce(&dyn Fn(usize, u32) -> ThreadId)) -> anyhow::Result<()> {
        let process = Arc::new(Process::new());
        let replica = Arc::clone(&process.replica);
        let (ran, ran_on) = mpsc::channel();
        let machine = CallingMachine::new(&replica, move |run| {
            ran.send(thread::current().id())?;
            match run[0].1.meta.bytes {
                3 => process.pass(QUICK_ROUND_MAX * 2),
                4 => anyhow::bail!("broken"),
                _ => {}
            }
            Ok(())
        });
        let shared = ApplyThread::new(ApplyLoop::new(Arc::clone(&replica), machine));
        let own = Arc::clone(&shared);
        let own = thread::spawn(move || own.drive());
        test(&|count, bytes| {
            wait_until("the apply thread sleeps", || replica.apply.is_consumer_asleep());
            let meta = EntryMeta { term: Term(1), kind: EntryKind::Normal, bytes };
            let entries = vec![Entry { meta, payload: vec![0; bytes as usize].into() }; count];
            let apply = Apply { group: replica.group, first: Index(1), entries };
            replica.apply.put_without_wake(ApplyInput::Entries(apply));
            shared.apply_or_wake(&|| {});
            ran_on.recv_timeout(PATIENCE).unwrap()
        });
        replica.stop_apply();
        own.join().unwrap()
    }

    #[test]
    fn only_small_applies_after_quick_ones_run_inline() {
        let ended = with_apply_thread(|commit| {
            let is_inline = |(count, bytes)| commit(count, bytes) == thread::current().id();
            assert_eq!([(16, 4096), (17, 1), (16, 4097)].map(is_inline), [true, false, false]);
            assert_eq!([(1, 3), (1, 1), (1, 1)].map(is_inline), [true, false, true]);
        });
        ended.unwrap();
    }

    #[test]
    fn failed_inline_apply_ends_the_apply_thread() {
        let ended = with_apply_thread(|commit| assert_eq!(commit(1, 4), thread::current().id()));
        assert_eq!(ended.unwrap_err().to_string(), "broken");
    }
}
