//! Work that may have to wait, for the disk or for a lock that somebody keeps: a queue, and one job that empties it. Whoever must
//! not wait, as the Raft side, leaves it here.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;

use crate::env::Jobs;

/// The most that waits of what is short and anybody's.
const WAITING_MAX: usize = 16_384;

/// Something to do, which is told whether there is room for it: if not, it gives its answer without waiting for anything.
type Callback = Box<dyn FnOnce(bool) + Send>;

/// What waits, oldest first.
#[derive(Clone)]
pub(crate) struct BlockingQueue {
    /// What its jobs are called.
    name: &'static str,
    waiting_max: usize,
    queue: Arc<Mutex<Queue>>,
}

#[derive(Default)]
struct Queue {
    acts: VecDeque<Callback>,
    /// A job empties it, and looks once more before it ends.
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

    /// Has it done behind what waits already.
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
            tracing::error!(%error, "nowhere to do what may have to wait");
            self.refuse();
        }
    }

    /// How much waits.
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

/// Whoever empties the queue. If that ends in a panic, nobody waits for it any longer.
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
    fn whoever_finds_no_room_hears_so_at_once() {
        let (queue, told) = (BlockingQueue::new("test", 2), Arc::new(Mutex::new(Vec::new())));
        for told in [&told; 3].map(Arc::clone) {
            queue.put(&Never, Box::new(move |has_room| told.lock().push(has_room)));
        }
        queue.drain();
        assert_eq!(*told.lock(), [false, true, true]);
    }
}
