//! The health checks of the machine: certificates, the clocks of its peers, and the
//! checklist for production.

mod certificates;
pub mod checklist;

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use parking_lot::Mutex;
use quorate_duties::{BackgroundTask, ClockOffset, clock_skew};
use quorate_etcd_api::{
    backend::Backend,
    examination::{CLOCK_QUESTION, listed_members, wall_clock_ms},
    metrics::Metrics,
};
use quorate_etcd_server::ServerConfig;
use quorate_tasks::{Runtime, Task};

use crate::extension::extensions;

/// The time between two comparisons with the peers' clocks.
const COMPARE_EVERY: Duration = Duration::from_secs(5);

/// Registers the checks that need no running member.
pub(crate) fn watch(metrics: &Arc<Metrics>, config: &ServerConfig) {
    metrics.watch_tls(config.client_tls.clone(), config.peer_tls.clone());
    let own = [("client", config.client_tls.clone()), ("peer", config.peer_tls.clone())];
    let own = own.into_iter().filter_map(|(port, tls)| Some((port, tls?)));
    let ports = own.chain(extensions().iter().flat_map(|it| it.watch_process(metrics, config)));
    certificates::watch(metrics, ports.collect());
}

/// Compares this member's wall clock with its peers'.
pub fn compare_clocks(
    runtime: &Runtime,
    backend: impl Backend,
    metrics: &Arc<Metrics>,
) -> anyhow::Result<Task> {
    let skew = Arc::new(Mutex::new(None));
    let (found, metrics) = (Arc::clone(&skew), Arc::clone(metrics));
    metrics.subsystems.register(BackgroundTask::new("peers' clocks", move |report| {
        report.check("clocks", found.lock().clone());
    }));
    let timer = runtime.clone();
    let compare = async move {
        loop {
            timer.sleep(COMPARE_EVERY).await;
            let clocks = read_clocks(&backend, &metrics).await;
            *skew.lock() = clock_skew(&clocks);
        }
    };
    runtime.spawn("clocks", compare).context("start a thread")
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
