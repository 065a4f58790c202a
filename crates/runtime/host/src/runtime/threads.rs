//! Decides which thread runs the Raft loop and which one writes the log.
//!
//! This drives steps 3 to 6 of "One write" in `ARCHITECTURE.md`: it takes over when input is in the
//! Raft loop's queue, and leaves committed entries to `apply_thread`. It has two aims. Waking a
//! thread costs more than a round, so the thread that brings input should do the work itself
//! ("inline"). And some thread must always be free for Raft, or a leader with a hung disk could not
//! step down.
//!
//! A Raft round never blocks, so any thread may run one, under the lock of the [`Driver`]. No
//! thread holds that lock while it waits, writes or applies.
//!
//! | Thread | Runs rounds | Writes the log | Applies |
//! |---|---|---|---|
//! | main | when woken, and after a write | yes | no |
//! | fallback | while the main thread writes | no | no |
//! | one that [runs the round](crate::RaftWaker::run_inline) | for its input | no | no |
//! | one that [runs I/O inline](crate::RaftWaker::run_inline_with) | for its input, and after a write | a quick write | a small run |
//! | [sync thread](SyncThreads) | after its write, and after its sync | when syncs overlap | no |
//!
//! So one of the first two is always free for Raft, whatever the disk or a state machine does. The
//! fallback thread is also the watchdog: it has the
//! transport replace a peer's reader that runs inline for too long. It ticks only around the work
//! that can block, which is a job of the log or an inline apply.
//!
//! During a write, proposals are held in the queue and form the next batch (Raft thesis, section
//! 10.2.2), unless its sync overlaps. All other input is served.
//! See `docs/decisions/0002-disk-and-raft-share-a-thread.md`.
//!
//! # No wake-up is lost
//!
//! A thread that has run a round passes on all work that it does not do itself, before it blocks.
//! For a job of the log or an earlier deadline, it [calls](crate::queue::Queue::call) the main
//! thread. For queued input, it [wakes](crate::queue::Queue::wake) the queue's consumer.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};
use quorate_raft::{GroupId, Mono};

use super::{
    apply_thread::{ApplyThread, InlineApply},
    sync_threads::SyncThreads,
};
use crate::{
    apply::StateMachine,
    env::{Idleness, Job, Jobs, nanoseconds},
    host::{Host, InlineDriver, InlineWork, RaftInput},
    log::{LogJob, LogLoop},
    queue,
    raft::{Echoes, RaftLoop},
};

/// The fallback thread ticks this many times in a heartbeat interval.
const TICKS_PER_HEARTBEAT: u32 = 4;
/// The fallback thread stops ticking when no blocking work has begun for this many times the period
/// after which it replaces a reader.
const PATIENCES_UNTIL_REST: u32 = 8;
/// The most consecutive inline rounds: one for the thread's input, and one for what that round
/// caused.
const INLINE_ROUNDS_MAX: usize = 2;
/// After a longer job of the log, the next one is left to the main thread.
const QUICK_WRITE_MAX: Duration = Duration::from_millis(5);
/// After a job with more entries, the next one is also left to the main thread. Under load, the
/// reader then decodes the next batch during the write.
const INLINE_ENTRIES_MAX: usize = 4;

/// The state that the threads of the Raft loop and the log loop share.
#[derive(Debug)]
pub struct RaftThreads {
    host: Arc<Host>,
    driver: Mutex<Driver>,
    log: LogLoop,
    /// The period of the fallback thread's checks.
    tick: Duration,
    /// Idle while no thread begins work that can block.
    blocking_work: Idleness,
    /// Whether the last job of the log was small and quick, so that the next may run inline.
    was_write_quick: AtomicBool,
    /// Held by an inline thread while it has the log.
    inline_write: Mutex<()>,
    sync_threads: SyncThreads,
    sync_thread_scope: OnceLock<fn(&dyn Fn())>,
    apply: OnceLock<Arc<dyn InlineApply>>,
}

/// The Raft loop, and the state that changes with its rounds. The thread that runs a round locks
/// it.
#[derive(Debug)]
struct Driver {
    /// `None` once the loop has ended.
    raft: Option<Box<RaftLoop>>,
    /// The time at which the main thread wakes by itself: `None` for never, and [`AWAKE`] unless it
    /// sleeps.
    alarm: Option<Mono>,
    /// The result of the inline round that ended the loop, for the main or the fallback thread to
    /// report.
    ended: Option<thread::Result<anyhow::Result<()>>>,
}

