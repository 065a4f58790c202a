//! The threads of a program: two for the Raft loop and the log loop, and one for each background
//! job.
//!
//! A Raft round never blocks, so any thread may run one, under the lock of the [`Driver`]. No
//! thread holds that lock while it waits, writes or applies.
//!
//! | Thread | Runs rounds | Writes the log | Applies |
//! |---|---|---|---|
//! | main | when woken, and after a write | yes | no |
//! | standby | while the main thread writes | no | no |
//! | one that [runs the round](crate::RaftWaker::run_inline) | for its input | no | no |
//! | one that [runs I/O inline](crate::RaftWaker::run_inline_with) | for its input, and after a write | a quick write | a small run |
//!
//! So one of the first two is always free for Raft, whatever the disk or a state machine does. The
//! standby thread also has the transport replace a reader that runs inline for too long. It ticks
//! only around the work that can block: a job of the log, or an inline apply.
//!
//! Proposals wait in the queue during a write, and form the next batch. All other input is served.
//! See `docs/decisions/0002-disk-and-raft-share-a-thread.md`.
//!
//! No wake-up is lost, because a thread that has run a round passes on all that it does not do
//! itself: the log's job and an earlier deadline by [calling](crate::queue::Queue::call) the main
//! thread, and queued input by [waking](crate::queue::Queue::wake) the queue's consumer. It does so
//! before it blocks.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};
use quorate_raft::{GroupId, Mono};

use super::apply_thread::{ApplyThread, InlineApply};
use crate::{
    apply::StateMachine,
    env::{Idleness, Job, Jobs, nanoseconds},
    host::{Host, InlineDriver, InlineWork, RaftInput},
    log::{LogJob, LogLoop},
    queue,
    raft::{Echoes, RaftLoop},
};

/// The standby thread ticks this many times in a heartbeat interval.
const TICKS_PER_HEARTBEAT: u32 = 4;
/// It stops ticking after this many times its patience with a reader, in which nothing could block.
const PATIENCES_UNTIL_REST: u32 = 8;
/// The most consecutive inline rounds: one for the thread's input, and one for what that round
/// caused.
const INLINE_ROUNDS_MAX: usize = 2;
/// After a longer job of the log, the next one is left to the main thread.
const QUICK_WRITE_MAX: Duration = Duration::from_millis(5);
/// So it is after a job with more entries: under load, the reader decodes the next batch meanwhile.
const INLINE_ENTRIES_MAX: usize = 4;

/// The state that the threads of the Raft loop and the log loop share.
#[derive(Debug)]
pub struct RaftThreads {
    host: Arc<Host>,
    driver: Mutex<Driver>,
    log: LogLoop,
    tick: Duration,
    /// Idle while no thread begins work that can block.
    blocking_work: Idleness,
    was_write_quick: AtomicBool,
    /// Held by an inline thread while it has the log.
    inline_write: Mutex<()>,
    apply: OnceLock<Arc<dyn InlineApply>>,
}

/// Locked by the thread that runs a round.
#[derive(Debug)]
struct Driver {
    /// `None` once the loop has ended.
    raft: Option<Box<RaftLoop>>,
    /// When the main thread looks at the deadlines again by itself; [`AWAKE`] unless it sleeps.
    alarm: Option<Mono>,
    /// How the loop ended in an inline round, for the main or the standby thread to report.
    ended: Option<thread::Result<anyhow::Result<()>>>,
}

/// The alarm of a main thread that runs or writes.
const AWAKE: Option<Mono> = Some(Mono(0));

impl RaftThreads {
    /// Takes over both loops. `heartbeat_interval` is the time between a leader's heartbeats.
    pub fn new(mut raft: RaftLoop, log: LogLoop, heartbeat_interval: Duration) -> Arc<Self> {
        let tick = heartbeat_interval / TICKS_PER_HEARTBEAT;
        raft.echoes = Some(Echoes::new(nanoseconds(tick)));
        let threads = Arc::new(Self {
            host: Arc::clone(&raft.host),
            driver: Mutex::new(Driver { raft: Some(Box::new(raft)), alarm: AWAKE, ended: None }),
            log,
            tick,
            blocking_work: Idleness::default(),
            was_write_quick: AtomicBool::new(false),
            inline_write: Mutex::new(()),
            apply: OnceLock::new(),
        });
        let weak = Arc::downgrade(&threads);
        threads.host.threads.get_or_init(|| weak);
        threads
    }

