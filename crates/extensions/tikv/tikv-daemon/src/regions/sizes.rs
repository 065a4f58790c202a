//! The sizes of a store's files and queues.

use std::path::Path;

use quorate_assembly::{
    Volumes,
    space::{shrink_factor, shrunk},
};
use quorate_etcd_server::ServerConfig;
use quorate_tikv_store::StoreConfig;

/// A store's usual settings, with its files sized for the disk of `dir`, and its queues for the
/// memory limit.
pub(super) fn fit_store(volumes: &dyn Volumes, config: &ServerConfig, dir: &Path) -> StoreConfig {
    let factor = shrink_factor(volumes, config, dir);
    let mut store = StoreConfig::default();
    store.wal.segment_bytes /= factor;
    // A size that the key space has chosen is meant for its volume only.
    if shrink_factor(volumes, config, &config.data_dir) == 1 {
        store.wal.segment_bytes = config.wal_segment_bytes.unwrap_or(store.wal.segment_bytes);
    }
    store.log_bytes_max /= factor;
    store.engine = store.engine.with(&config.engine.regions);
    store.engine.file_bytes /= factor;
    store.engine.memtable_bytes = shrunk(store.engine.memtable_bytes, factor);
    fit_queues(&mut store, config);
    store
}

/// Beyond each of these bounds a client is told to wait, or a packet is sent again.
fn fit_queues(store: &mut StoreConfig, config: &ServerConfig) {
    let budget = config.cache_budget;
    for (bound, share) in [
        (&mut store.request_bytes_max, budget.queue),
        (&mut store.packet_backlog_bytes_max, budget.queue.saturating_mul(2)),
        (&mut store.apply_step_bytes, budget.queue / 2),
        (&mut store.flight_bytes_max, budget.flight_recorder.saturating_mul(2)),
    ] {
        *bound = share.min(*bound);
    }
    store.log_batch_bytes_max = store.log_batch_bytes_max.min(budget.queue as u64);
    store.entry_cache_bytes_max =
        store.entry_cache_bytes_max.min((budget.raft_log as u64).saturating_mul(4));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_shrink_only_under_a_small_memory_limit() {
        let fitted = |limit_bytes| {
            let mut store = StoreConfig::default();
            fit_queues(&mut store, &ServerConfig::default().within_memory(limit_bytes, 2));
            store
        };
        assert_eq!(format!("{:?}", fitted(1 << 40)), format!("{:?}", StoreConfig::default()));
        let small = fitted(64 << 20);
        assert!(small.request_bytes_max + small.packet_backlog_bytes_max <= 8 << 20);
    }
}
