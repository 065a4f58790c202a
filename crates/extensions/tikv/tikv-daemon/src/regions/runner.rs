//! Runs a store's rounds and jobs: on its own threads, or as tasks of a simulated process.
//!
//! A server's store is no task, because any serving thread may run its round.

use std::{future::poll_fn, sync::Arc, task::Poll};

use quorate_tasks::{Runtime, TaskThread};
use quorate_tikv_api::{InlineScans, TikvConfig};
use quorate_tikv_store::{
    Executor, JobKind, RegionStore, StoreError, StoreJob, StoreThreads, ThreadExecutor,
};

/// The apply workers of a simulated store, whose run must not depend on the machine.
const SIMULATED_WORKERS: usize = 2;

pub(super) enum StoreRunner {
    Threads { executor: Arc<ThreadExecutor>, workers: usize },
    Stepped(Arc<SteppedJobs>),
}

/// Runs jobs in the order of their arrival.
#[derive(Debug)]
pub(super) struct SteppedJobs(TaskThread);

impl Executor for SteppedJobs {
    fn spawn(&self, _: JobKind, job: StoreJob) {
        self.0.spawn(async move { job() });
    }
}

impl StoreRunner {
    pub(super) fn new(runtime: &Runtime) -> anyhow::Result<Self> {
        if runtime.is_simulated() {
            return Ok(Self::Stepped(Arc::new(SteppedJobs(runtime.thread("store-jobs")?))));
        }
        let workers = ThreadExecutor::workers_for_cores();
        Ok(Self::Threads { executor: Arc::new(ThreadExecutor::start(workers)?), workers })
    }

    pub(super) fn apply_workers(&self) -> usize {
        match self {
            Self::Threads { workers, .. } => *workers,
            Self::Stepped(_) => SIMULATED_WORKERS,
        }
    }

    pub(super) fn executor(&self) -> Arc<dyn Executor> {
        match self {
            Self::Threads { executor, .. } => Arc::clone(executor) as _,
            Self::Stepped(jobs) => Arc::clone(jobs) as _,
        }
    }

    pub(super) fn api_config(&self) -> TikvConfig {
        match self {
            Self::Threads { .. } => TikvConfig::default(),
            Self::Stepped(_) => {
                TikvConfig { scans: Arc::new(InlineScans), ..TikvConfig::default() }
            }
        }
    }

    /// Runs `store` until it fails, or until the result is dropped.
    pub(super) fn run(
        self,
        runtime: &Runtime,
        mut store: RegionStore,
        failed: impl FnOnce(StoreError) + Send + 'static,
    ) -> anyhow::Result<Box<dyn Send>> {
        if let Self::Threads { executor, .. } = self {
            return Ok(Box::new(StoreThreads::start(store, executor, failed)?));
        }
        let clock = runtime.clone();
        let began = clock.now();
        // A simulator polls every task at every step, so the store's inbox needs no waker.
        let rounds = poll_fn(move |cx| {
            let elapsed = clock.elapsed(began);
            if (store.has_input() || store.next_deadline() <= elapsed)
                && let Err(error) = store.round(elapsed)
            {
                return Poll::Ready(error);
            }
            if store.has_input() {
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        });
        Ok(Box::new(runtime.spawn("store", async { failed(rounds.await) })?))
    }
}
