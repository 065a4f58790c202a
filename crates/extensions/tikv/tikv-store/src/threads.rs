//! A store on real threads: one for the coordinator, one for each kind of job, and workers.
//!
//! Between the coordinator's rounds, any thread with input may run a brief round: see
//! [`StoreWaker`](crate::StoreWaker).

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc,
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use quorate_lsm::CONCURRENT_COMPACTIONS;

use crate::{
    Executor, JobKind, RegionStore, StoreError, StoreHandle, StoreJob, api::Inbox, disk::flight,
};

const JOB_THREADS: [(JobKind, &str); 5] = [
    (JobKind::Log, "store-log"),
    (JobKind::Flush, "store-flush"),
    (JobKind::Compaction, "store-compact"),
    (JobKind::Snapshot, "store-snapshot"),
    (JobKind::Checksum, "store-checksum"),
];

/// The workers of a large machine. Their effects and batches are merged on one thread.
const APPLY_WORKERS: usize = 8;

/// The brief rounds that a thread runs in a row: one for its input, and one for the resulting work.
const BRIEF_ROUNDS: usize = 2;

/// Runs a store's jobs on threads. The threads end when it is dropped.
#[derive(Debug)]
pub struct ThreadExecutor {
    queues: BTreeMap<JobKind, mpsc::Sender<StoreJob>>,
    workers: Vec<mpsc::Sender<StoreJob>>,
    has_panicked: Arc<AtomicBool>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl ThreadExecutor {
    /// The number of workers that suits this machine.
    pub fn workers_for_cores() -> usize {
        thread::available_parallelism().map_or(1, usize::from).min(APPLY_WORKERS)
    }

    /// Starts the threads. The coordinator counts as one of the `apply_workers`.
    pub fn start(apply_workers: usize) -> Result<Self, StoreError> {
        let has_panicked = Arc::new(AtomicBool::new(false));
        let mut threads = Vec::new();
        let mut start = |name: &str, count: usize| {
            let (sender, jobs) = mpsc::channel::<StoreJob>();
            let jobs = Arc::new(Mutex::new(jobs));
            for _ in 0..count {
                let jobs = Arc::clone(&jobs);
                let has_panicked = Arc::clone(&has_panicked);
                threads.push(spawn(name, move || {
                    for job in std::iter::from_fn(|| jobs.lock().recv().ok()) {
                        let outcome = catch_unwind(AssertUnwindSafe(job));
                        has_panicked.fetch_or(outcome.is_err(), Relaxed);
                    }
                })?);
            }
            Ok::<_, StoreError>(sender)
        };
        let count = |kind| if kind == JobKind::Compaction { CONCURRENT_COMPACTIONS } else { 1 };
        let queues = JOB_THREADS.iter().map(|&(kind, name)| Ok((kind, start(name, count(kind))?)));
        let queues = queues.collect::<Result<_, StoreError>>()?;
        let workers =
            (1..apply_workers).map(|_| start("store-worker", 1)).collect::<Result<_, _>>()?;
        Ok(Self { queues, workers, has_panicked, threads: Mutex::new(threads) })
    }
}

impl Executor for ThreadExecutor {
    fn spawn(&self, kind: JobKind, job: StoreJob) {
        if let Some(queue) = self.queues.get(&kind) {
            // The thread lives as long as its sender.
            let _ = queue.send(job);
        }
    }

    fn join(&self, jobs: Vec<StoreJob>) {
        let (running, all_done) = mpsc::channel::<()>();
        let mut jobs = jobs.into_iter();
        let first = jobs.next();
        for (worker, job) in self.workers.iter().zip(&mut jobs) {
            let running = running.clone();
            let _ = worker.send(Box::new(move || {
                job();
                drop(running);
            }));
        }
        first.into_iter().chain(jobs).for_each(|job| job());
        drop(running);
        // Nothing is ever sent: this returns when the last sender is dropped.
        let _ = all_done.recv();
    }
}

impl Drop for ThreadExecutor {
    fn drop(&mut self) {
        self.queues.clear();
        self.workers.clear();
        for thread in self.threads.lock().drain(..) {
            // Jobs' panics are caught on their threads.
            let _ = thread.join();
        }
    }
}

/// A store whose coordinator runs on a thread. Dropping it stops the store and waits for that.
#[derive(Debug)]
pub struct StoreThreads {
    inbox: Arc<Inbox>,
    coordinator: Option<JoinHandle<()>>,
}

impl StoreThreads {
    /// Runs `store`, which was opened with `executor`. If the store fails, it stops and `failed` is
    /// called on its thread. After a broken invariant or a panic, the store's flight recordings are
    /// written to `flight/` in its directory first.
    pub fn start(
        store: RegionStore,
        executor: Arc<ThreadExecutor>,
        failed: impl FnOnce(StoreError) + Send + 'static,
    ) -> Result<Self, StoreError> {
        let inbox = Arc::clone(&store.inbox);
        let state = DriverState { store: Some(store), alarm: Duration::ZERO, failure: None };
        let driver = Arc::new(Driver { began: Instant::now(), state: Mutex::new(state) });
        inbox.driver.get_or_init(|| Arc::downgrade(&driver));
        let own_inbox = Arc::clone(&inbox);
        let coordinator = spawn("store", move || {
            let outcome = driver.drive(&own_inbox, &executor);
            let Some(store) = driver.state.lock().store.take() else { return };
            // Not after a disk's error: a disk that hangs must not delay `failed`.
            let is_defect =
                matches!(outcome, Err(StoreError::Region { .. } | StoreError::Thread(_)));
            let recordings = if is_defect { store.recordings() } else { Vec::new() };
            let vfs = Arc::clone(&store.env.vfs);
            let dir = store.dir.clone();
            drop(store);
            drop(executor);
            flight::keep(&*vfs, &dir, &recordings);
            if let Err(error) = outcome {
                failed(error);
            }
        })?;
        Ok(Self { inbox, coordinator: Some(coordinator) })
    }

