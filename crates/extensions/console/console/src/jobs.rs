//! Runs expensive questions such as replays and rankings, which need `root` or a built-in role: a
//! few at a time, each on its own thread.

use std::{sync::Arc, thread};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most jobs that a member runs at once.
const CONSOLE_JOBS_MAX: usize = 4;

/// The slots for jobs.
#[derive(Debug)]
pub(crate) struct Jobs(Arc<Semaphore>);

/// One job's slot, held until it is dropped.
pub(crate) struct Job(OwnedSemaphorePermit);

impl Default for Jobs {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(CONSOLE_JOBS_MAX)))
    }
}

impl Jobs {
    pub(crate) fn admit(&self) -> Result<Job, &'static str> {
        let room = Arc::clone(&self.0).try_acquire_owned();
        room.map(Job).map_err(|_| "the member is busy with other console requests; try again")
    }
}

impl Job {
    /// Runs `work` on its own thread. The slot is freed before `done` is called.
    pub(crate) fn run<T>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
        done: impl FnOnce(T) + Send + 'static,
    ) {
        let thread = thread::Builder::new().name("console".into());
        // If the spawn fails, `done` is dropped and the caller reports that no answer came.
        let _ = thread.spawn(move || {
            let outcome = work();
            drop(self.0);
            done(outcome);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn console_jobs_have_a_number() {
        let jobs = Jobs::default();
        let mut admitted: Vec<_> = (0..9).filter_map(|_| jobs.admit().ok()).collect();
        assert_eq!(admitted.len(), CONSOLE_JOBS_MAX);
        admitted.pop();
        assert!(jobs.admit().is_ok());
    }
}
