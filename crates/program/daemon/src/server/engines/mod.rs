//! Runs beside the log-structured engines, in every mode: gives them their resources,
//! paces their compaction, scrubs their files and exports their metrics.

mod limiter;
mod metrics;
mod scrub;

use std::{num::NonZero, sync::Arc};

use quorate_etcd_api::metrics::Metrics;
use quorate_etcd_member::{EngineSettings, ServerConfig};
use quorate_lsm::{LsmMonitor, LsmResources};

use self::limiter::SleepingLimiter;
pub(super) use self::scrub::ScrubThread;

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

/// Registers the engines' metrics, and starts their scrub.
pub(super) fn watch(config: &ServerConfig, metrics: &Metrics) -> anyhow::Result<ScrubThread> {
    let EngineSettings { keys, regions, scrub_interval, .. } = &config.engine;
    let engines = [("keys", keys.monitor.clone()), ("regions", regions.monitor.clone())];
    // A member that could not be replaced runs on with its damage. More of it would stop it again.
    let scrubbed = engines.iter().skip(config.known_damage.is_some().into()).cloned().collect();
    metrics.registry.add_collector(move |page| metrics::write(page, &engines));
    ScrubThread::start(scrubbed, *scrub_interval)
}
