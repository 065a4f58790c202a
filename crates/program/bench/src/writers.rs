//! Tasks that write to a cluster, and outlive a run that fails or is interrupted.
//!
//! A write that is merely dropped may still be carried out, after the keys have been cleared away; and a transaction that is dropped
//! leaves its locks. So each task ends the operation that it has begun, and clearing waits for that.

use std::time::Duration;

use anyhow::{Result, bail};
use tokio::sync::watch;

/// How long the operations that are under way may take once the run is over.
const FINISH_WAIT_MAX: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Running,
    Finishing,
    CutOff,
}

/// Those of one load, on all clusters. Each holds a receiver.
#[derive(Debug, Default)]
pub(crate) struct Writers(watch::Sender<Phase>);

/// Tells a task that makes many operations when to begin no more.
#[derive(Debug)]
pub(crate) struct Over(watch::Receiver<Phase>);

impl Writers {
    /// Starts `work` as a task that goes on when the answered future is dropped.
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

    /// Waits for the operations that are under way.
    pub(crate) async fn finish(&self) -> Result<()> {
        self.0.send_replace(Phase::Finishing);
        if tokio::time::timeout(FINISH_WAIT_MAX, self.0.closed()).await.is_err() {
            self.0.send_replace(Phase::CutOff);
            bail!("some requests had no answer within {FINISH_WAIT_MAX:?}, and may yet leave keys");
        }
        Ok(())
    }
}

impl Over {
    /// `None` once the run is over, without waiting for `next`.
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
        let (writers, began) = (Writers::default(), Instant::now());
        let ((write, written), mut over) = (oneshot::channel(), writers.over());
        drop(writers.spawn(async move {
            over.unless(pending::<Option<()>>()).await;
            write.send(()).map_err(|()| anyhow::anyhow!("nobody listens"))
        }));
        writers.finish().await.unwrap();
        assert_eq!((written.await, began.elapsed()), (Ok(()), Duration::ZERO));

        let hangs = writers.spawn(pending());
        assert!(writers.finish().await.is_err());
        assert_eq!((hangs.await.ok(), began.elapsed()), (Some(()), FINISH_WAIT_MAX));
    }
}
