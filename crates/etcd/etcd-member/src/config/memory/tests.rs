use quorate_duties::Features;
use quorate_node::NodeConfig;

use super::*;
use crate::ExtensionConfig;

#[derive(Clone, Debug)]
struct Mode(Features);

impl ExtensionConfig for Mode {
    fn features(&self) -> Features {
        self.0
    }
}

fn node(budget: CacheBudget) -> NodeConfig {
    let mut config = NodeConfig::new(<_>::default(), 1);
    budget.lower_node(&mut config);
    config
}

/// The memory of a process with every bound of `config` reached at once.
fn peak_bytes(config: &ServerConfig, cores: usize) -> usize {
    let ServerConfig { limits, store_limits: store, cache_budget: budget, .. } = config;
    let node = node(*budget);
    let as_follower = node.raft.inflight_bytes_max + node.unwritten_bytes_max;
    let as_leader =
        limits.proposal_bytes_max + node.inbox_bytes_max + node.raft.uncommitted_bytes_max;
    let threads = if config.client_threads == 0 { cores } else { config.client_threads };
    let block_cache = config.engine.cache_bytes.unwrap_or(budget.block_cache);
    total([
        BASE_BYTES,
        threads * SERVING_THREAD_BYTES,
        size(limits.readers_max + limits.long_readers_max) * READER_BYTES,
        config.engines() * (block_cache + MEMTABLES_PER_ENGINE * budget.memtable),
        budget.key_cache + store.count_bytes_max + budget.flight_recorder,
        limits.watches().within(budget.watches).cache_bytes(),
        DELETION_PARTS * store.deletion_part_bytes,
        config.feed_buffer_bytes + limits.leases_max * LEASE_BYTES,
        size(node.cache_bytes_max + as_follower.max(as_leader) + 2 * node.apply_bytes_max),
        2 * (size(limits.answer_bytes_max) + size(limits.long_reads_max) * LONG_READ_BYTES),
        AUTH_COPIES * limits.auth_bytes_max,
        limits.pool_bytes,
    ])
}

#[test]
fn all_bounds_together_fit_any_limit_cores_and_mode() {
    let mut seed = 1_u64;
    let mut below = |bound: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        size(seed >> 32) % bound
    };
    for _ in 0..1_000 {
        let limit = LIMIT_BYTES_MIN + ((below(1 << 26) * KIB) >> below(24));
        let cores = 1 + (below(1024) >> below(10));
        let mut config = ServerConfig::default();
        let features = [Feature::Regions, Feature::Archive, Feature::Bft, Feature::JoinedStore];
        let features =
            features.iter().fold(Features::default(), |all, it| all.set(*it, below(2) == 0));
        config.extensions.set(Mode(features));
        assert!(config.least_memory_bytes(cores) <= LIMIT_BYTES_MIN);
        match below(12) {
            0 => config.client_threads = 1 + below(64),
            1 => config.engine.cache_bytes = Some(1 + below(limit / 2)),
            2 => config.memtable_bytes = 1 + below(limit / 8),
            3 => config.feed_buffer_bytes = MIB + below(limit / 2),
            4 => config.limits.client_bytes_max = 6 * MIB + below(limit),
            5 => config.limits.answer_bytes_max = (MIB + below(limit / 4)) as u64,
            _ => {}
        }
        if config.least_memory_bytes(cores) > limit {
            continue;
        }
        let config = config.within_memory(limit, cores);
        assert!(peak_bytes(&config, cores) <= limit, "{limit} bytes, {cores} cores");

        let limits = &config.limits;
        let kept = limits.connections_max * CONNECTION_BYTES + size(limits.watcher_bytes_max);
        assert!(kept <= limits.pool_bytes, "{limit}");
        let write_reply_bytes = size(limits.write_reads_bytes_max);
        for single in
            [limits.read_bytes_max, limits.watches().revision_bytes_max, write_reply_bytes]
        {
            assert!(single < limits.client_bytes_max, "{limit}");
        }
        assert!(limits.long_reads_max >= 2 && limits.watcher_bytes_max > 1 << 20, "{limit}");
        let store = config.store_limits;
        assert!(store.listed_deletions_max * EVENT_BYTES <= store.deletion_part_bytes, "{limit}");
        let node = node(config.cache_budget);
        let sent = node.raft.inflight_bytes_max + node.raft.append_bytes_max;
        assert!(sent <= node.unwritten_bytes_max, "{limit}");
        assert!(config.store_limits.run_bytes_max <= config.cache_budget.memtable, "{limit}");
    }
}

