//! The handles of spawned work.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use tokio::sync::oneshot;

/// Work that runs to its end, even if this is dropped. Its output is `None` after a panic.
#[derive(Debug)]
pub struct Job<T>(oneshot::Receiver<Option<T>>);

/// The sending half of a [`Job`]. It also sends after a panic, so that the job counts as finished.
pub(crate) struct Completion<T>(Option<oneshot::Sender<Option<T>>>);

impl<T> Job<T> {
    pub(crate) fn new() -> (Completion<T>, Self) {
        let (sender, receiver) = oneshot::channel();
        (Completion(Some(sender)), Self(receiver))
    }

    /// Whether it has returned or panicked.
    pub fn is_finished(&self) -> bool {
        !self.0.is_empty()
    }

    /// The output, if it has returned.
    pub fn into_output(mut self) -> Option<T> {
        self.0.try_recv().ok().flatten()
    }
}

impl<T> Future for Job<T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        Pin::new(&mut self.0).poll(cx).map(|output| output.ok().flatten())
    }
}

impl<T> Completion<T> {
    pub(crate) fn send(&mut self, output: Option<T>) {
        if let Some(sender) = self.0.take() {
            // The handle may have been dropped.
            let _ = sender.send(output);
        }
    }
}

impl<T> Drop for Completion<T> {
    fn drop(&mut self) {
        self.send(None);
    }
}

/// A background activity. Once this is dropped, it ends at its next wait.
#[derive(Debug)]
#[must_use = "the task ends when this is dropped"]
pub struct Task {
    pub(crate) job: Job<()>,
    pub(crate) running: oneshot::Sender<()>,
}

impl Task {
    /// Waits until it ends by itself. Returns `false` after a panic.
    pub async fn join(self) -> bool {
        let output = self.job.await;
        drop(self.running);
        output.is_some()
    }
}
