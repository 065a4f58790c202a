//! Tasks that write to a cluster, and outlive a run that fails or is interrupted.
//!
//! A cancelled write may still be applied after the clean-up, and a cancelled transaction leaves
//! its locks. So each task completes the operation that it has begun, and the clean-up waits for
//! that.

use std::time::Duration;

use anyhow::{Result, bail};
use tokio::sync::watch;

/// The time that operations in flight have to finish once the run is over.
const FINISH_WAIT_MAX: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Running,
    Finishing,
    CutOff,
}

/// The writing tasks of one load, on all clusters. Each task holds a receiver.
#[derive(Debug, Default)]
pub(crate) struct Writers(watch::Sender<Phase>);

/// Signals to a task that it must begin no more operations.
#[derive(Debug)]
pub(crate) struct Over(watch::Receiver<Phase>);

impl Writers {
    /// Spawns `work` as a task that continues when the returned future is dropped.
    pub(crate) fn spawn<F>(&self, work: F) -> impl Future<Output = Result<()>> + use<F>
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let mut phase = self.0.subscribe();
        let task = tokio::spawn(async move {
            tokio::select! {
                biased;
                outcome = work => outcome,
                _ = phase.wait_for(|phase| *phase == Phase::CutOff) => Ok(()),
            }
        });
        async { task.await? }
    }

    pub(crate) fn over(&self) -> Over {
        Over(self.0.subscribe())
    }

    /// Waits for the operations in flight.
    pub(crate) async fn finish(&self) -> Result<()> {
        self.0.send_replace(Phase::Finishing);
        if tokio::time::timeout(FINISH_WAIT_MAX, self.0.closed()).await.is_err() {
            self.0.send_replace(Phase::CutOff);
            bail!(
                "some requests had no answer within {FINISH_WAIT_MAX:?}, and may still write keys"
            );
        }
        Ok(())
    }
}

impl Over {
    /// Waits for `next`, but returns `None` as soon as the run is over.
    pub(crate) async fn unless<T>(&mut self, next: impl Future<Output = Option<T>>) -> Option<T> {
        let next = tokio::select! {
            biased;
            next = next => next,
            _ = self.0.changed() => None,
        };
        next.filter(|_| *self.0.borrow() == Phase::Running)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::{sync::oneshot, time::Instant};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_write_that_was_begun_is_waited_for_but_not_for_ever() {
        let writers = Writers::default();
        let began = Instant::now();
        let (write, written) = oneshot::channel();
        let mut over = writers.over();
        drop(writers.spawn(async move {
            over.unless(pending::<Option<()>>()).await;
            write.send(()).map_err(|()| anyhow::anyhow!("the receiver is gone"))
        }));
        writers.finish().await.unwrap();
        assert_eq!((written.await, began.elapsed()), (Ok(()), Duration::ZERO));

        let hangs = writers.spawn(pending());
        assert!(writers.finish().await.is_err());
        assert_eq!((hangs.await.ok(), began.elapsed()), (Some(()), FINISH_WAIT_MAX));
    }
}
