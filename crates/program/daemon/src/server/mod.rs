//! One server process: its signals, its sockets, and the threads that drive its consensus.
//!
//! `quorate-assembly` wires the features together, and lists their tasks, which get a thread each.
//!
//! | Thread | Owns | Waits for |
//! |---|---|---|
//! | `raft` | the node, the log | peers, clients, the disk, time |
//! | `raft-standby` | the node, while `raft` writes | the same |
//! | `apply` | the state machine | committed entries |
//! | `client-N` | connections of clients | requests, answers |
//! | `peer-*` | connections of members; a quick write or a small apply that a message causes | messages |
//! | `tasks` | the leader's timers | time |
//! | `accountant` | in accountable mode: the signing key, the journal | votes, statements, time, the disk |
//! | `clocks` | the comparison of clocks | time, peers |
//! | `backups` | backups on a schedule | time, the disk |
//! | `takeover` | the listeners of `--listen-takeover-urls` | time |
//! | `traces` | the connection to a collector | time, the collector |
//! | `hash`, `count`, `snapshot`, `chunks`, `discard`, `beside` | one background job | the disk, locks |

pub(crate) mod accountable;
mod announce;
mod backups;
pub(crate) mod bft;
pub(crate) mod bootstrap;
pub(crate) mod descriptors;
mod dialer;
mod directories;
mod engines;
mod joined;
mod metrics;
mod peers;
mod rebuild;
pub(crate) mod sd_notify;
mod shutdown;
mod system;
mod takeover;
mod vfs;

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc,
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context, ensure};
use quorate_assembly::Member;
use quorate_cli_common::{
    datadir::{JOINED_STORE_DIR, etcd_dir},
    logging,
};
use quorate_console::{Console, SettingInForce};
use quorate_etcd_api::{
    metrics::Metrics,
    serve::{self, Running},
};
use quorate_etcd_server::{Handle, LeaderTasks, Removed, ServerConfig, Started, TICK, identity};
use quorate_host::{
    ApplyThread, JobThreads, NeverYield, RaftThreads, RecoveredIdentity, is_damage,
};
use quorate_net::PeerListener;
use quorate_tasks::{Task, block_on};
use quorate_vfs::RealVfs;
use signal_hook::{
    consts::{SIGINT, SIGTERM, SIGUSR1},
    iterator::Signals,
};

use self::{
    accountable::Accounting,
    announce::{log_ready, log_settings, warn_if_breakable, warn_if_open_to_others},
    bootstrap::{join, replace},
    peers::{peer_counts::PeerCounts, sockets::PeerSockets},
};
use crate::{
    consensus::AccountKeys,
    demo,
    flags::TlsPlans,
    health,
    traces::{ExportOptions, Traces},
};

/// A shutdown step that takes longer is considered hung on its disk.
const STOP_STEP_MAX: Duration = Duration::from_secs(30);

/// An event for the main thread.
#[derive(Debug)]
enum ProcessEvent {
    /// SIGUSR1 saves a flight recording; the other signals stop the server.
    Signal(i32),
    /// A thread has failed, and the server must stop.
    Failed(anyhow::Error),
}

