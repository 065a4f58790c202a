//! Puts the assembly on this machine. Every kind of process starts and ends here.

use std::sync::{Arc, mpsc};

use anyhow::Context;
use quorate_assembly::{Ports, Process};
use quorate_etcd_api::{Settings, metrics::Metrics, serve::ServeConfig};
use quorate_etcd_server::ServerConfig;
use quorate_host::allocator;
use quorate_tasks::Runtime;
use quorate_vfs::{RealVfs, Vfs};

use super::{ProcessEvent, descriptors, engines, memory, vfs::no_fsync::UnsyncedVfs};
use crate::{
    extension::extensions,
    flags::{Settings as ProcessSettings, TlsPlans},
    health,
    peers::sockets::PeerSockets,
    tls::TlsPlan,
    traces::Traces,
};

/// `config` with its certificates, its budget of memory and the engines' resources.
pub(super) fn provide(config: &ServerConfig, tls: &TlsPlans) -> anyhow::Result<ServerConfig> {
    let open = |plan: &Option<TlsPlan>| plan.as_ref().map_or(Ok(None), TlsPlan::open);
    let client_tls = open(&tls.client).context("set up TLS for clients")?;
    let peer_tls = open(&tls.peer).context("set up TLS between members")?;
    let config = memory::fit(config);
    let engine = engines::provide(&config);
    Ok(ServerConfig { engine, client_tls, peer_tls, ..config })
}

/// Starts a process on the system's clock, threads, disk and sockets, and the export of its traces.
pub fn start(
    config: &ServerConfig,
    metrics: Arc<Metrics>,
    stores: &Arc<PeerSockets>,
    settings: &ProcessSettings,
    exit: &mpsc::Sender<ProcessEvent>,
) -> anyhow::Result<(Process, Option<Traces>)> {
    health::watch(&metrics, config, settings);
    let exit = exit.clone();
    let ports = Ports {
        runtime: Runtime::system(),
        data_vfs: settings.demo_disk.clone().unwrap_or_else(|| disk(config)),
        volumes: Arc::new(RealVfs),
        dialers: http::Extensions::new(),
        stores: Arc::clone(stores) as _,
        // The receiver is gone only if the process is already exiting.
        on_failure: Arc::new(move |error| _ = exit.send(ProcessEvent::Failed(error))),
    };
    let extensions = extensions().iter().map(|it| *it as _).collect();
    let process = Process::start(config, metrics, ports, extensions)?;
    let traces = Traces::begin(config, &settings.traces, &process.metrics);
    Ok((process, traces.context("set up distributed tracing")?))
}

/// The listeners of a member that serves etcd's API with `settings`.
pub fn client_port(
    process: &Process,
    mut settings: Settings,
    traces: Option<&Traces>,
) -> ServeConfig {
    let config = &process.config;
    settings.tracer = traces.map(|traces| Arc::clone(&traces.tracer));
    settings.limits.connections_max = descriptors::connections_max(config);
    ServeConfig {
        listen: config.listen_client.clone(),
        listen_http: config.listen_client_http.clone(),
        listen_metrics: config.listen_metrics.clone(),
        threads: config.client_threads,
        tls: config.client_tls.clone(),
        before_sleep: allocator::trim_if_asked,
        settings,
        metrics: Arc::clone(&process.metrics),
        ..ServeConfig::default()
    }
}

/// The last step of a stop.
pub fn finish(clean: bool, traces: Option<Traces>) {
    if let Some(traces) = traces {
        traces.flush();
    }
    tracing::info!(clean, "stopped");
}

fn disk(config: &ServerConfig) -> Arc<dyn Vfs> {
    #[cfg(feature = "mutants")]
    if config.breaks.power_cut || config.breaks.no_fsync {
        return Arc::new(super::vfs::power_cut::PowerCutVfs::new(!config.breaks.no_fsync));
    }
    if config.unsafe_no_fsync { Arc::new(UnsyncedVfs) } else { Arc::new(RealVfs) }
}
