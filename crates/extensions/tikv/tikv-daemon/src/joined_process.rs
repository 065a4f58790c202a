//! The sockets and signals of a store that is not a member: `--tikv-join`.

use std::{collections::BTreeMap, sync::Arc};

use anyhow::{Context, ensure};
use quorate_cli_common::datadir::{holds_member, member_dir::MEMBER};
use quorate_etcd_server::ServerConfig;
use quorate_net::{PeerListener, Transport};
use quorate_rpc::{
    CallReporting, ClientTransport,
    server::{self, ListenConfig, Running},
};
use quorate_tasks::block_on;
use signal_hook::consts::SIGUSR1;

use quorate_daemon::{
    demo,
    flags::Settings,
    health::checklist,
    peers::sockets::{self, PeerSockets},
    server::{
        Launch, ProcessEvent, STOP_STEP_MAX, descriptors, sd_notify, shutdown, system,
        warn_if_open_to_others,
    },
    traces::Traces,
};

use crate::{JoinedPeer, JoinedStore, Retired};

/// Runs the store until a signal stops it.
///
/// # Errors
/// The store cannot start, or fails.
pub(crate) fn run(settings: &Settings) -> anyhow::Result<()> {
    let Launch { config, exit, events } = &Launch::begin(settings)?;
    warn_if_open_to_others(&config.data_dir);
    let listeners = config.listen_peer.iter().map(|address| PeerListener::bind(address));
    let listeners = listeners.collect::<Result<Vec<_>, _>>()?;
    let data_dir = &config.data_dir;
    let shown = data_dir.display();
    ensure!(
        !holds_member(data_dir) && !data_dir.join(MEMBER).exists(),
        "{shown} holds an etcd member: start it without --tikv-join, or use another --data-dir"
    );
    let sockets = Arc::new(PeerSockets::default());
    let (process, traces) = system::start(config, Arc::default(), &sockets, settings, exit)?;
    checklist::register(&process.metrics.subsystems, config, false);
    let mut store = match JoinedStore::open(process, settings.join_urls.clone(), sd_notify::ready) {
        Err(error) if error.is::<Retired>() => {
            tracing::warn!(reason = %error, "not starting");
            return Ok(());
        }
        opened => opened?,
    };
    let front = open_front(&store, traces.as_ref()).context("listen for clients")?;
    let config = config.clone();
    store.start(move |peer| connect(&config, listeners, peer).map(|it| sockets.set(it)))?;
    let outcome = loop {
        match events.recv().context("every thread has ended")? {
            ProcessEvent::Signal(SIGUSR1) => {}
            ProcessEvent::Signal(signal) => {
                tracing::info!(signal, "stopping");
                break Ok(());
            }
            ProcessEvent::Failed(error) if error.is::<Retired>() => {
                tracing::warn!(reason = %error, "stopping");
                break store.mark_retired();
            }
            ProcessEvent::Failed(error) => break Err(error),
        }
    };
    let stopped = shutdown::within(STOP_STEP_MAX, move |step| {
        step("answer the clients' open calls");
        front.stop();
        step("close the store of regions");
        system::finish(block_on(store.stop()).unwrap_or(false), traces);
    });
    outcome.and(stopped)
}

fn open_front(store: &JoinedStore, traces: Option<&Traces>) -> anyhow::Result<Running> {
    let config = &store.process().config;
    let mut limits = config.limits.transport();
    limits.connections_max = descriptors::connections_max(config);
    let reporting = CallReporting {
        slow_call: config.reporting.slow_request,
        tracer: traces.map(|traces| Arc::clone(&traces.tracer)),
        ..CallReporting::default()
    };
    let metrics = store.process().metrics.transport.clone();
    let transport =
        Arc::new(ClientTransport::divided_by(store.division(), limits, reporting, metrics));
    let listen = ListenConfig {
        listen: config.listen_client.clone(),
        listen_http: config.listen_client_http.clone(),
        listen_metrics: config.listen_metrics.clone(),
        threads: config.client_threads,
        tls: config.client_tls.clone(),
        before_sleep: quorate_daemon::allocator::trim_if_asked,
        ..ListenConfig::default()
    };
    let running = server::serve(&transport, store.services(), &listen)?;
    demo::notify_parent();
    Ok(running)
}

fn connect(
    config: &ServerConfig,
    listeners: Vec<PeerListener>,
    store: JoinedPeer,
) -> anyhow::Result<Transport> {
    let config = quorate_net::Config {
        me: store.node,
        cluster_id: store.cluster_id,
        peer_info: store.info,
        address: store.address.clone(),
        listen: Vec::new(),
        peers: BTreeMap::new(),
        tls: config.peer_tls.clone(),
        limits: sockets::limits(config),
    };
    let own = store.clone();
    let admits = move |peer, info| own.admits(peer, info);
    let own = store.clone();
    let take = move |from, event| own.take(from, event);
    let transport = Transport::start_on(listeners, config, admits, take)?;
    let own = store.clone();
    transport.deliver_within(move |deliver| own.deliver_within(&mut || _ = deliver()));
    transport.answer_stores(move |question: &[u8]| store.answer(question));
    Ok(transport)
}