/// Runs a server until SIGTERM or SIGINT. SIGUSR1 saves a flight recording. With `join_urls`, it
/// runs a store that is not a member.
///
/// # Errors
/// The server cannot start, or fails. The message names the file, offset or value.
pub(crate) fn run(
    config: &ServerConfig,
    join_urls: &[String],
    tls: &TlsPlans,
    keys: Option<&AccountKeys>,
    console: Option<&[SettingInForce]>,
    export: &ExportOptions,
) -> anyhow::Result<()> {
    let data_dir = &config.data_dir;
    check_data_dir(data_dir)?;
    bft::refuse_directory(data_dir)?;
    log_settings(config);
    let (sender, events) = mpsc::channel();
    listen_for_signals(sender.clone())?;
    let config = &system::provide(config, tls)?;
    if !join_urls.is_empty() {
        warn_if_open_to_others(data_dir);
        return joined::run(config, join_urls, export, &sender, &events);
    }
    ensure!(
        !data_dir.join(JOINED_STORE_DIR).exists(),
        "{} holds a store that is not a member: start it with --tikv-join, or use another --data-dir",
        data_dir.display()
    );
    etcd_dir::take_over(data_dir, config.etcd_wal_dir.as_deref())?;
    warn_if_open_to_others(data_dir);
    let home = directories::arrange(data_dir, config.joins && config.tikv.is_enabled)?;
    let config = &ServerConfig { data_dir: home, ..config.clone() };
    // Before a join or a replacement asks the cluster for anything.
    quorate_assembly::check_directory(&(Arc::new(RealVfs) as _), config)?;
    let Ok(known_damage) = replace::resume_replacement(config, &events) else { return Ok(()) };
    let config = &ServerConfig { known_damage, ..config.clone() };
    let server = match Server::begin(config, keys, console, export, &sender) {
        Err(damage) if config.replaces_damaged && is_damage(&damage) => {
            if let Err(error) = replace::replace(config, &damage, &events) {
                if error.is::<replace::Interrupted>() {
                    return Ok(());
                }
                return Err(damage.context(format!("this member can't be replaced: {error:#}")));
            }
            // The old member's damage does not affect the new one.
            Server::begin(
                &ServerConfig { known_damage: None, ..config.clone() },
                keys,
                console,
                export,
                &sender,
            )?
        }
        begun => begun?,
    };
    loop {
        match events.recv().context("every thread has ended")? {
            ProcessEvent::Signal(SIGUSR1) => server.handle.keep_recording(),
            ProcessEvent::Signal(signal) => {
                tracing::info!(signal, "stopping");
                return shutdown::within(STOP_STEP_MAX, move |step| server.stop(step));
            }
            ProcessEvent::Failed(error) if error.is::<rebuild::RebuildOrdered>() => {
                tracing::warn!(%error, "stopping");
                let member = server.handle.membership().me;
                shutdown::within(STOP_STEP_MAX, move |step| server.stop(step))?;
                return Err(rebuild::restart(config, member));
            }
            ProcessEvent::Failed(error) if error.is::<Removed>() => {
                tracing::error!(%error, "stopping");
                shutdown::within(STOP_STEP_MAX, move |step| server.stop(step))?;
                let was_replaced = replace::was_replaced(config)?;
                ensure!(!was_replaced, "it was replaced: the next start runs as the new member");
                return Ok(());
            }
            ProcessEvent::Failed(error) => {
                if is_damage(&error) {
                    replace::note_end(config, server.handle.membership().me, &error);
                }
                return Err(error);
            }
        }
    }
}

/// Refuses a data directory that is a file.
pub(crate) fn check_data_dir(data_dir: &Path) -> anyhow::Result<()> {
    ensure!(
        data_dir.is_dir() || !data_dir.exists(),
        "--data-dir {} is not a directory",
        data_dir.display()
    );
    Ok(())
}

/// The running threads.
struct Server {
    handle: Handle,
    front: Running,
    takeover: Option<takeover::TakeoverListener>,
    member: Member,
    raft: [JoinHandle<()>; 2],
    accounting: Option<(Arc<Accounting>, JoinHandle<()>)>,
    apply: JoinHandle<()>,
    tasks: JoinHandle<()>,
    tasks_stop: Arc<AtomicBool>,
    clocks: Task,
    traces: Option<Traces>,
}