    /// A handle for requests.
    pub fn handle(&self) -> StoreHandle {
        StoreHandle::new(Arc::clone(&self.inbox))
    }
}

impl Drop for StoreThreads {
    fn drop(&mut self) {
        self.inbox.close();
        // A callback may drop the store inside a round, whose end the coordinator waits for.
        let is_other = |other: &mut JoinHandle<()>| {
            other.thread().id() != thread::current().id() && !self.inbox.is_quiet_here()
        };
        if let Some(coordinator) = self.coordinator.take_if(is_other) {
            // Its panic is caught and reported on its thread.
            let _ = coordinator.join();
        }
    }
}

/// The store, for whichever thread runs its next round.
///
/// A thread that finds it locked leaves its input in the inbox. So every thread looks at the inbox
/// again after it has unlocked.
#[derive(Debug)]
pub(crate) struct Driver {
    began: Instant,
    state: Mutex<DriverState>,
}

#[derive(Debug)]
struct DriverState {
    /// `None` once the coordinator's thread has stopped it.
    store: Option<RegionStore>,
    /// The time of the coordinator thread's next timed wake-up.
    alarm: Duration,
    /// The error of a failed round. No round runs after that.
    failure: Option<StoreError>,
}

type RoundKind = fn(&mut RegionStore, Duration) -> Result<(), StoreError>;

impl DriverState {
    /// Runs a round and returns the next deadline. `None`: the store has failed or stopped.
    fn run(&mut self, round: RoundKind, elapsed: Duration) -> Option<Duration> {
        let store = self.store.as_mut().filter(|_| self.failure.is_none())?;
        let run = || round(store, elapsed).map(|()| store.next_deadline());
        let outcome = catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| Err(panicked()));
        outcome.map_err(|error| self.failure = Some(error)).ok()
    }
}

impl Driver {
    /// Runs rounds until the inbox is closed. Stopping needs no last step: the log replays the
    /// engine.
    fn drive(&self, inbox: &Inbox, executor: &ThreadExecutor) -> Result<(), StoreError> {
        while !inbox.is_closed() {
            let mut state = self.state.lock();
            let deadline = state.run(RegionStore::round, self.began.elapsed());
            let Some(alarm) = deadline.filter(|_| !executor.has_panicked.load(Relaxed)) else {
                return Err(state.failure.replace(panicked()).unwrap_or_else(panicked));
            };
            state.alarm = alarm;
            drop(state);
            if let Some(wait) = alarm.checked_sub(self.began.elapsed()) {
                inbox.wait(wait);
            }
        }
        Ok(())
    }

    /// Runs brief rounds on this thread. The caller wakes the coordinator for input that is left.
    pub(crate) fn run_inline(&self, inbox: &Arc<Inbox>) -> InlineTurn {
        for _ in 0..BRIEF_ROUNDS {
            if inbox.is_empty() {
                break;
            }
            let Some(mut state) = self.state.try_lock() else { return InlineTurn::Taken };
            let round = || state.run(RegionStore::brief_round, self.began.elapsed());
            let (deadline, waker) = inbox.without_wake(round);
            // This thread looks at the inbox again in any case.
            waker.into_iter().for_each(crate::StoreWaker::disarm);
            if deadline.is_none_or(|deadline| deadline < state.alarm) {
                drop(state);
                inbox.call();
                return InlineTurn::Taken;
            }
        }
        InlineTurn::Open
    }
}

/// Whether another thread will look at the inbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InlineTurn {
    Taken,
    Open,
}

fn panicked() -> StoreError {
    StoreError::Thread("a thread of the store has panicked".into())
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>, StoreError> {
    let started = thread::Builder::new().name(name.into()).spawn(work);
    started.map_err(|error| StoreError::Thread(format!("start thread {name}: {error}")))
}
