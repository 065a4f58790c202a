//! Assembles the metrics of a member.

use std::sync::Arc;

use quorate_etcd_api::metrics::{Gauge, Labelled, Metrics, families};
use quorate_etcd_member::ServerConfig;
use quorate_etcd_server::RaftMetrics;

use crate::{extension::extensions, health::checklist, traces::TraceMetrics};

families! {
    /// The families that describe the build.
    struct BuildMetrics {
        /// Whether this is a test build that can inject bugs: 1 or 0.
        "quorate_breakable" breakable: Gauge;
        /// 1 for the running version of Quorate, with its build id.
        "quorate_build_info" build: Labelled<Gauge, 1> = Labelled::new(["version"], Gauge::default);
    }
}

/// The metrics of a new member. Groups of features that are off are registered too, so that
/// dashboards and alerts find the same families on every member.
pub fn of_member(config: &ServerConfig) -> Arc<Metrics> {
    let metrics = Arc::new(Metrics::default());
    *metrics.evidence.lock() = config.reporting.evidence;
    checklist::register(&metrics.subsystems, config, true);
    let registry = &metrics.registry;
    let build = registry.group::<BuildMetrics>();
    build.breakable.set(cfg!(feature = "mutants").into());
    build.build.feed([&config.build], |gauge| gauge.set(1));
    for extension in extensions() {
        extension.register_metrics(&metrics);
    }
    registry.group::<TraceMetrics>();
    registry.group::<RaftMetrics>();
    metrics
}