/// The alarm of a main thread that runs or writes. No deadline is earlier, so none causes a
/// wake-up.
const AWAKE: Option<Mono> = Some(Mono(0));

impl RaftThreads {
    /// Takes over both loops. `heartbeat_interval` is the time between a leader's heartbeats.
    pub fn new(mut raft: RaftLoop, log: LogLoop, heartbeat_interval: Duration) -> Arc<Self> {
        let tick = heartbeat_interval / TICKS_PER_HEARTBEAT;
        raft.echoes = Some(Echoes::new(nanoseconds(tick)));
        raft.allow_overlapping_syncs();
        let threads = Arc::new_cyclic(|weak: &Weak<Self>| {
            let weak = Weak::clone(weak);
            let call = move || weak.upgrade().iter().for_each(Self::call_sync_thread);
            raft.call_sync_thread = Some(Box::new(call));
            Self {
                host: Arc::clone(&raft.host),
                driver: Mutex::new(Driver {
                    raft: Some(Box::new(raft)),
                    alarm: AWAKE,
                    ended: None,
                }),
                log,
                tick,
                blocking_work: Idleness::default(),
                was_write_quick: AtomicBool::new(false),
                inline_write: Mutex::new(()),
                sync_threads: SyncThreads::default(),
                sync_thread_scope: OnceLock::new(),
                apply: OnceLock::new(),
            }
        });
        let weak = Arc::downgrade(&threads);
        threads.host.threads.get_or_init(|| weak);
        threads
    }

