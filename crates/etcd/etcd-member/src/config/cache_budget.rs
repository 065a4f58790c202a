//! Divides a limit on a process's memory among its caches and its queues.
//!
//! The caches get half of what the process does not need anyway. The other half is for the log's
//! entries, requests, connections, the allocator's overhead and the kernel's page cache. A share
//! only lowers a usual bound, and a flag that sets a size overrides it.

use quorate_duties::Feature;
use quorate_etcd_kv::watch::WatchLimits;
use quorate_node::NodeConfig;

use super::ServerConfig;

/// The memory of a process with empty caches: its threads, its heaps and its code in use.
const BASE_BYTES: usize = 32 << 20;
/// The caches get this much under any limit.
const BUDGET_BYTES_MIN: usize = 8 << 20;
/// Large responses from memory get this fraction of what exceeds the base, and so do those from the
/// disk. Each is held twice while it is encoded.
const ANSWER_SHARE: usize = 8;
/// They get this much under any limit.
const ANSWER_BYTES_MIN: usize = 2 << 20;
/// Each queue of the log's entries gets this fraction of what exceeds the base.
const QUEUE_SHARE: usize = 8;
/// It gets this much under any limit: a leader's window, and one message beyond it.
const QUEUE_BYTES_MIN: usize = 4 << 20;
/// All connections together get this fraction of what exceeds the base, whatever they hold.
const CLIENT_SHARE: usize = 2;
/// Partly received requests get this fraction of that, and may use it twice over. Waiting writes
/// get as much. So requests are refused before their connections have to be closed.
const REQUEST_SHARE: u64 = 3;
/// The part of the connections' memory that is left to their other calls.
const OTHER_CALLS_BYTES: u64 = 4 << 20;
/// Under any limit there is room for this many of the largest requests to wait.
const WAITING_REQUESTS_MIN: u64 = 4;
/// A full memtable may double while the one before it is written.
const MEMTABLES_PER_ENGINE: usize = 3;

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

    /// The shares of a process with this many `engines`. Parts with a small usual bound get a large
    /// fraction up to that bound, and the two caches that grow with the data get the rest.
    fn of(limit_bytes: usize, engines: usize) -> Self {
        let budget = (limit_bytes.saturating_sub(BASE_BYTES) / 2).max(BUDGET_BYTES_MIN);
        let watches = (budget / 4).min(WatchLimits::default().cache_bytes());
        let raft_log = budget / 32;
        let flight_recorder = (budget / 16).min(quorate_flight::RING_BYTES_DEFAULT);
        let memtables = budget / 4;
        let rest = budget - watches - raft_log - flight_recorder - memtables;
        let cache = rest / (engines + 1);
        let memtable = memtables / engines / MEMTABLES_PER_ENGINE;
        let queue = (limit_bytes.saturating_sub(BASE_BYTES) / QUEUE_SHARE).max(QUEUE_BYTES_MIN);
        Self {
            block_cache: cache,
            memtable,
            key_cache: cache,
            watches,
            raft_log,
            flight_recorder,
            queue,
        }
    }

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

impl ServerConfig {
    /// These settings, for a process that may use `limit_bytes` of memory.
    #[must_use]
    pub fn within_memory(mut self, limit_bytes: usize) -> Self {
        let usual = Self::default();
        let engines = 1 + usize::from(self.features().has(Feature::Regions));
        let mut budget = CacheBudget::of(limit_bytes, engines);
        if self.memtable_bytes != usual.memtable_bytes {
            budget.memtable = budget.memtable.max(self.memtable_bytes);
        }
        if self.flight_recorder_bytes != usual.flight_recorder_bytes {
            budget.flight_recorder = self.flight_recorder_bytes;
        }
        // Further lists wait, and one that exceeds this is still served, so nothing is refused.
        if self.limits.answer_bytes_max == usual.limits.answer_bytes_max {
            let share =
                (limit_bytes.saturating_sub(BASE_BYTES) / ANSWER_SHARE).max(ANSWER_BYTES_MIN);
            self.limits.answer_bytes_max = self.limits.answer_bytes_max.min(share as u64);
        }
        self.fit_connections(limit_bytes, &usual);
        self.limits.proposal_bytes_max = self.limits.proposal_bytes_max.min(budget.queue as u64);
        // An apply batch goes into the memtable whole, however full that is.
        self.store_limits.run_bytes_max = self.store_limits.run_bytes_max.min(budget.memtable);
        self.cache_budget = budget;
        self
    }

