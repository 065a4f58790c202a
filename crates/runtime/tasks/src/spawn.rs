//! The spawner of a [`Runtime`]. A name becomes the name of a thread.

use std::{io, sync::Arc, thread, time::Duration};

use quorate_host::allocator;
use tokio::{
    runtime::{Builder, EnterGuard, Handle},
    sync::oneshot,
    task::coop::unconstrained,
};

use crate::{BoxFuture, Job, Runtime, Task, stepped::Simulation};

/// One thread for several futures. It ends, and drops them, with the last clone of this.
#[derive(Clone, Debug)]
pub struct TaskThread(Executor);

#[derive(Clone, Debug)]
enum Executor {
    Thread { handle: Handle, _running: Arc<oneshot::Sender<()>> },
    Simulated(Arc<Simulation>),
}

impl Runtime {
    /// Runs `work` on a thread of its own, so it may wait for a disk. It has no sockets.
    pub fn spawn(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<Task> {
        self.spawn_boxed(name, Box::pin(work))
    }

    fn spawn_boxed(&self, name: &'static str, work: BoxFuture<'static, ()>) -> io::Result<Task> {
        let thread = self.thread(name)?;
        let (running, dropped) = oneshot::channel();
        let job = thread.clone().spawn(async move {
            tokio::select! {
                biased;
                _ = dropped => {}
                // A task may poll futures by hand, which tokio's budget would make pending.
                () = unconstrained(work) => {}
            }
            drop(thread);
        });
        Ok(Task { job, running })
    }

    /// Calls `work` after each [rest](Self::rest) of `pause`, on a thread of its own.
    pub fn repeat(
        &self,
        name: &'static str,
        pause: Duration,
        mut work: impl FnMut() + Send + 'static,
    ) -> io::Result<Task> {
        let runtime = self.clone();
        self.spawn(name, async move {
            loop {
                runtime.rest(pause).await;
                work();
            }
        })
    }

    /// Calls `work` once, on a thread of its own.
    pub fn spawn_blocking<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<Job<T>> {
        let (mut completion, job) = Job::new();
        let work = move || completion.send(Some(work()));
        match &self.simulation {
            Some(simulation) => simulation.spawn(Box::pin(async move { work() })),
            None => drop(thread::Builder::new().name(name.into()).spawn(work)?),
        }
        Ok(job)
    }

    /// Starts a thread for futures without sockets. It takes no file descriptor.
    pub fn thread(&self, name: &'static str) -> io::Result<TaskThread> {
        self.start_thread(name, Builder::enable_time)
    }

    /// Starts a thread for futures whose dialler opens sockets.
    pub fn network_thread(&self, name: &'static str) -> io::Result<TaskThread> {
        self.start_thread(name, Builder::enable_all)
    }

    fn start_thread(
        &self,
        name: &'static str,
        enable: fn(&mut Builder) -> &mut Builder,
    ) -> io::Result<TaskThread> {
        if let Some(simulation) = &self.simulation {
            return Ok(TaskThread(Executor::Simulated(Arc::clone(simulation))));
        }
        let mut builder = Builder::new_current_thread();
        let executor = enable(&mut builder).on_thread_park(allocator::trim_if_asked).build()?;
        let handle = executor.handle().clone();
        let (running, dropped) = oneshot::channel();
        thread::Builder::new().name(name.into()).spawn(move || executor.block_on(dropped))?;
        Ok(TaskThread(Executor::Thread { handle, _running: Arc::new(running) }))
    }
}

impl TaskThread {
    /// Runs `work` beside the thread's other futures.
    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Job<T> {
        let (mut completion, job) = Job::new();
        self.spawn_boxed(Box::pin(async move { completion.send(Some(work.await)) }));
        job
    }

    fn spawn_boxed(&self, work: BoxFuture<'static, ()>) {
        match &self.0 {
            Executor::Thread { handle, .. } => drop(handle.spawn(work)),
            Executor::Simulated(simulation) => simulation.spawn(work),
        }
    }

    /// Gives this thread the sockets that are opened until the guard is dropped.
    pub fn enter(&self) -> Option<EnterGuard<'_>> {
        match &self.0 {
            Executor::Thread { handle, .. } => Some(handle.enter()),
            Executor::Simulated(_) => None,
        }
    }
}

/// Runs `work` with the system's timers, on a thread that runs no task.
pub fn block_on<T>(work: impl Future<Output = T>) -> io::Result<T> {
    Ok(Builder::new_current_thread().enable_time().build()?.block_on(work))
}
