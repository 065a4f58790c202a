//! The executor for long reads, so that they don't block a serving thread.

use std::{
    fmt,
    sync::{Arc, OnceLock, mpsc},
    thread,
};

use parking_lot::Mutex;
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
}

/// Runs each at once on the caller's thread. For simulation.
#[derive(Clone, Copy, Debug)]
pub struct InlineScans;

impl ScanExecutor for InlineScans {
    fn run(&self, scan: Scan) {
        scan();
    }
}

/// Threads that start with the first scan, and end when this is dropped.
#[derive(Debug, Default)]
pub(crate) struct ScanThreads(OnceLock<mpsc::SyncSender<Scan>>);

impl ScanExecutor for ScanThreads {
    fn run(&self, scan: Scan) {
        // Dropping the scan notifies its caller.
        let _ = self.0.get_or_init(start_threads).try_send(scan);
    }
}

fn start_threads() -> mpsc::SyncSender<Scan> {
    let (sender, scans) = mpsc::sync_channel::<Scan>(SCANS_WAITING_MAX);
    let scans = Arc::new(Mutex::new(scans));
    for _ in 0..SCAN_THREADS {
        let scans = Arc::clone(&scans);
        let work = move || std::iter::from_fn(|| scans.lock().recv().ok()).for_each(|scan| scan());
        if let Err(error) = thread::Builder::new().name("tikv-scan".into()).spawn(work) {
            tracing::error!(%error, "a thread for scans can't start");
        }
    }
    sender
}

/// The result of `work` on the executor, or `None` if it was refused. Work whose caller has left is
/// skipped.
pub(crate) async fn offload<T: Send + 'static>(
    executor: &dyn ScanExecutor,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, result) = oneshot::channel();
    executor.run(Box::new(move || {
        if !sender.is_closed() {
            let _ = sender.send(work());
        }
    }));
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
}
