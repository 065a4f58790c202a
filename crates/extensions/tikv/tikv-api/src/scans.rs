//! The executor for long reads, so that they don't block a serving thread.

use std::{
    collections::VecDeque,
    fmt,
    sync::{Arc, OnceLock, mpsc},
    thread,
};

use parking_lot::Mutex;
use quorate_rpc::admission::Principal;
use tokio::sync::oneshot;

/// The number of long reads that run at a time. Each may hold a whole response in memory.
const SCAN_THREADS: usize = 2;
/// The most scans that may wait. More are refused as overload.
const SCANS_WAITING_MAX: usize = 4096;

type Scan = Box<dyn FnOnce() + Send>;

/// Runs long reads.
pub trait ScanExecutor: fmt::Debug + Send + Sync {
    /// Runs `scan`, or drops it if too many wait.
    fn run(&self, scan: Box<dyn FnOnce() + Send>);

    /// The same for the scan of a client. An executor with a queue runs it in its principal's turn.
    fn run_for(&self, _principal: Principal, scan: Box<dyn FnOnce() + Send>) {
        self.run(scan);
    }
}

/// Runs each at once on the caller's thread. For simulation.
#[derive(Clone, Copy, Debug)]
pub struct InlineScans;

impl ScanExecutor for InlineScans {
    fn run(&self, scan: Scan) {
        scan();
    }
}

/// Threads that start with the first scan, and end when this is dropped. Principals take turns.
#[derive(Debug, Default)]
pub(crate) struct ScanThreads(OnceLock<Workers>);

#[derive(Debug)]
struct Workers {
    queue: Arc<Mutex<ScanQueue>>,
    /// Has a message for each scan in the queue.
    arrivals: mpsc::Sender<()>,
}

/// The scans that wait. It is no `FairSemaphore`, because the requests of a stream whose client
/// does not read are not polled, and would keep the permits that they were granted.
#[derive(Default)]
struct ScanQueue {
    /// The next principal is first. Invariant: each has a scan.
    turns: VecDeque<(Principal, VecDeque<Scan>)>,
    len: usize,
}

impl ScanExecutor for ScanThreads {
    fn run(&self, scan: Scan) {
        self.run_for(Principal::default(), scan);
    }

    fn run_for(&self, principal: Principal, scan: Scan) {
        let workers = self.0.get_or_init(start_threads);
        // Dropping a scan notifies its caller.
        let refused = workers.queue.lock().push(principal, scan);
        if refused.is_none() && workers.arrivals.send(()).is_err() {
            // No thread has started.
            drop(workers.queue.lock().pop());
        }
    }
}

impl ScanQueue {
    /// Queues a scan. If the queue is full, returns the newest scan of the principal with the most.
    fn push(&mut self, principal: Principal, scan: Scan) -> Option<Scan> {
        match self.turns.iter_mut().find(|(other, _)| *other == principal) {
            Some((_, scans)) => scans.push_back(scan),
            None => self.turns.push_back((principal, [scan].into())),
        }
        if self.len < SCANS_WAITING_MAX {
            self.len += 1;
            return None;
        }
        let refused = self.turns.iter_mut().max_by_key(|(_, scans)| scans.len())?.1.pop_back();
        self.turns.retain(|(_, scans)| !scans.is_empty());
        refused
    }

    fn pop(&mut self) -> Option<Scan> {
        let (principal, mut scans) = self.turns.pop_front()?;
        let next = scans.pop_front();
        self.len -= 1;
        if !scans.is_empty() {
            self.turns.push_back((principal, scans));
        }
        next
    }
}

impl fmt::Debug for ScanQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScanQueue").field("len", &self.len).finish_non_exhaustive()
    }
}

fn start_threads() -> Workers {
    let queue = Arc::<Mutex<ScanQueue>>::default();
    let (arrivals, arrived) = mpsc::channel();
    let arrived = Arc::new(Mutex::new(arrived));
    for _ in 0..SCAN_THREADS {
        let queue = Arc::clone(&queue);
        let arrived = Arc::clone(&arrived);
        let next = move || {
            arrived.lock().recv().ok()?;
            queue.lock().pop()
        };
        let work = move || std::iter::from_fn(next).for_each(|scan| scan());
        if let Err(error) = thread::Builder::new().name("tikv-scan".into()).spawn(work) {
            tracing::error!(%error, "a thread for scans can't start");
        }
    }
    Workers { queue, arrivals }
}

/// The result of `work` on the executor, or `None` if it was refused. Work whose caller has left is
/// skipped.
pub(crate) async fn offload<T: Send + 'static>(
    executor: &dyn ScanExecutor,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    offload_for(executor, Principal::default(), work).await
}

/// The same for the work of a client.
pub(crate) async fn offload_for<T: Send + 'static>(
    executor: &dyn ScanExecutor,
    principal: Principal,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, result) = oneshot::channel();
    executor.run_for(
        principal,
        Box::new(move || {
            if !sender.is_closed() {
                let _ = sender.send(work());
            }
        }),
    );
    result.await.ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn scans_beyond_the_queue_are_dropped() {
        let threads = ScanThreads::default();
        let barrier = Arc::new(Barrier::new(SCAN_THREADS + 1));
        for _ in 0..SCAN_THREADS {
            let barrier = Arc::clone(&barrier);
            threads.run(Box::new(move || (0..2).for_each(|_| _ = barrier.wait())));
        }
        barrier.wait();
        let (ran, runs) = mpsc::channel();
        for ran in vec![ran; SCANS_WAITING_MAX + 1] {
            threads.run(Box::new(move || ran.send(()).unwrap()));
        }
        barrier.wait();
        assert_eq!(runs.iter().count(), SCANS_WAITING_MAX);
    }

    #[test]
    fn flood_of_scans_delays_another_user_by_one_turn() {
        let mut queue = ScanQueue::default();
        let (ran, runs) = mpsc::channel();
        let mut push = |user: &'static str| {
            let ran = ran.clone();
            queue.push(Principal::user(user, false), Box::new(move || ran.send(user).unwrap()))
        };
        assert!((0..SCANS_WAITING_MAX).all(|_| push("red").is_none()));
        for user in ["red", "blue", "blue"] {
            push(user).unwrap()();
            assert_eq!(runs.try_recv(), Ok("red"), "the largest loses a scan");
        }
        std::iter::from_fn(|| queue.pop()).for_each(|scan| scan());
        let order: Vec<_> = runs.try_iter().collect();
        assert_eq!(order[..5], ["red", "blue", "red", "blue", "red"]);
        assert_eq!((order.len(), queue.len), (SCANS_WAITING_MAX, 0));
    }
}
