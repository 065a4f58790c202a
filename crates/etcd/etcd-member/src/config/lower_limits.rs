//! Lowers limits that have no flag, for simulations. Reaching the defaults would take hours or
//! gigabytes.

use quorate_etcd_kv::watch::WatchLimits;
use quorate_node::NodeConfig;

/// Limits below their defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LowerLimits {
    /// The most entries in one append.
    pub append_entries_max: u64,
    /// The most content of one append, in bytes.
    pub append_bytes_max: u64,
    /// The most appends in flight to one follower.
    pub inflight_appends_max: usize,
    /// The most uncommitted entries that a leader holds.
    pub uncommitted_entries_max: u64,
    /// The most proposals that are queued or in flight.
    pub proposals_max: usize,
    /// The most reads that wait.
    pub reads_max: usize,
    /// The most proposals of one round.
    pub batch_entries_max: usize,
    /// The most forwarded proposals that wait for a round.
    pub inbox_max: usize,
    /// The most content of forwarded proposals that wait for a round, in bytes; one is taken when
    /// there is no other.
    pub inbox_bytes_max: u64,
    /// The most content that waits to be durable, in bytes; one message or proposal is taken when
    /// there is nothing else.
    pub unwritten_bytes_max: u64,
    /// The most content of entries in memory that are applied, in bytes.
    pub cache_bytes_max: u64,
    /// The most revisions that watches find in memory, and the most events that a poll makes of
    /// one.
    pub watch_revisions_max: usize,
    /// The most that a watch takes in one go, in bytes.
    pub watch_pull_bytes_max: usize,
    /// The size of a chunk of a snapshot between members, in bytes.
    pub snapshot_chunk_bytes: usize,
}

impl LowerLimits {
    /// Applies the limits of the node and its core.
    pub fn lower_node(&self, config: &mut NodeConfig) {
        config.raft.append_entries_max = self.append_entries_max;
        config.raft.append_bytes_max = self.append_bytes_max;
        config.raft.inflight_appends_max = self.inflight_appends_max;
        config.raft.uncommitted_entries_max = self.uncommitted_entries_max;
        config.raft.reads_max = self.reads_max;
        config.proposals_max = self.proposals_max;
        config.reads_max = self.reads_max;
        config.batch_entries_max = self.batch_entries_max;
        config.inbox_max = self.inbox_max;
        config.inbox_bytes_max = self.inbox_bytes_max;
        config.unwritten_bytes_max = self.unwritten_bytes_max;
        config.cache_bytes_max = self.cache_bytes_max;
    }

    /// Applies the limits of watches.
    pub fn lower_watches(&self, limits: &mut WatchLimits) {
        limits.ring_revisions_max = self.watch_revisions_max;
        limits.revision_events_max = self.watch_revisions_max;
        limits.pull_bytes_max = self.watch_pull_bytes_max;
    }
}
