//! A process's background tasks, with their clocks and randomness.
//!
//! A background activity is a named future that reaches time only through a [`Runtime`]. The server
//! gives each a thread ([`Runtime::system`]). A simulator polls them all on its own thread
//! ([`SteppedTasks`]), so a run depends only on its seed.
//!
//! For that, a task never blocks on another, and every `select!` is `biased`. A simulated timer
//! wakes nothing, so it must not be inside a combinator that polls only woken futures.

mod handles;
mod spawn;
mod stepped;
#[cfg(test)]
mod tests;
mod time;

use std::{
    hash::{BuildHasher, Hasher, RandomState},
    sync::Arc,
};

use parking_lot::Mutex;
use quorate_host::{Clock, Idleness};

use crate::stepped::Simulation;
pub use crate::{
    handles::{Job, Task},
    spawn::{TaskThread, block_on},
    stepped::SteppedTasks,
    time::{Moment, TimedOut},
};
pub use futures_util::future::BoxFuture;

/// The clocks, the randomness and the spawner of one process.
#[derive(Clone, Debug)]
pub struct Runtime {
    clock: Clock,
    idleness: Arc<Mutex<Arc<Idleness>>>,
    simulation: Option<Arc<Simulation>>,
}

impl Runtime {
    /// The system's clocks, randomness and threads.
    pub fn system() -> Self {
        Self { clock: Clock::start(), idleness: Arc::default(), simulation: None }
    }

    /// Whether all tasks share a simulator's thread.
    pub fn is_simulated(&self) -> bool {
        self.simulation.is_some()
    }

    /// An unpredictable number, or a seeded one in a simulation. It is not fit for a key.
    pub fn random(&self) -> u64 {
        match &self.simulation {
            Some(simulation) => simulation.random.lock().draw(),
            None => RandomState::new().build_hasher().finish(),
        }
    }
}
