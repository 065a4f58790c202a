//! The readers: threads that wait for the disk, so that serving threads do not.
//!
//! A serving thread tries a read [in memory](crate::Front::in_memory), which includes the system's
//! page cache. Only a read that fails there pays for the trip to a reader and back.
//!
//! A front without readers, as in the simulators, waits for its files on the caller's thread.

use std::{
    fmt,
    future::Future,
    pin::Pin,
    task::{Context, Poll, ready},
};

use quorate_rpc::admission::{Acquire, Claimant, FairSemaphore, Permit, QueueFull};
use tokio::{runtime::Handle, sync::oneshot};

use crate::backend::ServerError;

/// Runs the reads that may wait for the disk.
pub trait Readers: fmt::Debug + Send + Sync {
    /// Schedules `job`. The front bounds the number of unfinished jobs by its
    /// [limits](crate::Limits::readers_max), so each may get a thread.
    fn run(&self, job: Box<dyn FnOnce() + Send>);
}

/// The helper threads of the serving thread's runtime. They start on demand, and end when idle.
#[derive(Debug)]
pub struct ReaderThreads;

impl Readers for ReaderThreads {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        match Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(job)),
            Err(_) => job(),
        }
    }
}

/// The result of a job on a reader. Dropping it cancels a job that has not begun.
#[derive(Debug)]
pub(crate) struct ReadJob<T>(pub(crate) oneshot::Receiver<T>);

impl<T> Future for ReadJob<T> {
    type Output = Result<T, ServerError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map_err(|_| abandoned())
    }
}

/// A stream's place in a queue for readers.
#[derive(Debug, Default)]
pub(crate) struct ReaderQueue {
    asked: Option<Acquire>,
    granted: Option<Permit>,
}

impl ReaderQueue {
    /// Waits until there is a reader to [take](Self::take).
    pub(crate) fn poll(
        &mut self,
        readers: &FairSemaphore,
        client: Claimant,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), QueueFull>> {
        if self.granted.is_none() {
            let asked = self.asked.take().map_or_else(|| readers.acquire(client, 1), Ok)?;
            self.granted = Some(ready!(Pin::new(self.asked.insert(asked)).poll(cx)));
            self.asked = None;
        }
        Poll::Ready(Ok(()))
    }

    pub(crate) fn take(&mut self) -> Option<Permit> {
        self.granted.take()
    }

    /// As [`Turns::leave`](super::long_work::Turns::leave).
    pub(crate) fn leave(&mut self) {
        *self = Self::default();
    }
}

/// The error of a job that panicked, or that a stopping server dropped.
pub(crate) fn abandoned() -> ServerError {
    ServerError::Internal("a read of the disk was abandoned".into())
}
