//! The task that logs all findings, and the check of the process's own wall clock.

use std::{io, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate_duties::{
    BackgroundTask, ClockJumps, FindingChange, FindingChanges, HealthFinding, Severity,
};
use quorate_etcd_api::metrics::Metrics;
use quorate_tasks::{Runtime, Task};

use crate::Extension;

/// The interval between health checks for the log.
const EXAMINE_EVERY: Duration = Duration::from_secs(1);

/// Logs findings as they appear and clear.
pub(crate) fn watch(
    runtime: &Runtime,
    metrics: &Arc<Metrics>,
    extensions: Vec<&'static dyn Extension>,
) -> io::Result<Task> {
    let clock = runtime.clone();
    let began = clock.now();
    let jumps = Mutex::new(ClockJumps::default());
    let jump = move || {
        let mut jumps = jumps.lock();
        jumps.observe(clock.elapsed(began).as_millis().try_into().unwrap_or(0), clock.wall_ms())
    };
    // The first reading is the baseline for later ones.
    jump();
    metrics.subsystems.register(BackgroundTask::new("clock", move |it| it.check("clocks", jump())));
    let metrics = Arc::clone(metrics);
    let mut changes = FindingChanges::default();
    runtime.repeat("health", EXAMINE_EVERY, move || {
        let changed = Vec::from_iter(changes.observe(&metrics.subsystems.examine().findings));
        for extension in &extensions {
            extension.observe_findings(&metrics, &changed);
        }
        changed.into_iter().for_each(log);
    })
}

fn log(change: FindingChange) {
    match change {
        FindingChange::Cleared(code) => tracing::info!(code, "a finding has cleared"),
        FindingChange::Appeared(HealthFinding { code, severity: Severity::Note, what, remedy }) => {
            tracing::info!(code, severity = "note", what, remedy, "a finding has appeared");
        }
        FindingChange::Appeared(HealthFinding { code, severity, what, remedy }) => {
            tracing::warn!(
                code,
                severity = severity.name(),
                what,
                remedy,
                "a finding has appeared"
            );
        }
    }
}
