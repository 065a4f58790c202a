//! Long answers, which only `root` can ask for, such as replays and rankings: a few at a time, and
//! none on a thread that serves others.

use std::{sync::Arc, thread};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// How many a member works on at once.
const CONSOLE_JOBS_MAX: usize = 4;

/// The room for jobs.
#[derive(Debug)]
pub(crate) struct Jobs(Arc<Semaphore>);

/// The room of one, until it is dropped.
pub(crate) struct Job(OwnedSemaphorePermit);

impl Default for Jobs {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(CONSOLE_JOBS_MAX)))
    }
}

impl Jobs {
    pub(crate) fn admit(&self) -> Result<Job, &'static str> {
        let room = Arc::clone(&self.0).try_acquire_owned();
        room.map(Job)
            .map_err(|_| "the member is busy with other questions of the console; try again")
    }
}

impl Job {
    /// Does `work` on a thread of its own. The room is free before `done` is told.
    pub(crate) fn run<T>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
        done: impl FnOnce(T) + Send + 'static,
    ) {
        let thread = thread::Builder::new().name("console".into());
        // Without a thread `done` is dropped, and whoever waits reports that no answer came.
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
