//! The sizes of a store's files.

use std::path::Path;

use quorate_assembly::{
    Volumes,
    space::{shrink_factor, shrunk},
};
use quorate_etcd_server::ServerConfig;
use quorate_tikv_store::StoreConfig;

/// A store's usual settings, with its files sized for the disk of `dir`.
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
    store
}
