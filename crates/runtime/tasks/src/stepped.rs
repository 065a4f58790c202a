//! The tasks of a simulated process.

use std::{
    fmt,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Wake, Waker},
};

use parking_lot::Mutex;
use quorate_host::Clock;
use quorate_random::SplitMix64;

use crate::{BoxFuture, Runtime};

type Spawned = Mutex<Vec<BoxFuture<'static, ()>>>;

/// Owns the tasks of one process. Dropping it drops them all, as a crash does.
#[derive(Default)]
pub struct SteppedTasks {
    running: Vec<BoxFuture<'static, ()>>,
    spawned: Arc<Spawned>,
    woken: Arc<Woken>,
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// The state of a simulated [`Runtime`].
#[derive(Debug)]
pub(crate) struct Simulation {
    pub(crate) wall_zero_ms: u64,
    pub(crate) random: Mutex<SplitMix64>,
    /// Weak, since the tasks hold their runtime.
    spawned: Weak<Spawned>,
}

impl Simulation {
    pub(crate) fn spawn(&self, task: BoxFuture<'static, ()>) {
        if let Some(spawned) = self.spawned.upgrade() {
            spawned.lock().push(task);
        }
    }
}

impl SteppedTasks {
    /// A runtime that spawns here. `clock` counts nanoseconds, and at its zero the wall clock shows
    /// `wall_zero_ms`.
    pub fn runtime(&self, clock: Arc<AtomicU64>, wall_zero_ms: u64, seed: u64) -> Runtime {
        let simulation = Simulation {
            wall_zero_ms,
            random: Mutex::new(SplitMix64::mixed(seed)),
            spawned: Arc::downgrade(&self.spawned),
        };
        let clock = Clock::Simulated(clock);
        let simulation = Some(Arc::new(simulation));
        Runtime { clock, idleness: Arc::default(), simulation }
    }

    /// Whether a task was woken or spawned since the last step began. Timers do not count: they
    /// fire at the first step after their time.
    pub fn is_ready(&self) -> bool {
        self.woken.0.load(Relaxed) || !self.spawned.lock().is_empty()
    }

    /// Polls every task once, the oldest first.
    pub fn step(&mut self) {
        self.woken.0.store(false, Relaxed);
        self.running.append(&mut self.spawned.lock());
        let waker = Waker::from(Arc::clone(&self.woken));
        let mut cx = Context::from_waker(&waker);
        let before = self.running.len();
        self.running.retain_mut(|task| task.as_mut().poll(&mut cx).is_pending());
        // A job may have left its result in a queue that an older task polls.
        self.woken.0.fetch_or(self.running.len() < before, Relaxed);
    }
}

impl fmt::Debug for SteppedTasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SteppedTasks").field("running", &self.running.len()).finish_non_exhaustive()
    }
}
