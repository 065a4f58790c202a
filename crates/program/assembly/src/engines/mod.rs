//! Runs beside the log-structured engines, in every mode: scrubs their files and exports their
//! metrics.

mod metrics;
mod scrub;

use quorate_etcd_api::metrics::Metrics;
use quorate_etcd_member::{EngineSettings, ServerConfig};
use quorate_tasks::{Runtime, Task};

/// Registers the engines' metrics, and starts their scrub.
pub(super) fn watch(
    runtime: &Runtime,
    config: &ServerConfig,
    metrics: &Metrics,
) -> anyhow::Result<Option<Task>> {
    let EngineSettings { keys, regions, scrub_interval, .. } = &config.engine;
    let engines = [("keys", keys.monitor.clone()), ("regions", regions.monitor.clone())];
    // A member that could not be replaced runs on with its damage. More of it would stop it again.
    let scrubbed = engines.iter().skip(config.known_damage.is_some().into()).cloned().collect();
    metrics.registry.add_collector(move |page| metrics::write(page, &engines));
    scrub::start(runtime, scrubbed, *scrub_interval)
}
