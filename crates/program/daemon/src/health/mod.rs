//! The health checks that every server process has, and the thread that logs all findings.

mod certificates;

use std::{
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use anyhow::Context;
use parking_lot::Mutex;
use quorate_console::EventLog;
use quorate_duties::{
    BackgroundTask, ClockJumps, ClockOffset, FindingChange, FindingChanges, HealthFinding,
    Severity, clock_skew,
};
use quorate_etcd_api::{
    backend::Backend,
    examination::{CLOCK_QUESTION, listed_members, wall_clock_ms},
    metrics::Metrics,
};
use quorate_etcd_server::ServerConfig;

/// The interval between health checks for the log.
const EXAMINE_EVERY: Duration = Duration::from_secs(1);
/// The time between two comparisons with the peers' clocks.
const COMPARE_EVERY: Duration = Duration::from_secs(5);

/// Keeps a thread of this module running.
#[derive(Debug)]
pub(crate) struct HealthThread {
    _running: mpsc::Sender<()>,
}

/// Registers the checks that need no running member, and logs findings as they appear and clear.
pub(crate) fn watch(metrics: &Arc<Metrics>, config: &ServerConfig) -> anyhow::Result<HealthThread> {
    metrics.watch_tls(config.client_tls.clone(), config.peer_tls.clone());
    crate::quantum::watch(metrics, config);
    let ports = [
        ("client", config.client_tls.clone()),
        ("peer", config.peer_tls.clone()),
        ("uplink", config.uplink.as_ref().and_then(|uplink| uplink.tls.clone())),
        ("kme", crate::quantum::kme_tls()),
    ];
    let ports = ports.into_iter().filter_map(|(port, tls)| Some((port, tls?)));
    certificates::watch(metrics, ports.collect());
    let (began, jumps) = (Instant::now(), Mutex::new(ClockJumps::default()));
    let jump = move || {
        let mut jumps = jumps.lock();
        jumps.observe(began.elapsed().as_millis().try_into().unwrap_or(0), wall_clock_ms())
    };
    // The first reading is the baseline for later ones.
    jump();
    metrics.subsystems.register(BackgroundTask::new("clock", move |it| it.check("clocks", jump())));
    let (metrics, mut changes) = (Arc::clone(metrics), FindingChanges::default());
    let events = EventLog::of(&metrics);
    repeat("health", EXAMINE_EVERY, move || {
        for change in changes.observe(&metrics.subsystems.examine().findings) {
            events.note_finding(&change);
            log(change);
        }
        events.note_backups(&metrics);
    })
}

/// Compares this member's wall clock with its peers'.
pub(crate) fn compare_clocks(
    backend: impl Backend,
    metrics: &Arc<Metrics>,
) -> anyhow::Result<HealthThread> {
    let skew = Arc::new(Mutex::new(None));
    let (found, metrics) = (Arc::clone(&skew), Arc::clone(metrics));
    metrics.subsystems.register(BackgroundTask::new("peers' clocks", move |report| {
        report.check("clocks", found.lock().clone());
    }));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    repeat("clocks", COMPARE_EVERY, move || {
        let clocks = runtime.block_on(read_clocks(&backend, &metrics));
        *skew.lock() = clock_skew(&clocks);
    })
}

async fn read_clocks(backend: &impl Backend, metrics: &Metrics) -> Vec<(String, ClockOffset)> {
    let (peers, mut clocks) = (metrics.peers(), Vec::new());
    for member in listed_members(&backend.members()) {
        if member.id == backend.identity().member_id {
            clocks.push((member.name, ClockOffset::default()));
        } else if peers.iter().any(|(id, peer)| *id == member.id && peer.active.get() > 0) {
            let sent_ms = wall_clock_ms();
            let answer = backend.examine_peer(member.id, CLOCK_QUESTION).await;
            let theirs = answer.and_then(|it| Some(u64::from_be_bytes((*it).try_into().ok()?)));
            let offset = theirs.map(|it| ClockOffset::measured(sent_ms, it, wall_clock_ms()));
            clocks.extend(offset.map(|offset| (member.name, offset)));
        }
    }
    clocks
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

fn repeat(
    name: &str,
    pause: Duration,
    mut work: impl FnMut() + Send + 'static,
) -> anyhow::Result<HealthThread> {
    let (running, stop) = mpsc::channel();
    let repeated = move || {
        while stop.recv_timeout(pause) == Err(mpsc::RecvTimeoutError::Timeout) {
            work();
        }
    };
    thread::Builder::new().name(name.into()).spawn(repeated).context("start a thread")?;
    Ok(HealthThread { _running: running })
}