    /// Lets inline threads run small rounds of `apply`. Only the first call has an effect.
    pub fn apply_inline<M: StateMachine + 'static>(&self, apply: Arc<ApplyThread<M>>) {
        self.apply.get_or_init(|| apply);
    }

    /// Runs each sync thread's work within `scope`, by which a program recognises the threads that
    /// [`RaftThreads::drive`] waits for. Only the first call has an effect.
    pub fn scope_sync_threads(&self, scope: fn(&dyn Fn())) {
        self.sync_thread_scope.get_or_init(|| scope);
    }

    /// The main thread: writes the log, and drives the Raft loop between writes, until that loop
    /// ends.
    ///
    /// # Errors
    /// The Raft loop failed.
    pub fn drive(&self) -> anyhow::Result<()> {
        let outcome = self.drive_until_end();
        self.sync_threads.close();
        outcome?;
        // Wait for the other threads' writes to end, since the caller may expect that the log is
        // closed and open it again.
        drop(self.inline_write.lock());
        self.sync_threads.join();
        Ok(())
    }

    fn drive_until_end(&self) -> anyhow::Result<()> {
        loop {
            if let Some(job) = self.log.take_serial() {
                self.write_on_main_thread(job)?;
            }
            let mut driver = self.driver.lock();
            let Some(raft) = &driver.raft else { return driver.outcome() };
            // Another thread's round has queued a job meanwhile.
            if self.log.has_serial_job() {
                continue;
            }
            driver.alarm = raft.sleep_deadline();
            let until = driver.alarm.and_then(|due| self.host.clock.instant(due));
            MutexGuard::unlocked(&mut driver, || self.host.raft.wait(until));
            driver.alarm = AWAKE;
            // A queued job goes first, because acknowledgements wait for it.
            if !self.log.has_serial_job() {
                driver.round()?;
            }
        }
    }

    /// Leaves the Raft loop to the fallback thread, and runs `job`.
    fn write_on_main_thread(&self, job: LogJob) -> anyhow::Result<()> {
        let queue = &self.host.raft;
        queue.hold(RaftInput::is_proposal);
        queue.leave();
        let mut driver = self.driver.lock();
        // This input came during the last round, and a round is cheaper than waking the fallback
        // thread.
        if !queue.is_empty() {
            driver.round()?;
        }
        self.schedule_next_round(driver, self.host.clock.now());
        // The fallback thread takes the input that is still queued, which would otherwise wait for
        // the disk.
        queue.wake();
        self.write(job);
        Ok(())
    }

    /// Runs a job of the log, and queues its outcome together with the proposals that were held, so
    /// that one round takes both. It wakes no thread for them: the caller runs that round or passes
    /// it on.
    fn write(&self, job: LogJob) {
        self.alert_fallback();
        let begun = self.host.clock.now();
        let is_small = job.work.entries().nth(INLINE_ENTRIES_MAX).is_none();
        let (done, sync) = self.log.run(job, begun);
        debug_assert!(sync.is_none(), "only a sync thread takes a job that overlaps");
        let is_quick = done.took_ns <= nanoseconds(QUICK_WRITE_MAX);
        self.was_write_quick.store(is_small && is_quick, Relaxed);
        self.host.raft.resume(RaftInput::LogDone(Box::new(done)));
    }

    /// Has a sync thread take the queued job. Without one, the main thread runs it as any other.
    fn call_sync_thread(self: &Arc<Self>) {
        let threads = Arc::clone(self);
        let work = move || match threads.sync_thread_scope.get() {
            Some(scope) => scope(&|| threads.run_sync_thread()),
            None => threads.run_sync_thread(),
        };
        if !self.sync_threads.call(work) {
            self.log.queue.forbid_overlap();
        }
    }

    fn run_sync_thread(&self) {
        while self.sync_threads.wait(|| self.log.has_overlapping_job()) {
            if let Some(job) = self.log.take_overlapping() {
                self.end_on_panic(|| self.write_overlapping(job));
            }
        }
    }

    /// Appends a batch, returns the log for the next one, and syncs.
    fn write_overlapping(&self, job: LogJob) {
        let report = |outcome| {
            self.host.raft.put_without_wake(outcome);
            self.run_inline();
            self.host.raft.wake();
        };
        let (done, sync) = self.log.run(job, self.host.clock.now());
        report(RaftInput::LogDone(Box::new(done)));
        if let Some(sync) = sync {
            report(RaftInput::LogSynced(Box::new(self.log.sync(sync))));
        }
    }

    /// Runs a write on a thread whose panic would not stop the process.
    fn end_on_panic(&self, write: impl FnOnce()) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(write)) {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
            // The log or a sync was lost, so the Raft loop would wait for it for ever.
            self.host.end(anyhow::anyhow!("the log panicked: {text}"));
        }
    }

    /// Restarts the fallback thread's ticks if they have stopped. Call it before work that can
    /// block.
    fn alert_fallback(&self) {
        if self.blocking_work.note_work() {
            self.host.raft.call_fallback();
        }
    }

    /// The fallback thread: drives the Raft loop while the main thread writes, until that loop
    /// ends. It learns of a write only from input or at its next tick, so a timer may be a tick
    /// late.
    ///
    /// # Errors
    /// The Raft loop failed.
    pub fn run_fallback(&self) -> anyhow::Result<()> {
        let queue = &self.host.raft;
        let mut tick_at = Instant::now();
        loop {
            if tick_at <= Instant::now() {
                tick_at = Instant::now() + self.tick;
                self.watch_blocking_work();
            }
            let mut driver = self.driver.lock();
            let stands_in = queue.is_consumer_away();
            if stands_in && driver.raft.as_ref().is_some_and(|raft| raft.is_ready()) {
                driver.round()?;
            }
            let Some(raft) = &driver.raft else { return driver.outcome() };
            // The main thread needs this lock to sleep, so it will find what the round has left.
            let due = stands_in.then(|| raft.sleep_deadline()).flatten();
            drop(driver);
            let due = due.and_then(|due| self.host.clock.instant(due));
            let tick_at = (!self.blocking_work.is_idle()).then_some(tick_at);
            queue.wait_as_fallback(due.into_iter().chain(tick_at).min());
        }
    }

    /// One tick of the watchdog: limits the harm of a write or an inline apply that takes long.
    fn watch_blocking_work(&self) {
        // With less patience, readers that only wait for a busy CPU would be replaced.
        let patience = self.tick.max(QUICK_WRITE_MAX);
        // The clock is read first, so that the last tick before a rest replaces every reader that
        // is stuck by then.
        let now = self.host.clock.now();
        self.host.peers.relieve_readers(patience);
        // A job counts as running before its thread alerts this one, so the ticks cannot stop
        // during a job.
        if let Some(lasted) = self.log.busy_for() {
            self.blocking_work.note_work();
            // Behind a slow disk, proposals must still be forwarded, refused and timed out.
            if lasted >= self.tick {
                self.host.raft.release();
            }
        }
        self.blocking_work.observe(now, patience * PATIENCES_UNTIL_REST);
    }

    /// Unlocks the Raft loop, and makes sure that its next round comes in time. Without this, the
    /// main thread would sleep through a deadline that another thread's round has set. `now` may be
    /// the start of the round that has just ended.
    fn schedule_next_round(&self, mut driver: MutexGuard<'_, Driver>, now: Mono) {
        let Some(due) = driver.raft.as_ref().and_then(|raft| raft.sleep_deadline()) else { return };
        if due <= now {
            drop(driver);
            // An empty input wakes the main thread, or the fallback thread during a write.
            self.host.raft.put(RaftInput::Applied);
        } else if driver.alarm.is_none_or(|alarm| due < alarm) {
            driver.alarm = Some(due);
            drop(driver);
            self.host.raft.call();
        }
    }

    /// Runs rounds on this thread, unless another thread has the Raft loop. The caller must pass on
    /// the log's job, the remaining input, and the committed entries of the group `applies`.
    fn run_rounds(&self, applies: Option<GroupId>) {
        let Some(mut driver) = self.driver.try_lock() else { return };
        let Some(raft) = &mut driver.raft else { return };
        // A leftover value would make other threads' rounds queue entries without a wake-up.
        debug_assert!(raft.driver_applies.is_none(), "an inline round has kept the apply loop");
        raft.driver_applies = applies;
        for _ in 0..INLINE_ROUNDS_MAX {
            // This thread belongs to a connection. An error or a panic of the loop must reach the
            // loop's own threads, whose callers stop the process.
            let outcome = catch_unwind(AssertUnwindSafe(|| queue::without_wake(|| driver.round())));
            if driver.raft.is_none() {
                driver.ended = Some(outcome);
                return;
            }
            if self.log.has_serial_job() || !self.host.raft.has_unseen_items() {
                break;
            }
        }
        let Some(raft) = &mut driver.raft else { return };
        raft.driver_applies = None;
        let now = raft.round_begun;
        self.schedule_next_round(driver, now);
    }

    /// Wakes the main thread if a round on this thread has left a job for the log.
    fn wake_main_for_job(&self) {
        if self.log.has_serial_job() {
            self.host.raft.call();
        }
    }

    /// Runs the log's job on this thread, if there is one and the last was small and quick. Returns
    /// whether it did.
    fn write_inline(&self) -> bool {
        let Some(_writing) = self.inline_write.try_lock() else { return false };
        let job = self.was_write_quick.load(Relaxed).then(|| self.log.take_serial());
        let Some(job) = job.flatten() else { return false };
        self.host.raft.hold(RaftInput::is_proposal);
        // This thread is about to block, so the work that its rounds have left is passed on first.
        self.host.raft.wake();
        if let Some(apply) = self.apply.get() {
            apply.wake();
        }
        self.end_on_panic(|| self.write(job));
        true
    }
}

