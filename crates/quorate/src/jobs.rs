//! Runs background jobs on a bounded number of threads, however many groups have work.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    thread,
};

use parking_lot::Mutex;
use quorate_host::{Job, Jobs};

/// The most threads for jobs of one name. Jobs of different names never wait for one another.
const JOB_THREADS_MAX: usize = 16;
/// Room for serde's recursion through the deepest state, also without the optimiser. Only the pages
/// that are used take memory.
const STACK_BYTES: usize = if cfg!(debug_assertions) { 64 << 20 } else { 8 << 20 };

/// A thread that may call a state machine. `RUST_MIN_STACK` can give it a larger stack.
pub(crate) fn machine_thread(name: &str) -> thread::Builder {
    let wanted = std::env::var("RUST_MIN_STACK").ok().and_then(|it| it.parse().ok());
    thread::Builder::new().name(name.into()).stack_size(STACK_BYTES.max(wanted.unwrap_or(0)))
}

/// The jobs of one member. A thread ends when no job of its name waits.
#[derive(Clone, Default)]
pub(crate) struct JobPool(Arc<Mutex<BTreeMap<&'static str, Kind>>>);

#[derive(Default)]
struct Kind {
    threads: usize,
    /// A few for each group and transfer, and one for each call of the program.
    waiting: VecDeque<Job>,
}

impl fmt::Debug for JobPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JobPool")
    }
}

impl JobPool {
    fn work(&self, name: &'static str, first: Job) {
        let mut next = Some(first);
        while let Some(job) = next {
            // The jobs behind it must still run.
            let _ = catch_unwind(AssertUnwindSafe(job));
            let mut kinds = self.0.lock();
            let kind = kinds.entry(name).or_default();
            next = kind.waiting.pop_front();
            kind.threads -= usize::from(next.is_none());
        }
    }
}

impl Jobs for JobPool {
    fn run(&self, name: &'static str, job: Job) -> io::Result<()> {
        let span = tracing::Span::current();
        let job = Box::new(move || span.in_scope(job));
        let mut kinds = self.0.lock();
        let kind = kinds.entry(name).or_default();
        if kind.threads >= JOB_THREADS_MAX {
            kind.waiting.push_back(job);
            return Ok(());
        }
        kind.threads += 1;
        drop(kinds);
        let this = self.clone();
        let spawned = machine_thread(name).spawn(move || this.work(name, job));
        spawned.map(drop).inspect_err(|_| self.0.lock().entry(name).or_default().threads -= 1)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn jobs_beyond_the_limit_wait_for_a_thread() {
        let pool = JobPool::default();
        let gate = Arc::new(Mutex::new(1_u32));
        let closed = gate.lock();
        let (done, outcomes) = mpsc::channel();
        for _ in 0..100 {
            let gate = Arc::clone(&gate);
            let done = done.clone();
            pool.run("test", Box::new(move || done.send(*gate.lock()).unwrap())).unwrap();
        }
        assert_eq!(pool.0.lock()["test"].waiting.len(), 100 - JOB_THREADS_MAX);
        drop((closed, done));
        assert_eq!(outcomes.iter().sum::<u32>(), 100);
    }
}
