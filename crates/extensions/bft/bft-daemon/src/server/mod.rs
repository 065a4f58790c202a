//! One server process with `--consensus bft`: the threads and sockets of a
//! `quorate-etcd-bft-server`.
//!
//! | Thread | Owns | Waits for |
//! |---|---|---|
//! | `bft` | the engine, the log, the state | peers, clients, the disk, time |
//! | `checkpoints` | the state's files | certified checkpoints |
//! | `removal` | inquiries at the peers while there is no leader | time, peers |
//! | `client-N`, `peer-*` | connections | requests, messages |

mod bootstrap;
mod peers;

use std::{
    path::Path,
    sync::{Arc, mpsc},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use quorate_assembly::{Attachments, Process};
use quorate_cli_common::{
    datadir::{JOINED_STORE_DIR, holds_member},
    logging::names,
};
use quorate_etcd_api::backend::Backend;
use quorate_etcd_bft_server::{
    BftDirectory, BftHandle, BftNode, BftOrigin, BftStop, serve_bft_clients,
};
use quorate_etcd_server::{Removed, TICK};
use quorate_keys::signing::MemberKeys;
use signal_hook::consts::SIGUSR1;

use self::peers::BftSockets;
use quorate_daemon::{
    OtherMember, demo, extensions,
    flags::Settings,
    health,
    peers::peer_counts::PeerCounts,
    server::{self, Launch, ProcessEvent, STOP_STEP_MAX, shutdown, system},
};

use crate::disk;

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
    let Launch { config, exit, events } = Launch::begin(settings)?;
    tracing::warn!("--consensus bft has not been audited");
    let metrics = server::metrics::of_member(&config);
    let no_stores = Arc::default();
    let (mut process, traces) =
        system::start(&config, Arc::clone(&metrics), &no_stores, settings, &exit)?;
    let config = &process.config.clone();
    server::warn_if_open_to_others(&config.data_dir);
    if !config.peer_tls.as_ref().is_some_and(|tls| tls.requires_binding()) {
        tracing::warn!(
            "without peer TLS and --peer-require-bound-cert, a lying member can stop the cluster \
             by connecting under the others' ids"
        );
    }
    let Some((directory, origin)) = open_directory(&process, keys, is_signed, &events)? else {
        return Ok(());
    };
    ensure!(
        origin.requires_signatures() || !is_signed,
        "--require-signed-requests takes effect only at bootstrap, and this cluster was \
         bootstrapped without it: drop the flag, and run `quorate ctl auth require-signatures`"
    );
    ensure!(
        origin.requires_signatures() || !directory.inherits_signatures()?,
        "0.2.0 bootstrapped this cluster without the signatures that its backup required: save a \
         backup, then restore it and start all initial members with this release"
    );
    bootstrap::forget_nonce(&config.data_dir)?;

    let sockets = Arc::new(BftSockets::new(config));
    server::warn_if_breakable(config);
    let peers = Arc::clone(&sockets);
    let counted = Arc::clone(&metrics);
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
    let _checks = health::watch_member(&process.ports.runtime, handle.clone(), &metrics, settings)?;
    sockets.open(config, &handle).context("listen for peers")?;
    let _removal = watch_for_removal(&handle, &exit)?;
    disk::watch(&mut process, &handle)?;
    process.age_caches(handle.clone());
    let mut member = OtherMember {
        process: &process,
        handle: &handle,
        settings,
        attachments: Attachments::default(),
    };
    extensions().iter().try_for_each(|it| it.join_other_mode(&mut member))?;
    let mut attachments = member.attachments;
    crate::console::attach(&process, &handle, &mut attachments);
    let api = process.settings(&attachments);
    let serve_config = system::client_port(&process, api, traces.as_ref());
    let front = serve_bft_clients(handle.clone(), &serve_config).context("listen for clients")?;
    demo::notify_parent();
    let thread = server::spawn(&exit, "bft", move || match node.run()? {
        BftStop::Asked => Ok(()),
        BftStop::Removed => Err(Removed { member: identity.member_id }.into()),
    })?;

    let mut counts = PeerCounts::default();
    let mut is_ready = false;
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
        for tick in &attachments.tickers {
            tick();
        }
        if !is_ready && handle.catching_up().is_none() {
            is_ready = true;
            server::log_ready(identity.member_id, identity.cluster_id);
        }
    }
    shutdown::within(STOP_STEP_MAX, move |step| {
        step("answer the clients' open calls");
        front.stop();
        step("end the log");
        handle.stop();
        system::finish(thread.join().is_ok(), traces);
    })
}

/// Ends the server if the member turns out to have missed its removal. The thread runs until the
/// result is dropped.
fn watch_for_removal(
    handle: &BftHandle,
    exit: &mpsc::Sender<ProcessEvent>,
) -> Result<mpsc::Sender<()>> {
    let handle = handle.clone();
    let (running, stop) = mpsc::channel();
    server::spawn(exit, "removal", move || {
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
    BftNode::check(&settings.server)?;
    let others = ["member", JOINED_STORE_DIR];
    if holds_member(data_dir) || others.iter().any(|name| data_dir.join(name).exists()) {
        bail!(
            "{} holds a member that runs Raft, and a cluster's mode never changes: --consensus bft \
             needs an empty directory, or one from `quorate backup restore --consensus bft`",
            data_dir.display()
        );
    }
    Ok(())
}

/// Returns `None` if the server is stopped while it waits for the other members.
fn open_directory(
    process: &Process,
    keys: &MemberKeys,
    is_signed: bool,
    events: &mpsc::Receiver<ProcessEvent>,
) -> Result<Option<(BftDirectory, BftOrigin)>> {
    let config = &process.config;
    let open = || disk::open_directory(process);
    let mut found = None;
    if config.data_dir.join(BftDirectory::FOLDER).exists() {
        let directory = open()?;
        if let Some(origin) = BftOrigin::stored(&directory, keys)? {
            return Ok(Some((directory, origin)));
        }
        found = Some(directory);
    }
    let restored = found.as_ref().map_or(Ok(None), BftDirectory::restored)?;
    server::try_addresses(config)?;
    // Release 0.2.0 ignores inherited protections, but obeys the genesis.
    let inherits = found.as_ref().map_or(Ok(false), BftDirectory::inherits_signatures)?;
    let is_signed = is_signed || inherits;
    let Some(origin) = bootstrap::find_origin(config, keys, restored, is_signed, events)? else {
        return Ok(None);
    };
    let mut directory = found.map_or_else(open, Ok)?;
    origin.store(&mut directory)?;
    Ok(Some((directory, origin)))
}