impl InlineDriver for RaftThreads {
    fn run_inline(&self) {
        self.run_rounds(None);
        self.wake_main_for_job();
    }

    fn run_inline_with(&self, with: InlineWork) {
        let apply = self.apply.get();
        let applies = apply.map(|apply| apply.group());
        self.run_rounds(applies);
        // The second call takes the write's outcome, and so sends a follower's acknowledgement.
        if with == InlineWork::WriteAndApply && self.write_inline() {
            self.run_rounds(applies);
        }
        self.wake_main_for_job();
        self.host.raft.wake();
        // Applying comes last, when all other work is passed on, because it can block.
        if let Some(apply) = apply {
            apply.apply_or_wake(&|| self.alert_fallback());
        }
    }
}

impl Driver {
    /// Runs one round. After a stop, an error or a panic, the loop is gone.
    fn round(&mut self) -> anyhow::Result<()> {
        // The loop is taken out, so that a panic drops it on this thread, which fails its waiters.
        // No other thread can then step a half-updated node.
        if let Some(mut raft) = self.raft.take()
            && !raft.round()?
        {
            self.raft = Some(raft);
        }
        Ok(())
    }

    /// Returns the error, or resumes the panic, with which an inline round has ended the loop.
    fn outcome(&mut self) -> anyhow::Result<()> {
        self.ended.take().map_or(Ok(()), |ended| ended.unwrap_or_else(|panic| resume_unwind(panic)))
    }
}

/// Runs each job on a thread of its own.
#[derive(Clone, Copy, Debug)]
pub struct JobThreads;

impl Jobs for JobThreads {
    fn run(&self, name: &'static str, job: Job) -> io::Result<()> {
        thread::Builder::new().name(name.into()).spawn(job).map(drop)
    }
}

#[cfg(test)]
mod tests;
