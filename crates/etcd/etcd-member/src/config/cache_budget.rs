//! The bounds that [a limit on the memory](super::memory) puts on a process's caches and queues.

use quorate_node::NodeConfig;

/// The most bytes that each cache may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheBudget {
    /// The block cache of one engine.
    pub block_cache: usize,
    /// One memtable of one engine.
    pub memtable: usize,
    /// The cache of newest versions, with their values.
    pub key_cache: usize,
    /// The caches that watches share.
    pub watches: usize,
    /// The applied entries of the Raft log that stay in memory.
    pub raft_log: usize,
    /// The flight recorder.
    pub flight_recorder: usize,
    /// Each queue that entries pass on their way from a client to the state machine.
    pub queue: usize,
}

impl CacheBudget {
    /// No limit is known, so each cache has its usual bound.
    pub const UNLIMITED: Self = Self {
        block_cache: usize::MAX,
        memtable: usize::MAX,
        key_cache: usize::MAX,
        watches: usize::MAX,
        raft_log: usize::MAX,
        flight_recorder: usize::MAX,
        queue: usize::MAX,
    };

    /// Lowers the bounds on the entries that a node holds. Beyond each of them, entries wait in the
    /// log or at their sender, so nothing is refused.
    pub fn lower_node(&self, config: &mut NodeConfig) {
        let queue_bytes = self.queue as u64;
        for (bound, share) in [
            (&mut config.cache_bytes_max, self.raft_log as u64),
            (&mut config.inbox_bytes_max, queue_bytes),
            (&mut config.raft.uncommitted_bytes_max, queue_bytes),
            // A follower under the same limit then has room for all that is sent to it.
            (&mut config.raft.inflight_bytes_max, queue_bytes / 2),
            (&mut config.unwritten_bytes_max, queue_bytes),
            // The last piece for the state machine may exceed this bound by as much again.
            (&mut config.apply_bytes_max, queue_bytes / 2),
        ] {
            *bound = share.min(*bound);
        }
    }
}
