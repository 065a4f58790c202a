//! Gives the log-structured engines their share of the machine, and paces their compaction.

mod limiter;

use std::{num::NonZero, sync::Arc};

use quorate_etcd_member::{EngineSettings, ServerConfig};
use quorate_lsm::{LsmMonitor, LsmResources};

use self::limiter::SleepingLimiter;

/// The engines' settings of `config`, with the resources of each engine.
pub(super) fn provide(config: &ServerConfig) -> EngineSettings {
    let settings = &config.engine;
    let rate = NonZero::new(settings.compaction_bytes_per_second);
    let limiter = rate.map(|rate| Arc::new(SleepingLimiter::new(rate)));
    let resources = || LsmResources {
        cache_bytes: settings.cache_bytes,
        cache_bytes_max: config.cache_budget.block_cache,
        memtable_bytes_max: config.cache_budget.memtable,
        open_files_max: super::descriptors::table_files_max(),
        monitor: limiter.clone().map_or_default(|it| LsmMonitor::with_limiter(it)),
    };
    EngineSettings { keys: resources(), regions: resources(), ..*settings }
}