/// The table in `docs/limits.md`.
#[test]
fn sizes_are_those_of_the_manual() {
    let sizes = [64, 256, 1024, 4096].map(|limit| {
        let config = ServerConfig::default().within_memory(limit * MIB, 32);
        let Limits { pool_bytes, connections_max, leases_max, .. } = config.limits;
        (pool_bytes / MIB, config.client_threads, connections_max, leases_max)
    });
    let small = [(13, 2, 243, 7_517), (72, 6, 1_327, 50_693)];
    let large = [(313, 22, 5_738, 226_320), (1_544, 0, 28_235, 1_122_201)];
    assert_eq!(sizes[..], [small, large].concat());
}

#[test]
fn regions_take_their_part_of_the_budget() {
    let mut config = ServerConfig::default();
    let alone = config.clone().within_memory(256 * MIB, 2).cache_budget;
    config.extensions.set(Mode(Features::default().set(Feature::Regions, true)));
    let shared = config.within_memory(256 * MIB, 2).cache_budget;
    assert!(shared.memtable < alone.memtable / 2 && shared.key_cache < alone.key_cache);
}

#[test]
fn plenty_of_memory_lowers_no_bound() {
    let usual = ServerConfig::default();
    let fitted = usual.clone().within_memory(16 << 30, 64);
    let limits = Limits { pool_bytes: usize::MAX, ..fitted.limits };
    assert_eq!(format!("{limits:?}"), format!("{:?}", usual.limits));

    // The bounds that decide the speed are reached much earlier.
    let fitted = usual.clone().within_memory(4 << 30, 32);
    let bounds = |config: &ServerConfig| {
        let Limits { answer_bytes_max, readers_max, slice_steps, slices_at_once, .. } =
            config.limits;
        let reads = (answer_bytes_max, readers_max, slice_steps, slices_at_once);
        let sizes = (config.client_threads, config.feed_buffer_bytes, config.store_limits);
        format!("{reads:?} {sizes:?} {:?}", node(config.cache_budget).raft)
    };
    assert_eq!(bounds(&fitted), bounds(&usual));
    let budget = fitted.cache_budget;
    let caches = [budget.block_cache, budget.key_cache, budget.memtable, budget.raft_log];
    assert_eq!(caches.map(|bytes| bytes / MIB), [384, 320, 32, 4]);
    assert_eq!(WatchLimits::default().within(budget.watches), WatchLimits::default());
}

#[test]
fn flags_keep_their_sizes_under_any_limit() {
    let mut config = ServerConfig {
        client_threads: 9,
        memtable_bytes: 9 * MIB,
        flight_recorder_bytes: 7 * MIB,
        feed_buffer_bytes: 20 * MIB,
        ..ServerConfig::default()
    };
    let limits = &mut config.limits;
    (limits.client_bytes_max, limits.read_bytes_max) = (50 * MIB, 40 * MIB);
    (limits.answer_bytes_max, limits.partial_bytes_max) = (30 << 20, 70 << 20);
    (limits.connections_max, limits.leases_max) = (90_000, 1 << 20);
    let flags = |config: &ServerConfig| {
        let limits = &config.limits;
        let bytes = [limits.client_bytes_max, limits.read_bytes_max, config.feed_buffer_bytes];
        let counts = [config.client_threads, limits.connections_max, limits.leases_max];
        (bytes, counts, limits.answer_bytes_max, limits.partial_bytes_max)
    };
    for limit in [0, 64 * MIB, 512 * MIB] {
        let fitted = config.clone().within_memory(limit, 192);
        assert_eq!(flags(&fitted), flags(&config));
        let budget = fitted.cache_budget;
        assert!(budget.memtable >= 9 * MIB && budget.flight_recorder == 7 * MIB);
        assert!(fitted.limits.pool_bytes >= 50 * MIB);
    }
}