impl Server {
    fn begin(
        config: &ServerConfig,
        keys: Option<&AccountKeys>,
        console: Option<&[SettingInForce]>,
        export: &ExportOptions,
        exit: &mpsc::Sender<ProcessEvent>,
    ) -> anyhow::Result<Self> {
        let identity = if config.joins { join::identity(config)? } else { identity(config)? };
        // After the first start, the directory determines the identity, regardless of the flags.
        let kept = RecoveredIdentity::find(&(Arc::new(RealVfs) as _), &config.data_dir);
        logging::names::learn_own(kept.as_ref().map_or(&identity, |it| &it.identity), &config.name);
        try_addresses(config)?;
        keys.map_or(Ok(()), |_| accountable::verify_journal(&config.data_dir))?;
        let (metrics, peers) = (metrics::of_member(config), Arc::new(PeerSockets::default()));
        warn_if_breakable(config);
        let (process, traces) = system::start(config, Arc::clone(&metrics), &peers, export, exit)?;
        let (Started { handle, raft, log, apply, tasks }, ()) = process.open_member(
            identity,
            Arc::clone(&peers) as _,
            Arc::new(JobThreads),
            Arc::new(NeverYield),
            |_| Ok(()),
        )?;
        let clocks = health::compare_clocks(&process.ports.runtime, handle.clone(), &metrics)?;
        handle.declare_accountant(keys.is_some())?;
        let accounting = keys.map(|keys| Accounting::open(&handle, &metrics, keys)).transpose()?;
        let accounting = accounting.map(|accounting| {
            peers.divert_votes(Arc::clone(&accounting.inbox));
            let driven = Arc::clone(&accounting);
            spawn(exit, "accountant", move || driven.drive()).map(|thread| (accounting, thread))
        });
        let accounting = accounting.transpose()?;
        let threads = RaftThreads::new(raft, log, config.heartbeat_interval);
        let apply = ApplyThread::new(apply);
        // An accountable member's apply may wait for statements that the peers' readers bring.
        if keys.is_none() {
            threads.assist_with(Arc::clone(&apply));
        }
        let apply = spawn(exit, "apply", move || apply.drive())?;
        let second = Arc::clone(&threads);
        let raft = [
            spawn(exit, "raft", move || threads.drive())?,
            spawn(exit, "raft-standby", move || second.stand_by())?,
        ];
        let console = console.map(|settings| Console::open(&handle, &metrics, config, settings));
        let rebuild = rebuild::hook(config, exit.clone());
        let mut member = Member::start(process, &handle, console.clone(), rebuild)?;
        if let Some((console, (accounting, _))) = console.as_ref().zip(accounting.as_ref()) {
            console.attach_consensus(Arc::clone(accounting) as _);
        }
        let tasks_stop = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&tasks_stop);
        let (sockets, counters) = (Arc::clone(&peers), Arc::clone(&metrics));
        let tasks = spawn(exit, "tasks", move || {
            drive_tasks(tasks, &stop, &sockets, &counters, console.as_deref())
                .map_or(Ok(()), |removed| Err(removed.into()))
        })?;
        let admission = Arc::clone(member.admission());
        let answers =
            move |question: &[u8]| block_on(admission.answer(question)).unwrap_or_default();
        let store = member.regions().map(quorate_assembly::Regions::inbox);
        peers.open(config, &handle, store, answers).context("listen for peers")?;
        backups::begin(config, &handle, &metrics).context("use --backup-dir")?;
        let front = open_front(&member, traces.as_ref())?;
        let addresses = config.listen_takeover.clone();
        let takeover =
            takeover::TakeoverListener::start(handle.clone(), front.port(), addresses, &metrics);
        let takeover = takeover.context("use --listen-takeover-urls")?;
        member.open_store()?;
        // Readiness is announced only once the client listeners are open, which may be later.
        let me = handle.membership().me.0;
        let cluster = handle.membership().cluster_id;
        handle.announce_when_ready(move || log_ready(me, cluster));
        Ok(Self {
            handle,
            front,
            takeover,
            member,
            raft,
            accounting,
            apply,
            tasks,
            tasks_stop,
            clocks,
            traces,
        })
    }

    /// Archives first, which needs the client port. Then stops the clients, so that their calls can
    /// finish; then leadership; then the disk. Calls `step` with a description before each step.
    fn stop(mut self, step: &dyn Fn(&'static str)) {
        step("archive the last changes");
        let mut clean = block_on(self.member.archive_last_moment()).is_ok();
        drop(self.clocks);
        self.member.stop_observing();
        step("answer the clients' open calls");
        if let Some(takeover) = self.takeover {
            takeover.stop();
        }
        self.front.stop();
        clean &= block_on(self.member.stop_features(step)).unwrap_or(false);
        self.tasks_stop.store(true, Relaxed);
        step("transfer leadership and close the log");
        self.handle.stop_raft();
        clean &= self.raft.into_iter().all(|thread| thread.join().is_ok());
        clean &= self.accounting.is_none_or(|(accounting, thread)| {
            accounting.stop();
            thread.join().is_ok()
        });
        step("make the state durable, which the log can replay");
        self.handle.stop_apply();
        clean &= self.apply.join().is_ok() && self.tasks.join().is_ok();
        clean &= block_on(self.member.finish()).is_ok();
        system::finish(clean, self.traces);
    }
}

