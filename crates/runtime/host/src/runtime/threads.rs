//! The threads of a program: two for the Raft loop and the log loop, and one for each background
//! job.
//!
//! While the disk is fast, the main thread runs both loops in turn: a write ends sooner than
//! another thread wakes, and the input that arrives meanwhile is the next batch. When a write takes
//! longer, the standby thread drives the Raft loop until it ends, to answer peers, keep timeouts
//! and step down. See `docs/decisions/0002-disk-and-raft-share-a-thread.md`.
//!
//! While the main thread sleeps, a thread with input may run the round inline: see
//! [`RaftWaker`](crate::RaftWaker).

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::Arc,
    thread,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use quorate_raft::Mono;

use crate::{
    env::{Job, Jobs},
    host::{Host, InlineDriver, RaftInput},
    log::LogLoop,
    queue,
    raft::RaftLoop,
};

/// The standby thread takes over when a write has taken the heartbeat interval divided by this.
const TAKEOVER_HEARTBEAT_DIVISOR: u32 = 4;
/// The most consecutive inline rounds: one for the thread's input, and one for what that round
/// caused.
const INLINE_ROUNDS_MAX: usize = 2;

/// The state that the main thread and the standby thread share.
#[derive(Debug)]
pub struct RaftThreads {
    host: Arc<Host>,
    driver: Mutex<Driver>,
    log: LogLoop,
    takeover_after: Duration,
}

/// Locked by the thread that drives the Raft loop.
#[derive(Debug)]
struct Driver {
    /// `None` once the loop has ended.
    raft: Option<Box<RaftLoop>>,
    /// When the main thread wakes by itself.
    alarm: Option<Mono>,
    /// How the loop ended in an inline round, for the main or the standby thread to report.
    ended: Option<thread::Result<anyhow::Result<()>>>,
}

impl RaftThreads {
    /// Takes over both loops. `heartbeat_interval` is the time between a leader's heartbeats.
    pub fn new(raft: RaftLoop, log: LogLoop, heartbeat_interval: Duration) -> Arc<Self> {
        let (host, takeover_after) =
            (Arc::clone(&raft.host), heartbeat_interval / TAKEOVER_HEARTBEAT_DIVISOR);
        let driver = Mutex::new(Driver { raft: Some(Box::new(raft)), alarm: None, ended: None });
        let threads = Arc::new(Self { host, driver, log, takeover_after });
        let weak = Arc::downgrade(&threads);
        threads.host.threads.get_or_init(|| weak);
        threads
    }

    /// The main thread: writes the log, and drives the Raft loop between writes, until that loop
    /// ends.
    ///
    /// # Errors
    /// The Raft loop failed.
    pub fn drive(&self) -> anyhow::Result<()> {
        loop {
            self.log.round();
            let mut driver = self.driver.lock();
            let Some(raft) = &driver.raft else { return driver.outcome() };
            if self.log.is_ready() {
                continue;
            }
            let alarm = raft.sleep_deadline();
            driver.alarm = alarm;
            MutexGuard::unlocked(&mut driver, || self.wait(alarm));
            if !self.log.is_ready() {
                driver.round()?;
            }
        }
    }

    /// The standby thread: drives the Raft loop during slow writes, until that loop ends.
    ///
    /// # Errors
    /// The Raft loop failed.
    pub fn stand_by(&self) -> anyhow::Result<()> {
        loop {
            // The lock is held during the wait, so that two threads never wait for the same input.
            let mut driver = self.driver.lock();
            let Some(raft) = &driver.raft else { return driver.outcome() };
            if self.log.busy_for().is_some_and(|lasted| lasted >= self.takeover_after) {
                self.wait(raft.sleep_deadline());
                driver.round()?;
            } else {
                drop(driver);
                thread::park_timeout(self.takeover_after);
            }
        }
    }

    fn wait(&self, until: Option<Mono>) {
        self.host.raft.wait(until.and_then(|due| self.host.clock.instant(due)));
    }
}

impl InlineDriver for RaftThreads {
    /// Also wakes the main thread if the round caused a write or an earlier deadline.
    fn run_inline(&self) {
        let Some(mut driver) = self.driver.try_lock().filter(|driver| driver.raft.is_some()) else {
            return;
        };
        for _ in 0..INLINE_ROUNDS_MAX {
            let outcome = catch_unwind(AssertUnwindSafe(|| queue::quietly(|| driver.round())));
            let Some(raft) = &driver.raft else {
                driver.ended = Some(outcome);
                return;
            };
            let is_sooner = |due| driver.alarm.is_none_or(|alarm| due < alarm);
            if self.log.is_ready() || raft.sleep_deadline().is_some_and(is_sooner) {
                drop(driver);
                // If another inline round takes this input first, it finds the same reason and
                // queues another.
                return self.host.raft.put(RaftInput::Applied);
            }
            if !self.host.raft.has_unseen_items() {
                return;
            }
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
mod tests {
    use quorate_test_support::Wait;
    use quorate_vfs::MemoryVfs;

    use super::*;
    use crate::{queue::Source, testing::SteppedProcess};

    /// Runs `test` with a function that queues input while the main thread sleeps. The clock is
    /// stopped, so that thread wakes only when it is woken.
    fn with_sleeping_main_thread(
        test: impl FnOnce(&Host, &dyn Fn(RaftInput)),
    ) -> thread::Result<anyhow::Result<()>> {
        let mut process = SteppedProcess::start(&MemoryVfs::new());
        process.turn();
        let SteppedProcess { host, raft, log, .. } = process;
        let threads = RaftThreads::new(raft, log, Duration::from_secs(1));
        let first = thread::spawn(move || threads.drive());
        let offer = |input| assert!(host.raft.offer(Source::Client, input, 0).is_ok());
        let wait = Wait::begin();
        while !host.raft.has_unseen_items() {
            wait.pause("the main thread is awake");
            if host.raft.is_empty() {
                queue::quietly(|| offer(RaftInput::Applied));
            }
        }
        test(&host, &offer);
        first.join()
    }

    fn calling(call: impl FnOnce() + Send + 'static) -> RaftInput {
        RaftInput::Read(quorate_raft::GroupId(99), crate::Waiter::Call(Box::new(|_| call())))
    }

    #[test]
    fn waker_runs_the_round_inline_or_wakes_the_main_thread() {
        let ended = with_sleeping_main_thread(|host, offer| {
            let (sender, ran_on) = std::sync::mpsc::channel();
            let tell = move || sender.send(thread::current().id()).unwrap();
            host.quietly(|| offer(calling(tell.clone()))).attend();
            assert_eq!(ran_on.try_recv(), Ok(thread::current().id()));
            drop(host.quietly(|| offer(calling(tell))));
            assert_ne!(ran_on.recv().unwrap(), thread::current().id());
            host.stop_raft();
        });
        ended.unwrap().unwrap();
    }

    #[test]
    fn failed_inline_round_ends_the_main_thread() {
        let end_by =
            |input| with_sleeping_main_thread(|host, offer| host.quietly(|| offer(input)).attend());
        let failed = end_by(RaftInput::Failed(anyhow::anyhow!("broken")));
        assert_eq!(failed.unwrap().unwrap_err().to_string(), "broken");
        assert!(end_by(calling(|| resume_unwind(Box::new(())))).is_err());
    }
}
