//! One server process: its signals, its sockets, and the threads that drive its consensus.
//!
//! `quorate-assembly` wires the process together, and lists its tasks, which get a thread each.
//!
//! | Thread | Owns | Waits for |
//! |---|---|---|
//! | `raft` | the node, the log | peers, clients, the disk, time |
//! | `raft-standby` | the node, while `raft` writes | the same |
//! | `apply` | the state machine | committed entries |
//! | `client-N` | connections of clients | requests, answers |
//! | `peer-*` | connections of members; a quick write or a small apply that a message causes | messages |
//! | `tasks` | the leader's timers | time |
//! | `checks` | the checks of clocks, retention and protections | time, peers, the disk |
//! | `traces` | the connection to a collector | time, the collector |
//! | `hash`, `count`, `snapshot`, `chunks`, `discard`, `beside` | one background job | the disk, locks |

mod announce;
pub(crate) mod bootstrap;
pub mod descriptors;
mod directories;
mod engines;
mod memory;
pub mod metrics;
mod rebuild;
pub mod sd_notify;
pub mod shutdown;
pub mod system;
mod vfs;

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc,
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use quorate_assembly::{Member, StopStage};
use quorate_cli_common::{datadir::etcd_dir, logging};
use quorate_duties::Feature;
use quorate_etcd_api::{
    metrics::Metrics,
    serve::{self, Running},
};
use quorate_etcd_server::{
    Handle, LeaderTasks, Removed, ServerConfig, Started, TICK, identity, needs_replacement,
};
use quorate_host::{
    ApplyThread, JobThreads, NeverYield, OldCopy, RaftThreads, RecoveredIdentity, is_damage,
};
use quorate_net::PeerListener;
use quorate_tasks::{Runtime, Task, block_on};
use quorate_vfs::RealVfs;
use signal_hook::{
    consts::{SIGINT, SIGTERM, SIGUSR1},
    iterator::Signals,
};

pub use self::announce::{log_ready, warn_if_breakable, warn_if_open_to_others};
pub use self::memory::on_small_memory;
use self::{
    announce::log_settings,
    bootstrap::{join, replace},
};
pub use crate::event::ProcessEvent;
use crate::{
    demo,
    extension::{OpenedMember, absent_extensions, check_absent_files, extensions},
    flags::Settings,
    health,
    peers::{peer_counts::PeerCounts, sockets::PeerSockets},
    traces::Traces,
};

/// A shutdown step that takes longer is considered hung on its disk.
pub const STOP_STEP_MAX: Duration = Duration::from_secs(30);

/// The start that every kind of process has.
#[derive(Debug)]
pub struct Launch {
    /// The settings, with their certificates and the engines' resources.
    pub config: ServerConfig,
    /// The way for a thread to end the process.
    pub exit: mpsc::Sender<ProcessEvent>,
    /// Signals, and the failures of threads.
    pub events: mpsc::Receiver<ProcessEvent>,
}

impl Launch {
    /// Logs the settings, listens for signals, and reads the certificates.
    pub fn begin(settings: &Settings) -> anyhow::Result<Self> {
        log_settings(&settings.server);
        let (exit, events) = mpsc::channel();
        listen_for_signals(exit.clone())?;
        Ok(Self { config: system::provide(&settings.server, &settings.tls)?, exit, events })
    }
}

