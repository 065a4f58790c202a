//! A store on real threads: one for the coordinator, one for each kind of job, and apply workers.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc,
    },
    thread::{self, JoinHandle},
    time::Instant,
};

use parking_lot::Mutex;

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

/// Runs a store's jobs on threads. The threads end when it is dropped.
#[derive(Debug)]
pub struct ThreadExecutor {
    queues: BTreeMap<JobKind, mpsc::Sender<StoreJob>>,
    workers: Vec<mpsc::Sender<StoreJob>>,
    has_panicked: Arc<AtomicBool>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl ThreadExecutor {
    /// Starts the threads. The coordinator counts as one of the `apply_workers`.
    pub fn start(apply_workers: usize) -> Result<Self, StoreError> {
        let has_panicked = Arc::new(AtomicBool::new(false));
        let mut threads = Vec::new();
        let mut start = |name: &str| {
            let (sender, jobs) = mpsc::channel::<StoreJob>();
            let has_panicked = Arc::clone(&has_panicked);
            threads.push(spawn(name, move || {
                for job in jobs {
                    has_panicked.fetch_or(catch_unwind(AssertUnwindSafe(job)).is_err(), Relaxed);
                }
            })?);
            Ok::<_, StoreError>(sender)
        };
        let queues = JOB_THREADS.iter().map(|(kind, name)| Ok((*kind, start(name)?)));
        let queues = queues.collect::<Result<_, StoreError>>()?;
        let workers = (1..apply_workers).map(|_| start("store-apply")).collect::<Result<_, _>>()?;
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
        mut store: RegionStore,
        executor: Arc<ThreadExecutor>,
        failed: impl FnOnce(StoreError) + Send + 'static,
    ) -> Result<Self, StoreError> {
        let inbox = Arc::clone(&store.inbox);
        let coordinator = spawn("store", move || {
            let outcome = catch_unwind(AssertUnwindSafe(|| drive(&mut store, &executor)));
            let outcome = outcome.unwrap_or_else(|_| Err(panicked()));
            // Not after a disk's error: a disk that hangs must not delay `failed`.
            let is_defect =
                matches!(outcome, Err(StoreError::Region { .. } | StoreError::Thread(_)));
            let recordings = if is_defect { store.recordings() } else { Vec::new() };
            let (vfs, dir) = (Arc::clone(&store.env.vfs), store.dir.clone());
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
        // A callback may drop the store on the coordinator's thread, which can't wait for itself.
        let is_other = |other: &mut JoinHandle<()>| other.thread().id() != thread::current().id();
        if let Some(coordinator) = self.coordinator.take_if(is_other) {
            // Its panic is caught and reported on its thread.
            let _ = coordinator.join();
        }
    }
}

/// Runs rounds until the inbox is closed. Stopping needs no last step: the log replays the engine.
fn drive(store: &mut RegionStore, executor: &ThreadExecutor) -> Result<(), StoreError> {
    let began = Instant::now();
    while !store.inbox.is_closed() {
        store.round(began.elapsed())?;
        if executor.has_panicked.load(Relaxed) {
            return Err(panicked());
        }
        if let Some(wait) = store.next_deadline().checked_sub(began.elapsed()) {
            store.inbox.wait(wait);
        }
    }
    Ok(())
}

fn panicked() -> StoreError {
    StoreError::Thread("a thread of the store has panicked".into())
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>, StoreError> {
    let started = thread::Builder::new().name(name.into()).spawn(work);
    started.map_err(|error| StoreError::Thread(format!("start thread {name}: {error}")))
}