/// Test-binds the configured addresses, because a first start stores them permanently.
fn try_addresses(config: &ServerConfig) -> anyhow::Result<()> {
    if config.data_dir.join("identity").exists() {
        return Ok(());
    }
    let peers = config.listen_peer.iter().map(|address| PeerListener::bind(address));
    let _peers = peers.collect::<Result<Vec<_>, _>>()?;
    serve::try_addresses(&[
        &config.listen_client,
        &config.listen_client_http,
        &config.listen_metrics,
    ])
    .context("listen for clients")
}

/// Runs the timers until `stop` is set or the member is removed.
fn drive_tasks(
    mut tasks: LeaderTasks,
    stop: &AtomicBool,
    sockets: &PeerSockets,
    metrics: &Metrics,
    console: Option<&Console>,
) -> Option<Removed> {
    let mut counts = PeerCounts::default();
    while !stop.load(Relaxed) {
        thread::park_timeout(TICK);
        sockets.count(&mut counts, metrics);
        tasks.tick();
        if let Some(console) = console {
            console.tick();
        }
        if let Some(removed) = tasks.removed() {
            return Some(removed);
        }
    }
    None
}

fn open_front(member: &Member, traces: Option<&Traces>) -> anyhow::Result<Running> {
    let mut config = system::client_port(member.process(), member.settings(), traces);
    config.services = member.services();
    let running = quorate_etcd_server::serve_clients(member.handle().clone(), &config)
        .context("listen for clients")?;
    demo::notify_parent();
    for address in &config.listen {
        tracing::info!(%address, "serving client traffic");
    }
    Ok(running)
}

/// Runs `work` on a thread of its own; its error or panic ends the server.
fn spawn(
    exit: &mpsc::Sender<ProcessEvent>,
    name: &'static str,
    work: impl FnOnce() -> anyhow::Result<()> + Send + 'static,
) -> anyhow::Result<JoinHandle<()>> {
    let exit = exit.clone();
    let guarded = move || {
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        let outcome = outcome.unwrap_or_else(|_| Err(anyhow::anyhow!("thread {name} panicked")));
        if let Err(error) = outcome {
            // The receiver is gone only if the process is already exiting.
            let _ = exit.send(ProcessEvent::Failed(error));
        }
    };
    thread::Builder::new().name(name.into()).spawn(guarded).context("start a thread")
}

fn listen_for_signals(exit: mpsc::Sender<ProcessEvent>) -> anyhow::Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGUSR1]).context("listen for signals")?;
    let wait = move || {
        for signal in signals.forever() {
            if exit.send(ProcessEvent::Signal(signal)).is_err() {
                return;
            }
        }
    };
    thread::Builder::new().name("signals".into()).spawn(wait).context("start a thread")?;
    Ok(())
}
