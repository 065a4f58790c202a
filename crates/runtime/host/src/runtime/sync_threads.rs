//! The threads that write and sync the batches whose syncs overlap.
//!
//! They start on demand and end when they have had no work for a while, so a member on a fast disk
//! has none. The one that worked last is woken first.

use std::{
    thread::{self, Thread},
    time::Duration,
};

use parking_lot::{Condvar, Mutex};

use crate::log::SYNCS_MAX;

/// A thread ends after this long without a job.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// At most [`SYNCS_MAX`] threads.
#[derive(Debug, Default)]
pub(super) struct SyncThreads {
    state: Mutex<State>,
    ended: Condvar,
}

#[derive(Debug, Default)]
struct State {
    count: usize,
    idle: Vec<Thread>,
    is_closed: bool,
}

impl SyncThreads {
    /// Makes sure that a thread looks for a job. A new one runs `work`, which must go on for as
    /// long as [`SyncThreads::wait`] says. Returns `false` if no thread can be started.
    pub(super) fn call(&self, work: impl FnOnce() + Send + 'static) -> bool {
        let mut state = self.state.lock();
        if let Some(idle) = state.idle.pop() {
            drop(state);
            idle.unpark();
        } else if state.count < SYNCS_MAX {
            if thread::Builder::new().name("log-sync".into()).spawn(work).is_err() {
                return false;
            }
            state.count += 1;
        }
        true
    }

    /// Waits for a call, unless there is a job already. With `false`, the thread must end.
    pub(super) fn wait(&self, has_job: impl FnOnce() -> bool) -> bool {
        let mut state = self.state.lock();
        // A call that finds all threads busy relies on this check under the lock.
        if has_job() {
            return true;
        }
        if !state.is_closed {
            let me = thread::current();
            state.idle.push(me.clone());
            drop(state);
            thread::park_timeout(IDLE_MAX);
            state = self.state.lock();
            let Some(place) = state.idle.iter().position(|idle| idle.id() == me.id()) else {
                return true;
            };
            state.idle.remove(place);
        }
        state.count -= 1;
        self.ended.notify_all();
        false
    }

    /// Has each thread end once it is idle.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.idle.iter().for_each(Thread::unpark);
    }

    /// Waits until all threads have ended, after [`SyncThreads::close`].
    pub(super) fn join(&self) {
        self.ended.wait_while(&mut self.state.lock(), |state| state.count > 0);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use quorate_test_support::{PATIENCE, wait_until};

    use super::*;

    #[test]
    fn sync_threads_are_bounded_reused_and_awaited() {
        let threads = Arc::<SyncThreads>::default();
        let bar = Arc::new(Mutex::new(()));
        let barred = bar.lock();
        let (woken, wakings) = mpsc::channel();
        let call = || {
            let same = Arc::clone(&threads);
            let bar = Arc::clone(&bar);
            let woken = woken.clone();
            assert!(threads.call(move || {
                drop(bar.lock());
                while same.wait(|| false) {
                    woken.send(()).unwrap();
                }
            }));
        };
        (0..=SYNCS_MAX).for_each(|_| call());
        assert_eq!(threads.state.lock().count, SYNCS_MAX);
        assert!(threads.wait(|| true), "a thread with a job does not sleep");
        drop(barred);
        wait_until("a thread is idle", || !threads.state.lock().idle.is_empty());
        call();
        wakings.recv_timeout(PATIENCE).unwrap();
        threads.close();
        threads.join();
        assert_eq!(threads.state.lock().count, 0);
    }
}
