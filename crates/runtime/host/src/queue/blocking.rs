//! A queue of callbacks that may block on the disk or a lock, drained by one background job.
//! Threads that must not block, such as the Raft loop's, leave such work here.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;

use crate::env::Jobs;

/// The most callbacks in the host's shared queue.
const WAITING_MAX: usize = 16_384;

/// Called with `true` in the job, or with `false` if it is refused; it must then answer without
/// blocking.
type Callback = Box<dyn FnOnce(bool) + Send>;

/// Callbacks that run one at a time, oldest first.
#[derive(Clone)]
pub(crate) struct BlockingQueue {
    /// The name of its jobs.
    name: &'static str,
    waiting_max: usize,
    queue: Arc<Mutex<Queue>>,
}

#[derive(Default)]
struct Queue {
    acts: VecDeque<Callback>,
    /// A job is draining the queue, and checks it once more before it ends.
    is_served: bool,
}

impl std::fmt::Debug for BlockingQueue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BlockingQueue").finish_non_exhaustive()
    }
}

impl Default for BlockingQueue {
    fn default() -> Self {
        Self::new("beside", WAITING_MAX)
    }
}

impl BlockingQueue {
    /// An empty queue whose jobs are called `name`.
    pub(crate) fn new(name: &'static str, waiting_max: usize) -> Self {
        Self { name, waiting_max, queue: Arc::default() }
    }

    /// Queues `act`, and starts a job unless one is running.
    pub(crate) fn put(&self, jobs: &dyn Jobs, act: Callback) {
        let mut queue = self.queue.lock();
        if queue.acts.len() >= self.waiting_max {
            drop(queue);
            return act(false);
        }
        queue.acts.push_back(act);
        if std::mem::replace(&mut queue.is_served, true) {
            return;
        }
        drop(queue);
        let behind = self.clone();
        if let Err(error) = jobs.run(self.name, Box::new(move || behind.drain())) {
            tracing::error!(%error, "failed to start a thread for blocking work");
            self.refuse();
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.lock().acts.len()
    }

    fn drain(&self) {
        let _served = PanicGuard(self);
        while let Some(act) = self.next() {
            act(true);
        }
    }

    fn next(&self) -> Option<Callback> {
        let mut queue = self.queue.lock();
        let act = queue.acts.pop_front();
        queue.is_served = act.is_some();
        act
    }

    fn refuse(&self) {
        let mut queue = self.queue.lock();
        queue.is_served = false;
        let acts = std::mem::take(&mut queue.acts);
        drop(queue);
        for act in acts {
            act(false);
        }
    }
}

/// Refuses the remaining callbacks if the draining job panics, so that their callers do not wait
/// for ever.
struct PanicGuard<'a>(&'a BlockingQueue);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.refuse();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct Never;

    impl Jobs for Never {
        fn run(&self, _: &'static str, _: crate::Job) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn full_blocking_queue_refuses_at_once() {
        let queue = BlockingQueue::new("test", 2);
        let told = Arc::new(Mutex::new(Vec::new()));
        for told in [&told; 3].map(Arc::clone) {
            queue.put(&Never, Box::new(move |has_room| told.lock().push(has_room)));
        }
        queue.drain();
        assert_eq!(*told.lock(), [false, true, true]);
    }
}