    /// Lowers the bounds on what clients make the member hold, unless flags have set them.
    fn fit_connections(&mut self, limit_bytes: usize, usual: &Self) {
        let limits = &mut self.limits;
        let waiting_bytes_min = WAITING_REQUESTS_MIN * u64::from(self.max_request_bytes);
        let least = usize::try_from(2 * waiting_bytes_min).unwrap_or(usize::MAX);
        let share = (limit_bytes.saturating_sub(BASE_BYTES) / CLIENT_SHARE).max(least);
        let usual_bytes = usual.limits.client_bytes_max;
        if limits.client_bytes_max != usual_bytes || share >= usual_bytes {
            return;
        }
        limits.client_bytes_max = share;
        let share = (share as u64).saturating_sub(OTHER_CALLS_BYTES) / REQUEST_SHARE;
        if limits.partial_bytes_max == usual.limits.partial_bytes_max {
            limits.partial_bytes_max = share;
        }
        let waiting = &mut limits.proposal_bytes_waiting_max;
        if *waiting == usual.limits.proposal_bytes_waiting_max {
            *waiting = share.max(waiting_bytes_min).min(*waiting);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_duties::Features;

    use super::*;
    use crate::ExtensionConfig;

    fn total(budget: CacheBudget, engines: usize) -> usize {
        let engine = budget.block_cache + MEMTABLES_PER_ENGINE * budget.memtable;
        let small = budget.watches + budget.raft_log + budget.flight_recorder;
        engines * engine + budget.key_cache + small
    }

    #[test]
    fn cache_budget_is_half_of_the_memory_above_the_base() {
        for (limit, budget) in [(0, 8), (40, 8), (64, 16), (512, 240), (2080, 1024)] {
            for engines in [1, 2] {
                let total = total(CacheBudget::of(limit << 20, engines), engines);
                assert_eq!(total.next_multiple_of(16), budget << 20, "{limit} MiB");
            }
        }
    }

    #[test]
    fn cache_budget_of_a_large_machine_lowers_no_bound() {
        let budget = CacheBudget::of(3 << 30, 1);
        assert!(budget.block_cache >= 384 << 20 && budget.key_cache >= 320 << 20);
        assert!(budget.memtable >= 32 << 20 && budget.raft_log >= 4 << 20);
        assert_eq!(WatchLimits::default().within(budget.watches), WatchLimits::default());
        assert_eq!(budget.flight_recorder, ServerConfig::default().flight_recorder_bytes);
    }

    fn node(budget: CacheBudget) -> NodeConfig {
        let mut config = NodeConfig::new(<_>::default(), 1);
        budget.lower_node(&mut config);
        config
    }

    /// The model of a member's memory: all caches full, and entries in every queue.
    #[test]
    fn caches_and_queues_fit_any_limit() {
        let mut seed = 1_u64;
        for _ in 0..2_000 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let limit = (64 << 20) + (usize::try_from(seed >> 32).unwrap() >> (seed >> 28 & 7));
            let config = ServerConfig::default().within_memory(limit);
            let node = node(config.cache_budget);
            let as_follower = node.raft.inflight_bytes_max + node.unwritten_bytes_max;
            let proposed = config.limits.proposal_bytes_max + node.inbox_bytes_max;
            let as_leader = proposed + node.raft.uncommitted_bytes_max;
            let entries = as_follower.max(as_leader) + 2 * node.apply_bytes_max;
            let caches = total(config.cache_budget, 1) as u64;
            assert!(BASE_BYTES as u64 + caches + entries <= limit as u64, "{limit}");
            let limits = &config.limits;
            assert!(BASE_BYTES + 2 * limits.client_bytes_max <= limit + 1, "{limit}");
            let requests = 2 * limits.partial_bytes_max + limits.proposal_bytes_waiting_max;
            let is_fitted = limits.client_bytes_max < 2 << 30;
            assert!(!is_fitted || requests <= limits.client_bytes_max as u64, "{limit}");
            assert!(node.cache_bytes_max <= config.cache_budget.raft_log as u64, "{limit}");
            assert!(config.store_limits.run_bytes_max <= config.cache_budget.memtable, "{limit}");
            let sent = node.raft.inflight_bytes_max + node.raft.append_bytes_max;
            assert!(sent <= node.unwritten_bytes_max, "{limit}");
        }
    }

    #[test]
    fn queues_of_a_large_machine_keep_their_bounds() {
        let bounds = |budget| format!("{:?}", node(budget));
        assert_eq!(bounds(CacheBudget::of(2 << 30, 1)), bounds(CacheBudget::UNLIMITED));
        assert_eq!(CacheBudget::of(0, 1).queue, QUEUE_BYTES_MIN);
    }

    #[test]
    fn store_of_regions_shares_the_budget() {
        #[derive(Clone, Debug)]
        struct Regions;

        impl ExtensionConfig for Regions {
            fn features(&self) -> Features {
                Features::default().set(Feature::Regions, true)
            }
        }

        let mut config = ServerConfig::default();
        config.extensions.set(Regions);
        assert_eq!(total(config.within_memory(512 << 20).cache_budget, 2).div_ceil(1 << 20), 240);
    }

    #[test]
    fn large_responses_fit_the_memory_unless_a_flag_sets_their_size() {
        let fitted = |config: &ServerConfig, mebibytes: usize| {
            config.clone().within_memory(mebibytes << 20).limits.answer_bytes_max >> 20
        };
        let mut config = ServerConfig::default();
        assert_eq!([0, 64, 288, 4096].map(|limit| fitted(&config, limit)), [2, 4, 32, 64]);
        config.limits.answer_bytes_max = 50 << 20;
        assert_eq!(fitted(&config, 64), 50);
    }

    #[test]
    fn connections_fit_the_memory_unless_a_flag_sets_their_size() {
        let fitted = |config: &ServerConfig, mebibytes: usize| {
            let limits = config.clone().within_memory(mebibytes << 20).limits;
            let all = limits.client_bytes_max as u64;
            [all, limits.partial_bytes_max, limits.proposal_bytes_waiting_max].map(|it| it >> 20)
        };
        let mut config = ServerConfig::default();
        let usual = [0, 64, 256, 2080, 4128].map(|limit| fitted(&config, limit));
        let large = [2048, 1024, 256];
        assert_eq!(usual, [[12, 2, 6], [16, 4, 6], [112, 36, 36], [1024, 340, 256], large]);
        config.max_request_bytes = 11 << 20;
        assert_eq!(fitted(&config, 64), [88, 28, 44]);
        config.limits.partial_bytes_max = 70 << 20;
        config.limits.proposal_bytes_waiting_max = 90 << 20;
        assert_eq!(fitted(&config, 64), [88, 70, 90]);
        let mut config = ServerConfig::default();
        config.limits.client_bytes_max = 50 << 20;
        assert_eq!(fitted(&config, 64), [50, 1024, 256]);
    }

    #[test]
    fn cache_budget_yields_to_flags() {
        let sizes = |config: ServerConfig| {
            let budget = config.within_memory(64 << 20).cache_budget;
            [budget.memtable, budget.flight_recorder].map(|bytes| bytes >> 20)
        };
        let usual = ServerConfig::default();
        assert_eq!(sizes(usual.clone()), [1, 1]);
        let set = ServerConfig { memtable_bytes: 9 << 20, flight_recorder_bytes: 7 << 20, ..usual };
        assert_eq!(sizes(set), [9, 7]);
    }
}
