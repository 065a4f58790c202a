//! What a program drives the sides with: two threads for the Raft side and the log side, and one for each job beside.
//!
//! While the disk is quick, the first does both in turn: a write is over sooner than another thread wakes, and what comes in
//! meanwhile is the next batch. When it takes longer than that, the second takes the Raft side over until it is done: peers
//! are answered, time-outs kept, leadership given up. `docs/decisions/0002-disk-and-raft-share-a-thread.md`.
//!
//! While the first sleeps, a thread that brings input may run the round itself: see [`RaftWaker`](crate::Doorbell).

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

/// A write may take this part of a heartbeat's interval before the Raft side goes on without it.
const TAKEOVER_HEARTBEAT_DIVISOR: u32 = 4;
/// How many rounds in a row a thread runs that has other work: one for its input, and one for what that round has caused.
const INLINE_ROUNDS_MAX: usize = 2;

/// What the two threads share.
#[derive(Debug)]
pub struct RaftThreads {
    host: Arc<Host>,
    driver: Mutex<Driver>,
    log: LogLoop,
    takeover_after: Duration,
}

/// Taken by whoever drives the Raft side.
#[derive(Debug)]
struct Driver {
    /// Gone once it has ended.
    raft: Option<Box<RaftLoop>>,
    /// When the first thread wakes by itself.
    alarm: Option<Mono>,
    /// How the Raft side has ended on a guest's thread, for one of its own two to tell.
    ended: Option<thread::Result<anyhow::Result<()>>>,
}

impl RaftThreads {
    /// For these sides; a leader gives a sign of life every `heartbeat_interval`.
    pub fn new(raft: RaftLoop, log: LogLoop, heartbeat_interval: Duration) -> Arc<Self> {
        let (host, takeover_after) =
            (Arc::clone(&raft.host), heartbeat_interval / TAKEOVER_HEARTBEAT_DIVISOR);
        let driver = Mutex::new(Driver { raft: Some(Box::new(raft)), alarm: None, ended: None });
        let threads = Arc::new(Self { host, driver, log, takeover_after });
        let weak = Arc::downgrade(&threads);
        threads.host.threads.get_or_init(|| weak);
        threads
    }

    /// The first thread: writes, and drives the Raft side between two writes, until that ends.
    ///
    /// # Errors
    /// Those of the Raft side.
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

    /// The second thread: drives the Raft side while a write takes long, until that ends.
    ///
    /// # Errors
    /// Those of the Raft side.
    pub fn stand_by(&self) -> anyhow::Result<()> {
        loop {
            // It keeps the seat while it waits, so that two never wait for the same input.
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
    /// Any other thread: takes what waits if the seat is free, and wakes the first thread for a write or an earlier deadline.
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
                // Another guest who takes this before the first thread sees it finds the same reason, and puts another.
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
        // Taken out, so that a panic finds it on this thread.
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

/// Each job on a thread of its own.
#[derive(Clone, Copy, Debug)]
pub struct JobThreads;

impl Jobs for JobThreads {
    fn run(&self, name: &'static str, job: Job) -> io::Result<()> {
        thread::Builder::new().name(name.into()).spawn(job).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use quorate_storage::vfs::MemoryVfs;

    use super::*;
    use crate::{queue::Source, testing::SteppedProcess};

    /// Time stands still, so the first thread wakes only when it is woken. `test` gets a way to put input in while that sleeps.
    fn with_sleeping_main_thread(
        test: impl FnOnce(&Host, &dyn Fn(RaftInput)),
    ) -> thread::Result<anyhow::Result<()>> {
        let mut process = SteppedProcess::start(&MemoryVfs::new());
        process.turn();
        let SteppedProcess { host, raft, log, .. } = process;
        let threads = RaftThreads::new(raft, log, Duration::from_secs(1));
        let first = thread::spawn(move || threads.drive());
        let offer = |input| assert!(host.raft.offer(Source::Client, input, 0).is_ok());
        while !host.raft.has_unseen_items() {
            thread::yield_now();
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
    fn who_attends_runs_the_round_and_who_does_not_wakes_the_first_thread() {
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
    fn an_error_or_a_panic_in_a_guests_round_ends_the_first_thread() {
        let end_by =
            |input| with_sleeping_main_thread(|host, offer| host.quietly(|| offer(input)).attend());
        let failed = end_by(RaftInput::Failed(anyhow::anyhow!("broken")));
        assert_eq!(failed.unwrap().unwrap_err().to_string(), "broken");
        assert!(end_by(calling(|| resume_unwind(Box::new(())))).is_err());
    }
}