    /// Lets inline threads run small rounds of `apply`. Only the first call has an effect.
    pub fn apply_inline<M: StateMachine + 'static>(&self, apply: Arc<ApplyThread<M>>) {
        self.apply.get_or_init(|| apply);
    }

    /// The main thread: writes the log, and drives the Raft loop between writes, until that loop
    /// ends.
    ///
    /// # Errors
    /// The Raft loop failed.
    pub fn drive(&self) -> anyhow::Result<()> {
        loop {
            if let Some(job) = self.log.take() {
                self.leave_and_write(job)?;
            }
            let mut driver = self.driver.lock();
            let Some(raft) = &driver.raft else {
                driver.outcome()?;
                drop(driver);
                // The caller may expect that the log is closed.
                drop(self.inline_write.lock());
                return Ok(());
            };
            if self.log.is_ready() {
                continue;
            }
            driver.alarm = raft.sleep_deadline();
            let until = driver.alarm.and_then(|due| self.host.clock.instant(due));
            MutexGuard::unlocked(&mut driver, || self.host.raft.wait(until));
            driver.alarm = AWAKE;
            if !self.log.is_ready() {
                driver.round()?;
            }
        }
    }

    fn leave_and_write(&self, job: LogJob) -> anyhow::Result<()> {
        let queue = &self.host.raft;
        queue.hold(RaftInput::is_proposal);
        queue.leave();
        let mut driver = self.driver.lock();
        // This input came during the last round, and a round is cheaper than waking the standby.
        if !queue.is_empty() {
            driver.round()?;
        }
        self.pass_on_deadline(driver, self.host.clock.now());
        queue.wake();
        self.write(job);
        Ok(())
    }

    /// Runs a job of the log, and queues its outcome without a wake-up, with the proposals that
    /// were held.
    fn write(&self, job: LogJob) {
        self.alert_standby();
        let begun = self.host.clock.now();
        let is_small = job.work.entries().nth(INLINE_ENTRIES_MAX).is_none();
        let done = self.log.run(job, begun);
        let is_quick = self.host.clock.elapsed(begun) <= QUICK_WRITE_MAX;
        self.was_write_quick.store(is_small && is_quick, Relaxed);
        self.host.raft.resume(RaftInput::LogDone(Box::new(done)));
    }

    fn alert_standby(&self) {
        if self.blocking_work.note_work() {
            self.host.raft.call_standby();
        }
    }

    /// The standby thread: drives the Raft loop while the main thread writes, until that loop ends.
    /// It learns of a write only from input or at its next tick, so a timer may be a tick late.
    ///
    /// # Errors
    /// The Raft loop failed.
    pub fn stand_by(&self) -> anyhow::Result<()> {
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
            queue.wait_as_standby(due.into_iter().chain(tick_at).min());
        }
    }

    fn watch_blocking_work(&self) {
        // With less patience, readers that only wait for a busy CPU would be replaced.
        let patience = self.tick.max(QUICK_WRITE_MAX);
        // Read first, so that the last tick relieves every reader that is stuck by then.
        let now = self.host.clock.now();
        self.host.peers.relieve_readers(patience);
        // A job counts as running from before its thread alerts this one.
        if let Some(lasted) = self.log.busy_for() {
            self.blocking_work.note_work();
            // Behind a slow disk, proposals must still be forwarded, refused and timed out.
            if lasted >= self.tick {
                self.host.raft.release();
            }
        }
        self.blocking_work.observe(now, patience * PATIENCES_UNTIL_REST);
    }

    /// Ends a thread's turn at the Raft loop, and makes sure that the next round comes in time.
    /// `now` may be the start of the round that has just ended.
    fn pass_on_deadline(&self, mut driver: MutexGuard<'_, Driver>, now: Mono) {
        let Some(due) = driver.raft.as_ref().and_then(|raft| raft.sleep_deadline()) else { return };
        if due <= now {
            drop(driver);
            self.host.raft.put(RaftInput::Applied);
        } else if driver.alarm.is_none_or(|alarm| due < alarm) {
            driver.alarm = Some(due);
            drop(driver);
            self.host.raft.call();
        }
    }

    /// Runs rounds on this thread, unless another thread does. The caller must pass on the log's
    /// job, the remaining input, and the committed entries of the group that it `applies`.
    fn run_rounds(&self, applies: Option<GroupId>) {
        let Some(mut driver) = self.driver.try_lock() else { return };
        let Some(raft) = &mut driver.raft else { return };
        raft.driver_applies = applies;
        for _ in 0..INLINE_ROUNDS_MAX {
            let outcome = catch_unwind(AssertUnwindSafe(|| queue::without_wake(|| driver.round())));
            if driver.raft.is_none() {
                driver.ended = Some(outcome);
                return;
            }
            if self.log.is_ready() || !self.host.raft.has_unseen_items() {
                break;
            }
        }
        let Some(raft) = &mut driver.raft else { return };
        raft.driver_applies = None;
        let now = raft.round_begun;
        self.pass_on_deadline(driver, now);
    }

    fn pass_on_job(&self) {
        if self.log.is_ready() {
            self.host.raft.call();
        }
    }

    /// Runs the log's job on this thread, if there is one and the last was small and quick. Returns
    /// whether it did.
    fn write_inline(&self) -> bool {
        let Some(_writing) = self.inline_write.try_lock() else { return false };
        let job = self.was_write_quick.load(Relaxed).then(|| self.log.take());
        let Some(job) = job.flatten() else { return false };
        self.host.raft.hold(RaftInput::is_proposal);
        self.host.raft.wake();
        if let Some(apply) = self.apply.get() {
            apply.wake();
        }
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| self.write(job))) {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
            self.host.end(anyhow::anyhow!("the log panicked: {text}"));
        }
        true
    }
}

impl InlineDriver for RaftThreads {
    fn run_inline(&self) {
        self.run_rounds(None);
        self.pass_on_job();
    }

    fn run_inline_with(&self, with: InlineWork) {
        let apply = self.apply.get();
        let applies = apply.map(|apply| apply.group());
        self.run_rounds(applies);
        if with == InlineWork::WriteAndApply && self.write_inline() {
            self.run_rounds(applies);
        }
        self.pass_on_job();
        self.host.raft.wake();
        if let Some(apply) = apply {
            apply.apply_or_wake(&|| self.alert_standby());
        }
    }
}

impl Driver {
    fn round(&mut self) -> anyhow::Result<()> {
        // Taken out, so that a panic drops the loop on this thread.
        if let Some(mut raft) = self.raft.take()
            && !raft.round()?
        {
            self.raft = Some(raft);
        }
        Ok(())
    }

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
