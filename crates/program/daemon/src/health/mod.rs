//! The health checks of the process: certificates, the clocks of its peers, protections, the
//! retention, and the checklist for production.

mod certificates;
pub mod checklist;
mod protections;
mod retention;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::Context;
use parking_lot::Mutex;
use quorate_duties::{BackgroundTask, ClockOffset, Feature, HealthFinding, clock_skew};
use quorate_etcd_api::{
    backend::{Backend, layers::BackendLayers},
    examination::{CLOCK_QUESTION, listed_members},
    metrics::Metrics,
};
use quorate_etcd_server::ServerConfig;
use quorate_host::wall_clock_ms;
use quorate_tasks::{Runtime, Task};

use self::retention::RetentionMonitor;
use crate::{
    extension::{extension_codes, extensions},
    flags::Settings,
};

/// The time between two checks of a member's state.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The checks between two comparisons with the peers' clocks.
const CHECKS_PER_COMPARISON: usize = 5;

/// Registers the checks that need no running member.
pub(crate) fn watch(metrics: &Arc<Metrics>, config: &ServerConfig, settings: &Settings) {
    metrics.subsystems.set_extension_codes(extension_codes().collect());
    metrics.subsystems.set_uniform_flags(protections::uniform_flags(settings));
    metrics.watch_tls(config.client_tls.clone(), config.peer_tls.clone());
    let own = [("client", config.client_tls.clone()), ("peer", config.peer_tls.clone())];
    let own = own.into_iter().filter_map(|(port, tls)| Some((port, tls?)));
    let ports = own.chain(extensions().iter().flat_map(|it| it.watch_process(metrics, config)));
    certificates::watch(metrics, ports.collect());
}

/// Starts the checks that wait for peers or the disk, in any mode of consensus.
pub fn watch_member(
    runtime: &Runtime,
    backend: impl Backend,
    metrics: &Arc<Metrics>,
    settings: &Settings,
) -> anyhow::Result<Task> {
    let latest = Arc::new(Mutex::new(<[Option<HealthFinding>; 3]>::default()));
    let found = Arc::clone(&latest);
    let inherited = protections::of_other_modes(&backend.reader(), settings.consensus);
    let is_protected = Arc::new(AtomicBool::new(false));
    let protects = Arc::clone(&is_protected);
    metrics.subsystems.register(BackgroundTask::new("member's checks", move |report| {
        // The key space was registered earlier, so its findings are there.
        if protects.load(Relaxed) {
            retention::name_the_protection(&mut report.findings);
        }
        let [skew, cut, open] = found.lock().clone();
        report.check("clocks", skew);
        report.check("retention", cut);
        report.check("promised protections", inherited.iter().cloned().chain(open));
    }));
    let metrics = Arc::clone(metrics);
    let timer = runtime.clone();
    let has_initial_auth = settings.server.has_initial_auth;
    let mut retention = RetentionMonitor::new(settings.server.features().has(Feature::Archive));
    let checks = async move {
        let mut skew = None;
        loop {
            for _ in 0..CHECKS_PER_COMPARISON {
                let protected = backend.layers().and_then(BackendLayers::protected_retention);
                is_protected.store(protected.is_some_and(|it| !it.is_off()), Relaxed);
                let in_force = metrics.subsystems.settings();
                let cut = retention.observe(&backend, &in_force, wall_clock_ms()).await;
                let open = protections::of_initial_auth(&backend).filter(|_| has_initial_auth);
                *latest.lock() = [skew.clone(), cut, open];
                timer.rest(CHECK_EVERY).await;
            }
            skew = clock_skew(&read_clocks(&backend, &metrics).await);
        }
    };
    runtime.spawn("checks", checks).context("start a thread")
}

async fn read_clocks(backend: &impl Backend, metrics: &Metrics) -> Vec<(String, ClockOffset)> {
    let peers = metrics.peers();
    let mut clocks = Vec::new();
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
