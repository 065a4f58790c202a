//! Spreads the work of a busy connection over the serving threads that are idle.
//!
//! A connection's socket, TLS and frames stay on its thread. While that thread is busy it lends
//! whole unary [`calls`], and the making of a [`stream`]'s responses, to the threads that its
//! [`plan`] names. Otherwise nothing moves. See `docs/decisions/0082-a-busy-thread-lends-work.md`.

mod calls;
mod plan;
mod stream;

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Instant,
};

use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::watch};

use self::plan::Plan;
pub(crate) use self::{
    calls::{CallBatch, CallWeight, LendableCall, LentCall},
    stream::movable,
};

/// With fewer serving threads, the cores are taken by the rest of the process under small calls and
/// streams, and lending those would only add work.
const LIGHT_WORK_THREADS_MIN: usize = 4;
/// A thread that has not begun this many batches gets no more: it may be stuck.
const WAITING_BATCHES_MAX: usize = 4;

/// The serving threads of one server.
#[derive(Debug)]
pub(crate) struct ThreadPool {
    threads: Vec<ServingThread>,
    /// Has a receiver for each thread that still serves connections, and for each lent task.
    at_work: watch::Sender<()>,
}

#[derive(Debug)]
struct ServingThread {
    runtime: Handle,
    waiting_batches: AtomicUsize,
}

/// Keeps all threads running while its own serves connections.
#[derive(Debug)]
pub(crate) struct PoolGuard {
    pool: Arc<ThreadPool>,
    at_work: watch::Receiver<()>,
}

/// Hands the work of one thread to others.
#[derive(Debug)]
pub(crate) struct Lender {
    pool: Arc<ThreadPool>,
    plan: Mutex<Plan>,
}

/// One connection's use of its thread's [`Lender`].
#[derive(Debug)]
pub(crate) struct Lending {
    lender: Arc<Lender>,
    /// Counts the streams that are lent: each holds a clone.
    streams: Arc<()>,
}

/// The number of a thread that takes work now.
#[derive(Clone, Copy, Debug)]
struct Helper(usize);

impl ThreadPool {
    /// The threads that run `runtimes`; `None` if there is only one.
    pub(crate) fn new(runtimes: impl Iterator<Item = Handle>) -> Option<Arc<Self>> {
        let thread = |runtime| ServingThread { runtime, waiting_batches: 0.into() };
        let threads: Vec<_> = runtimes.map(thread).collect();
        (threads.len() > 1).then(|| Arc::new(Self { threads, at_work: watch::Sender::new(()) }))
    }

    /// The lender and the guard of the thread with this number.
    pub(crate) fn join(self: &Arc<Self>, number: usize) -> (Arc<Lender>, PoolGuard) {
        let plan = Mutex::new(Plan::new(number, self.threads.len(), Instant::now()));
        let guard = PoolGuard { pool: Arc::clone(self), at_work: self.at_work.subscribe() };
        (Arc::new(Lender { pool: Arc::clone(self), plan }), guard)
    }
}

impl PoolGuard {
    /// Waits until all guards and all lent work have ended. Until then any thread may run another's
    /// calls, or have the timers of a response that another polls.
    pub(crate) async fn end(self) {
        drop(self.at_work);
        self.pool.at_work.closed().await;
    }
}

impl Lender {
    pub(crate) fn for_connection(self: &Arc<Self>) -> Lending {
        Lending { lender: Arc::clone(self), streams: Arc::default() }
    }

    /// Whether it lends more than calls with large responses.
    fn lends_light_work(&self) -> bool {
        self.pool.threads.len() >= LIGHT_WORK_THREADS_MIN
    }

    /// The thread that takes the next work; `None` if it is to stay here.
    fn helper(&self) -> Option<Helper> {
        let threads = &self.pool.threads;
        let busy = threads.iter().map(|it| it.runtime.metrics().worker_total_busy_duration(0));
        let mut plan = self.plan.lock();
        plan.update(Instant::now(), busy);
        let has_room = |it: &ServingThread| it.waiting_batches.load(Relaxed) < WAITING_BATCHES_MAX;
        plan.next_helper(|number| threads.get(number).is_some_and(has_room)).map(Helper)
    }

    /// Makes each item of `work` a task of the helper, at the cost of one wake-up for all.
    fn lend<W>(&self, Helper(number): Helper, work: W)
    where
        W: Iterator<Item: Future<Output = ()> + Send + 'static> + Send + 'static,
    {
        let Some(thread) = self.pool.threads.get(number) else { return };
        let pool = Arc::clone(&self.pool);
        let at_work = self.pool.at_work.subscribe();
        thread.waiting_batches.fetch_add(1, Relaxed);
        thread.runtime.spawn(async move {
            if let Some(thread) = pool.threads.get(number) {
                thread.waiting_batches.fetch_sub(1, Relaxed);
            }
            for task in work {
                let at_work = at_work.clone();
                tokio::spawn(async move {
                    task.await;
                    drop(at_work);
                });
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn thread_that_begins_no_batch_gets_only_a_few() {
        // No thread runs this runtime.
        let stuck = Builder::new_current_thread().build().unwrap();
        let pool = |count| ThreadPool::new(std::iter::repeat_n(stuck.handle().clone(), count));
        assert!(pool(1).is_none());
        let lends_light_work = |count| pool(count).unwrap().join(0).0.lends_light_work();
        assert_eq!([2, 3, 4].map(lends_light_work), [false, false, true]);
        let (lender, _guard) = pool(4).unwrap().join(0);
        *lender.plan.lock() = Plan::always_lending(4);
        let batches = std::iter::from_fn(|| lender.helper())
            .map(|helper| lender.lend(helper, std::iter::once(async {})));
        assert_eq!(batches.take(1000).count(), 3 * WAITING_BATCHES_MAX);
    }
}