/// Runs a member with Raft until SIGTERM or SIGINT. SIGUSR1 saves a flight recording.
///
/// # Errors
/// The server cannot start, or fails. The message names the file, offset or value.
pub(crate) fn run(settings: &Settings) -> anyhow::Result<()> {
    let data_dir = &settings.server.data_dir;
    let Launch { config, exit: sender, events } = Launch::begin(settings)?;
    etcd_dir::take_over(data_dir, config.etcd_wal_dir.as_deref())?;
    warn_if_open_to_others(data_dir);
    let keeps_store = config.joins && config.features().has(Feature::Regions);
    let home = directories::arrange(data_dir, keeps_store)?;
    let config = &ServerConfig { data_dir: home, ..config };
    // Before a join or a replacement asks the cluster for anything.
    let disk = Arc::new(RealVfs) as _;
    extensions().iter().try_for_each(|it| it.check_directory(&disk, config))?;
    let Ok(known_damage) = replace::resume_replacement(config, &events) else { return Ok(()) };
    let config = &ServerConfig { known_damage, ..config.clone() };
    let server = match Server::begin(config, settings, &sender) {
        Err(damage) if config.replaces_damaged && needs_replacement(&damage) => {
            if let Err(error) = replace::replace(config, &damage, &events) {
                if error.is::<replace::Interrupted>() {
                    return Ok(());
                }
                return Err(damage.context(format!(
                    "this member can't be replaced: {error:#}. If no other member has its data, \
                     save what is left with `quorate backup save DIR --data-dir DATA-DIR \
                     --allow-incomplete`"
                )));
            }
            // The old member's damage does not affect the new one.
            Server::begin(
                &ServerConfig { known_damage: None, ..config.clone() },
                settings,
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
            ProcessEvent::Failed(error) if error.is::<OldCopy>() => {
                return Err(rebuild::leave_old_copy(config, server.handle.membership().me, error));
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

/// Refuses a data directory that is a file, or that needs an absent extension.
pub(crate) fn check_data_dir(data_dir: &Path) -> anyhow::Result<()> {
    ensure!(
        data_dir.is_dir() || !data_dir.exists(),
        "--data-dir {} is not a directory",
        data_dir.display()
    );
    check_absent_files(absent_extensions(), data_dir)
}

/// The running threads.
struct Server {
    handle: Handle,
    front: Running,
    member: Member,
    raft: [JoinHandle<()>; 2],
    apply: JoinHandle<()>,
    tasks: JoinHandle<()>,
    tasks_stop: Arc<AtomicBool>,
    checks: Task,
    traces: Option<Traces>,
}

impl Server {
    fn begin(
        config: &ServerConfig,
        settings: &Settings,
        exit: &mpsc::Sender<ProcessEvent>,
    ) -> anyhow::Result<Self> {
        let identity = if config.joins { join::identity(config)? } else { identity(config)? };
        // After the first start, the directory determines the identity, regardless of the flags.
        let kept = RecoveredIdentity::find(&(Arc::new(RealVfs) as _), &config.data_dir);
        logging::names::learn_own(kept.as_ref().map_or(&identity, |it| &it.identity), &config.name);
        try_addresses(config)?;
        let metrics = metrics::of_member(config);
        let peers = Arc::new(PeerSockets::default());
        warn_if_breakable(config);
        let (process, traces) =
            system::start(config, Arc::clone(&metrics), &peers, settings, exit)?;
        let (Started { handle, raft, log, apply, tasks }, ()) = process.open_member(
            identity,
            Arc::clone(&peers) as _,
            Arc::new(JobThreads),
            Arc::new(NeverYield),
            |_| Ok(()),
        )?;
        let checks =
            health::watch_member(&process.ports.runtime, handle.clone(), &metrics, settings)?;
        let mut opened = OpenedMember {
            settings,
            process: &process,
            handle: &handle,
            peers: &peers,
            exit,
            parts: Vec::new(),
        };
        extensions().iter().try_for_each(|it| it.before_consensus(&mut opened))?;
        let parts = opened.parts;
        let threads = RaftThreads::new(raft, log, config.heartbeat_interval);
        let apply = ApplyThread::new(apply);
        // With an interceptor, the apply may wait for messages that the peers' readers bring.
        if !peers.is_intercepted() {
            threads.apply_inline(Arc::clone(&apply));
        }
        let apply = spawn(exit, "apply", move || apply.drive())?;
        let second = Arc::clone(&threads);
        let raft = [
            spawn(exit, "raft", move || threads.drive())?,
            spawn(exit, "raft-standby", move || second.run_fallback())?,
        ];
        let mut member = Member::start(process, &handle, rebuild::hook(config, exit.clone()))?;
        for part in parts {
            member.add_part(part);
        }
        extensions().iter().try_for_each(|it| it.before_ports(&mut member, settings))?;
        let tickers = member.attachments.tickers.clone();
        let tasks_stop = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&tasks_stop);
        let runtime = member.process.ports.runtime.clone();
        let sockets = Arc::clone(&peers);
        let counters = Arc::clone(&metrics);
        let mut links = directories::RollbackLinks::new(&settings.server.data_dir, handle.clone());
        links.tick();
        let starting = handle.clone();
        let failures = exit.clone();
        let tasks = spawn(exit, "tasks", move || {
            let tick = || {
                if let Some(refusal) = starting.unmet_auth_requirement() {
                    // The receiver is gone only if the process is already exiting.
                    let _ = failures.send(ProcessEvent::Failed(anyhow::Error::msg(refusal)));
                }
                links.tick();
                for tick in &tickers {
                    tick();
                }
            };
            drive_tasks(tasks, &runtime, &stop, &sockets, &counters, tick)
                .map_or(Ok(()), |removed| Err(removed.into()))
        })?;
        let store = member.store_inbox.clone();
        peers
            .open(config, &handle, store, member.store_answers.clone())
            .context("listen for peers")?;
        let front = open_front(&member, traces.as_ref())?;
        let port = front.port();
        extensions().iter().try_for_each(|it| it.after_ports(&mut member, &port))?;
        member.open()?;
        // Readiness is announced only once the client listeners are open, which may be later.
        let me = handle.membership().me.0;
        let cluster = handle.membership().cluster_id;
        handle.announce_when_ready(move || log_ready(me, cluster));
        Ok(Self { handle, front, member, raft, apply, tasks, tasks_stop, checks, traces })
    }

    /// Stops the clients first, so that their calls can finish; then leadership; then the disk.
    /// Calls `step` with a description before each step.
    fn stop(mut self, step: &dyn Fn(&'static str)) {
        self.handle.host().idleness.note_work();
        let mut stop_parts = |stage| block_on(self.member.stop(stage, step)).unwrap_or(false);
        let mut clean = stop_parts(StopStage::Serving);
        drop(self.checks);
        step("answer the clients' open calls");
        clean &= stop_parts(StopStage::ClosingPort);
        self.front.stop();
        clean &= stop_parts(StopStage::PortClosed);
        self.tasks_stop.store(true, Relaxed);
        self.handle.host().idleness.note_work();
        step("transfer leadership and close the log");
        self.handle.stop_raft();
        clean &= self.raft.into_iter().all(|thread| thread.join().is_ok());
        clean &= stop_parts(StopStage::ConsensusStopped);
        step("make the state durable, which the log can replay");
        self.handle.stop_apply();
        clean &= self.apply.join().is_ok() && self.tasks.join().is_ok();
        clean &= stop_parts(StopStage::Ended);
        drop(self.member);
        system::finish(clean, self.traces);
    }
}

/// Test-binds the configured addresses, because a first start stores them permanently.
pub fn try_addresses(config: &ServerConfig) -> anyhow::Result<()> {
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
    runtime: &Runtime,
    stop: &AtomicBool,
    sockets: &PeerSockets,
    metrics: &Metrics,
    mut tick: impl FnMut(),
) -> Option<Removed> {
    let mut counts = PeerCounts::default();
    while !stop.load(Relaxed) {
        if !tasks.is_idle() || block_on(runtime.rest(TICK)).is_err() {
            wait_for_tick(&mut tasks);
        }
        sockets.count(&mut counts, metrics);
        tasks.tick();
        tick();
        if let Some(removed) = tasks.removed() {
            return Some(removed);
        }
    }
    None
}

/// Waits for one [`TICK`], and meanwhile works off a backlog of leases.
fn wait_for_tick(tasks: &mut LeaderTasks) {
    let begun = Instant::now();
    while let Some(pause) = tasks.next_lease_step().filter(|it| begun.elapsed() + *it < TICK) {
        thread::sleep(pause);
        tasks.step_leases();
    }
    thread::park_timeout(TICK.saturating_sub(begun.elapsed()));
}

fn open_front(member: &Member, traces: Option<&Traces>) -> anyhow::Result<Running> {
    let mut config = system::client_port(&member.process, member.settings(), traces);
    config.services.clone_from(&member.attachments.services);
    let running = quorate_etcd_server::serve_clients(member.handle.clone(), &config)
        .context("listen for clients")?;
    demo::notify_parent();
    for address in &config.listen {
        tracing::info!(%address, "serving client traffic");
    }
    Ok(running)
}

/// Runs `work` on a thread of its own; its error or panic ends the server.
pub fn spawn(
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
