//! Gives the log-structured engines their share of the machine, and paces their compaction.

mod limiter;

use std::{num::NonZero, sync::Arc};

use quorate_etcd_member::EngineSettings;
use quorate_lsm::{LsmMonitor, LsmResources};

use self::limiter::SleepingLimiter;

/// `settings` with the resources of each engine.
pub(super) fn provide(settings: &EngineSettings) -> EngineSettings {
    let rate = NonZero::new(settings.compaction_bytes_per_second);
    let limiter = rate.map(|rate| Arc::new(SleepingLimiter::new(rate)));
    let resources = || LsmResources {
        cache_bytes: settings.cache_bytes,
        open_files_max: super::descriptors::table_files_max(),
        monitor: limiter.clone().map(|it| LsmMonitor::with_limiter(it)).unwrap_or_default(),
    };
    EngineSettings { keys: resources(), regions: resources(), ..*settings }
}
