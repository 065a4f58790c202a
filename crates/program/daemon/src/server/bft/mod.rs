//! One server process with `--consensus bft`: the threads and sockets of a
//! `quorate-etcd-bft-server`.
//!
//! | Thread | Owns | Waits for |
//! |---|---|---|
//! | `bft` | the engine, the log, the state | peers, clients, the disk, time |
//! | `checkpoints` | the state's files | certified checkpoints |
//! | `removal` | inquiries at the peers while there is no leader | time, peers |
//! | `backups` | backups on a schedule | time, the disk |
//! | `client-N`, `peer-*` | connections | requests, messages |

mod founding;
mod peers;

use std::{
    path::Path,
    sync::{Arc, mpsc},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use quorate_cli_common::{
    datadir::{JOINED_STORE_DIR, holds_member},
    logging::names,
};
use quorate_console::BftConsole;
use quorate_etcd_api::{backend::Backend, serve::ServeConfig};
use quorate_etcd_bft_server::{
    BftDirectory, BftHandle, BftNode, BftOrigin, BftStop, serve_bft_clients,
};
use quorate_etcd_server::{Removed, ServerConfig, TICK};
use quorate_keys::signing::MemberKeys;
use signal_hook::consts::SIGUSR1;

use self::peers::BftSockets;
use super::{ProcessEvent, STOP_STEP_MAX, peers::peer_counts::PeerCounts, shutdown};
use crate::{demo, flags::Settings, tls::TlsPlan, traces::Traces};

const NO_ADVISER: &str = "--consensus bft has no adviser, since advisers trust their peers: look at \
                          `quorate ctl doctor` and at the console";

/// The pause between two inquiries whether this member has been removed.
const REMOVAL_PAUSE: Duration = Duration::from_secs(1);

/// Refuses the directory of a Byzantine-safe member, for a server of another mode.
pub(crate) fn refuse_directory(data_dir: &Path) -> Result<()> {
    ensure!(
        !data_dir.join(BftDirectory::FOLDER).exists(),
        "{} holds a member of --consensus bft, and a cluster's mode never changes",
        data_dir.display()
    );
    Ok(())
}

/// Runs a member until SIGTERM or SIGINT, or until it is removed.
pub(crate) fn run(settings: &Settings, keys: &MemberKeys, is_signed: bool) -> Result<()> {
    check(settings)?;
    super::log_settings(&settings.server);
    tracing::warn!("--consensus bft has not been audited");
    let (exit, events) = mpsc::channel();
    super::listen_for_signals(exit.clone())?;
    let open = |plan: &Option<TlsPlan>| plan.as_ref().map_or(Ok(None), TlsPlan::open);
    let client_tls = open(&settings.tls.client).context("set up TLS for clients")?;
    let peer_tls = open(&settings.tls.peer).context("set up TLS between members")?;
    let engine = super::engines::provide(&settings.server.engine);
    let config =
        &ServerConfig { engine, client_tls, peer_tls, ..super::space::fit_keys(&settings.server) };
    super::warn_if_open_to_others(&config.data_dir);
    if !config.peer_tls.as_ref().is_some_and(|tls| tls.requires_binding()) {
        tracing::warn!(
            "without peer TLS and --peer-require-bound-cert, a lying member can stop the cluster \
             by connecting under the others' ids"
        );
    }
    let Some((directory, origin)) = open_directory(config, keys, is_signed, &events)? else {
        return Ok(());
    };
    ensure!(
        origin.requires_signatures() || !is_signed,
        "--require-signed-requests counts only at the founding, and this cluster was founded \
         without it: drop the flag, and run `quorate ctl auth require-signatures`"
    );
    founding::forget_nonce(&config.data_dir)?;

    let (metrics, sockets) = (super::metrics::of_member(config), Arc::new(BftSockets::new(config)));
    super::warn_if_breakable(config);
    let _findings = crate::health::watch(&metrics, config)?;
    let (peers, counted) = (Arc::clone(&sockets), Arc::clone(&metrics));
    #[cfg(feature = "mutants")]
    let peers = Arc::new(quorate_etcd_bft_server::BftLiar::new(peers));
    let way = Arc::clone(&peers);
    let node = BftNode::start(config, keys.clone(), origin, directory, way, counted)?;
    let handle = node.handle();
    #[cfg(feature = "mutants")]
    if config.breaks.lies {
        peers.begin(&handle);
    }
    let identity = handle.identity();
    let _clocks = crate::health::compare_clocks(handle.clone(), &metrics)?;
    sockets.open(config, &handle).context("listen for peers")?;
    let _removal = watch_for_removal(&handle, &exit)?;
    super::backups::begin_bft(config, &handle, &metrics).context("use --backup-dir")?;
    let _scrub = super::engines::watch(config, &metrics)?;
    let _disk = super::space::DiskWatch::of_bft_member(config, &metrics, &handle)?;
    let traces = Traces::begin(config, &settings.traces, &metrics).context("set up tracing")?;
    let open = |shown| BftConsole::open(&handle, &metrics, config, shown);
    let console = settings.console.as_deref().map(open);
    let site = console.clone().map(|console| console as _);
    let serve_config = ServeConfig {
        listen: config.listen_client.clone(),
        listen_http: config.listen_client_http.clone(),
        listen_metrics: config.listen_metrics.clone(),
        threads: config.client_threads,
        tls: config.client_tls.clone(),
        settings: quorate_etcd_api::Settings {
            console: site,
            advice: Some(Arc::new(quorate_advice_runner::AbsentAdviser(NO_ADVISER))),
            ..super::settings(config, None, traces.as_ref())
        },
        metrics: Arc::clone(&metrics),
        ..ServeConfig::default()
    };
    let front = serve_bft_clients(handle.clone(), &serve_config).context("listen for clients")?;
    demo::notify_parent();
    let thread = super::spawn(&exit, "bft", move || match node.run()? {
        BftStop::Asked => Ok(()),
        BftStop::Removed => Err(Removed { member: identity.member_id }.into()),
    })?;

    let (mut counts, mut is_ready) = (PeerCounts::default(), false);
    loop {
        match events.recv_timeout(if is_ready { TICK } else { TICK / 10 }) {
            Ok(ProcessEvent::Signal(SIGUSR1)) => {
                tracing::warn!("--consensus bft has no flight recorder");
            }
            Ok(ProcessEvent::Signal(signal)) => break tracing::info!(signal, "stopping"),
            Ok(ProcessEvent::Failed(error)) if error.is::<Removed>() => {
                break tracing::error!(%error, "stopping");
            }
            Ok(ProcessEvent::Failed(error)) => return Err(error),
            Err(_) => {}
        }
        sockets.count(&mut counts, &metrics);
        names::learn(&handle.members());
        if let Some(console) = &console {
            console.tick();
        }
        if !is_ready && handle.catching_up().is_none() {
            is_ready = true;
            super::log_ready(identity.member_id, identity.cluster_id);
        }
    }
    shutdown::within(STOP_STEP_MAX, move |step| {
        step("answer the clients' open calls");
        front.stop();
        step("end the log");
        handle.stop();
        let clean = thread.join().is_ok();
        if let Some(traces) = traces {
            traces.flush();
        }
        tracing::info!(clean, "stopped");
    })
}

/// Ends the server if the member turns out to have missed its removal. The thread runs until the
/// result is dropped.
fn watch_for_removal(
    handle: &BftHandle,
    exit: &mpsc::Sender<ProcessEvent>,
) -> Result<mpsc::Sender<()>> {
    let (handle, (running, stop)) = (handle.clone(), mpsc::channel());
    super::spawn(exit, "removal", move || {
        while stop.recv_timeout(REMOVAL_PAUSE) == Err(mpsc::RecvTimeoutError::Timeout) {
            if handle.leaderless_for().is_some() && handle.ask_if_removed() {
                return Err(Removed { member: handle.identity().member_id }.into());
            }
        }
        Ok(())
    })?;
    Ok(running)
}

fn check(settings: &Settings) -> Result<()> {
    let data_dir = &settings.server.data_dir;
    ensure!(settings.join_urls.is_empty(), "--tikv-join is not served with --consensus bft");
    BftNode::check(&settings.server)?;
    let others = ["member", JOINED_STORE_DIR];
    if holds_member(data_dir) || others.iter().any(|name| data_dir.join(name).exists()) {
        bail!(
            "{} holds a member that runs Raft, and a cluster's mode never changes: --consensus bft \
             needs an empty directory, or one from `quorate snapshot restore --consensus bft`",
            data_dir.display()
        );
    }
    Ok(())
}

/// Returns `None` if the server is stopped while it waits for the other members.
fn open_directory(
    config: &ServerConfig,
    keys: &MemberKeys,
    is_signed: bool,
    events: &mpsc::Receiver<ProcessEvent>,
) -> Result<Option<(BftDirectory, BftOrigin)>> {
    let factor = super::space::shrink_factor(config, &config.data_dir);
    let open = || {
        BftDirectory::open_shrunk(
            super::disk(config),
            &config.data_dir,
            factor,
            &config.engine.keys,
        )
    };
    let mut found = None;
    if config.data_dir.join(BftDirectory::FOLDER).exists() {
        let directory = open()?;
        if let Some(origin) = BftOrigin::stored(&directory, keys)? {
            return Ok(Some((directory, origin)));
        }
        found = Some(directory);
    }
    let restored = found.as_ref().map_or(Ok(None), BftDirectory::restored)?;
    super::try_addresses(config)?;
    let Some(origin) = founding::find_origin(config, keys, restored, is_signed, events)? else {
        return Ok(None);
    };
    let mut directory = found.map_or_else(open, Ok)?;
    origin.store(&mut directory)?;
    Ok(Some((directory, origin)))
}
