//! The turns that the logins of one user name take before they queue for a password check.
//!
//! The queue of password checks is fair between connections. Without these turns, a user with many
//! connections would have as many places in it.

use std::{
    hash::{BuildHasher, RandomState},
    sync::{Arc, OnceLock},
};

use quorate_rpc::admission::FairSemaphore;

use super::limits::Limits;

/// Names share a queue by their hash, which no client can predict. Whether a name is a user's makes
/// no difference, so the wait does not reveal that.
const QUEUES: usize = 1_024;

#[derive(Clone, Debug)]
pub(crate) struct LoginQueues {
    hasher: RandomState,
    queues: Arc<[OnceLock<FairSemaphore>; QUEUES]>,
    at_once: u64,
    waiting_max: u64,
}

impl LoginQueues {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            hasher: RandomState::new(),
            queues: Arc::new([const { OnceLock::new() }; QUEUES]),
            at_once: limits.passwords_max,
            waiting_max: limits.passwords_waiting_max,
        }
    }

    /// The queue of the logins as `user`.
    #[expect(clippy::indexing_slicing, clippy::cast_possible_truncation, reason = "a remainder")]
    pub(crate) fn of(&self, user: &str) -> &FairSemaphore {
        let queue = &self.queues[self.hasher.hash_one(user) as usize % QUEUES];
        queue.get_or_init(|| FairSemaphore::new(self.at_once, self.waiting_max))
    }

    /// The logins that wait for their user's turn.
    pub(crate) fn waiting(&self) -> u64 {
        self.queues.iter().filter_map(|queue| queue.get()).map(|queue| queue.load().waiting).sum()
    }
}
