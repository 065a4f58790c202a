//! One server process: the threads that drive a `quorate-etcd-server`, and its sockets.
//!
//! | Thread | Owns | Waits for |
//! |---|---|---|
//! | `raft` | the node, the log | peers, clients, the disk, time |
//! | `raft-standby` | the node, during a slow disk write | the same |
//! | `apply` | the state machine | committed entries |
//! | `client-N` | connections of clients | requests, answers |
//! | `peer-*` | connections of members | messages |
//! | `tasks` | the leader's timers | time |
//! | `tikv`, `store*` | with `--tikv`: placement's and TiKV's timers; the store | time; peers, clients, the disk |
//! | `accountant` | in accountable mode: the signing key, the journal | votes, statements, time, the disk |
//! | `names` | the log's names of members | time, the disk |
//! | `directories` | the data that is set aside | time, the disk |
//! | `advice`, `advice-files` | the adviser; its files | time, peers; the disk |
//! | `health`, `clocks` | the log of findings; the comparison of clocks | time; peers |
//! | `disk` | the measurements of free space, and their alarm | time, the disk |
//! | `scrub` | its position in the table files | time, the disk |
//! | `backups` | backups on a schedule | time, the disk |
//! | `archive*` | the continuous backup | time, its target |
//! | `sites` | a site's connection to its parent; a parent's terms | time, the parent |
//! | `standby` | a standby's connections to its source | time, the source |
//! | `takeover` | the listeners of `--listen-takeover-urls` | time |
//! | `traces` | the connection to a collector | time, the collector |
//! | `hash`, `count`, `snapshot`, `chunks`, `discard`, `beside` | one background job | the disk, locks |

pub(crate) mod accountable;
mod announce;
mod archive;
mod backups;
pub(crate) mod bft;
pub(crate) mod bootstrap;
pub(crate) mod descriptors;
mod directories;
mod engines;
mod metrics;
mod peers;
mod rebuild;
pub(crate) mod sd_notify;
mod shutdown;
mod space;
mod takeover;
mod tikv;
mod vfs;

use std::{
    collections::hash_map::RandomState,
    hash::{BuildHasher, Hasher},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc,
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context, ensure};
use quorate_advice_runner::MemberAdviser;
use quorate_cli_common::{
    datadir::{JOINED_STORE_DIR, etcd_dir},
    logging,
};
use quorate_console::{Console, SettingInForce};
use quorate_etcd_api::{
    Settings,
    metrics::Metrics,
    serve::{self, Running, ServeConfig},
};
use quorate_etcd_server::{
    ApplyLoop, Handle, LeaderTasks, Removed, ServerConfig, Started, TICK, identity, start,
};
use quorate_etcd_standby::StandbyDriver;
use quorate_host::{Clock, Env, JobThreads, NeverYield, RaftThreads, RecoveredIdentity, is_damage};
use quorate_net::PeerListener;
use quorate_vfs::{RealVfs, Vfs};
use signal_hook::{
    consts::{SIGINT, SIGTERM, SIGUSR1},
    iterator::Signals,
};

use self::{
    accountable::Accounting,
    announce::{log_ready, log_settings, warn_if_breakable, warn_if_open_to_others},
    bootstrap::{join, replace},
    directories::Directories,
    peers::{member_names, peer_counts::PeerCounts, peer_hints, sockets::PeerSockets},
    tikv::{StoreAdmission, Tikv},
    vfs::no_fsync::UnsyncedVfs,
};
use crate::{
    consensus::AccountKeys,
    demo,
    flags::TlsPlans,
    health,
    tls::TlsPlan,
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
    ensure!(
        data_dir.is_dir() || !data_dir.exists(),
        "--data-dir {} is not a directory",
        data_dir.display()
    );
    bft::refuse_directory(data_dir)?;
    log_settings(config);
    let (sender, events) = mpsc::channel();
    listen_for_signals(sender.clone())?;
    let open = |plan: &Option<TlsPlan>| plan.as_ref().map_or(Ok(None), TlsPlan::open);
    let client_tls = open(&tls.client).context("set up TLS for clients")?;
    let peer_tls = open(&tls.peer).context("set up TLS between members")?;
    let engine = engines::provide(&config.engine);
    let config = &ServerConfig { engine, client_tls, peer_tls, ..config.clone() };
    if !join_urls.is_empty() {
        warn_if_open_to_others(data_dir);
        return tikv::joined::run(config, join_urls, &sender, &events);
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
    tikv::check_directory(config)?;
    let Ok(known_damage) = replace::resume_replacement(config, &events) else { return Ok(()) };
    let config = &ServerConfig { known_damage, ..config.clone() };
    let server = match Server::begin(config, keys, console, export, &sender) {
        Err(damage) if config.replaces_damaged && is_damage(&damage) => {
            if let Err(error) = replace::replace(config, &format!("{damage:#}"), &events) {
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

/// The running threads.
struct Server {
    handle: Handle,
    front: Running,
    takeover: Option<takeover::TakeoverListener>,
    adviser: Option<Arc<MemberAdviser>>,
    raft: [JoinHandle<()>; 2],
    accounting: Option<(Arc<Accounting>, JoinHandle<()>)>,
    apply: JoinHandle<()>,
    tasks: JoinHandle<()>,
    tasks_stop: Arc<AtomicBool>,
    /// Threads that end when their sender is dropped.
    followers: [mpsc::Sender<()>; 2],
    health: [health::HealthThread; 2],
    tikv: Option<(Tikv, JoinHandle<()>)>,
    traces: Option<Traces>,
    archive: Option<archive::ArchiveThread>,
    _disk: space::DiskWatch,
    _scrub: engines::ScrubThread,
}

impl Server {
    fn begin(
        config: &ServerConfig,
        keys: Option<&AccountKeys>,
        console: Option<&[SettingInForce]>,
        export: &ExportOptions,
        exit: &mpsc::Sender<ProcessEvent>,
    ) -> anyhow::Result<Self> {
        let config = &space::fit_keys(config);
        let identity = if config.joins { join::identity(config)? } else { identity(config)? };
        // After the first start, the directory determines the identity, regardless of the flags.
        let kept = RecoveredIdentity::find(&(Arc::new(RealVfs) as _), &config.data_dir);
        logging::names::learn_own(kept.as_ref().map_or(&identity, |it| &it.identity), &config.name);
        try_addresses(config)?;
        keys.map_or(Ok(()), |_| accountable::verify_journal(&config.data_dir))?;
        let (metrics, peers) = (metrics::of_member(config), Arc::new(PeerSockets::default()));
        warn_if_breakable(config);
        let findings = health::watch(&metrics, config)?;
        let env = Env {
            vfs: disk(config),
            clock: Clock::start(),
            peers: Arc::clone(&peers) as _,
            jobs: Arc::new(JobThreads),
            turns: Arc::new(NeverYield),
            random: Box::new(random),
        };
        let Started { handle, raft, log, apply, tasks } =
            start(config.clone(), identity, env, Arc::clone(&metrics))?;
        let health = [findings, health::compare_clocks(handle.clone(), &metrics)?];
        handle.wait_out_pauses();
        handle.declare_accountant(keys.is_some())?;
        let accounting = keys.map(|keys| Accounting::open(&handle, &metrics, keys)).transpose()?;
        let accounting = accounting.map(|accounting| {
            peers.divert_votes(Arc::clone(&accounting.inbox));
            let driven = Arc::clone(&accounting);
            spawn(exit, "accountant", move || driven.drive()).map(|thread| (accounting, thread))
        });
        let accounting = accounting.transpose()?;
        let apply = spawn(exit, "apply", move || drive_apply(apply))?;
        let threads = RaftThreads::new(raft, log, config.heartbeat_interval);
        let second = Arc::clone(&threads);
        let raft = [
            spawn(exit, "raft", move || threads.drive())?,
            spawn(exit, "raft-standby", move || second.stand_by())?,
        ];
        let console = console.map(|settings| Console::open(&handle, &metrics, config, settings));
        let rebuild = rebuild::hook(config, exit.clone());
        let adviser = MemberAdviser::start(&handle, &metrics, config, rebuild);
        let adviser = adviser.context("start the adviser")?;
        if let Some((console, adviser)) = console.as_ref().zip(adviser.as_ref()) {
            console.attach_adviser(Arc::clone(adviser));
        }
        if let Some((console, (accounting, _))) = console.as_ref().zip(accounting.as_ref()) {
            console.attach_consensus(Arc::clone(accounting) as _);
        }
        let sampled = console.clone();
        let tasks_stop = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&tasks_stop);
        let (sockets, counters) = (Arc::clone(&peers), Arc::clone(&metrics));
        let tasks = spawn(exit, "tasks", move || {
            drive_tasks(tasks, &stop, &sockets, &counters, sampled.as_deref())
                .map_or(Ok(()), |removed| Err(removed.into()))
        })?;
        let hints = peer_hints::PeerHints::open(Arc::clone(&handle.host().vfs), &config.data_dir);
        let names = member_names::follow(handle.clone(), hints, config.peer_tls.clone())
            .context("start a thread")?;
        let directories = Directories::register(&config.data_dir, &metrics.subsystems);
        let aside = Arc::clone(&directories).follow(handle.clone()).context("start a thread")?;
        let followers = [names, aside];
        let tikv = Tikv::new(config, &handle, &peers);
        let admission = StoreAdmission::new(handle.clone(), tikv.as_ref());
        let answers = move |question: &[u8]| admission.answer(question);
        peers
            .open(config, &handle, tikv.as_ref().map(Tikv::inbox), answers)
            .context("listen for peers")?;
        backups::begin(config, &handle, &metrics).context("use --backup-dir")?;
        let archive = archive::begin(config, &handle, &metrics).context("use --archive-to")?;
        let scrub = engines::watch(config, &metrics)?;
        let disk = space::DiskWatch::of_member(config, &metrics, &handle)?;
        let traces =
            Traces::begin(config, export, &metrics).context("set up distributed tracing")?;
        let front = open_front(
            config,
            &handle,
            metrics,
            console,
            adviser.clone(),
            traces.as_ref(),
            tikv.as_ref(),
        )?;
        let addresses = config.listen_takeover.clone();
        let takeover = takeover::TakeoverListener::start(handle.clone(), front.port(), addresses)
            .context("use --listen-takeover-urls")?;
        let tikv = tikv.map(|tikv| {
            let driven = tikv.clone();
            spawn(exit, "tikv", move || driven.drive(&directories)).map(|thread| (tikv, thread))
        });
        let tikv = tikv.transpose()?;
        // Readiness is announced only once the client listeners are open, which may be later.
        let (member, cluster) = (handle.membership().me.0, handle.membership().cluster_id);
        handle.announce_when_ready(move || log_ready(member, cluster));
        Ok(Self {
            handle,
            front,
            takeover,
            adviser,
            raft,
            accounting,
            apply,
            tasks,
            tasks_stop,
            followers,
            health,
            tikv,
            traces,
            archive,
            _disk: disk,
            _scrub: scrub,
        })
    }

    /// Stops the clients first, so that their calls can finish; then leadership; then the disk.
    /// Calls `step` with a description before each step.
    fn stop(self, step: &dyn Fn(&'static str)) {
        drop((self.followers, self.health));
        step("answer the clients' open calls");
        if let Some(takeover) = self.takeover {
            takeover.stop();
        }
        self.front.stop();
        step("save the adviser's state");
        self.adviser.inspect(|adviser| adviser.stop());
        step("close the store of regions");
        let mut clean = self.tikv.is_none_or(|(tikv, thread)| {
            tikv.stop();
            thread.join().is_ok()
        });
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
        self.handle.answer_all();
        self.archive.into_iter().for_each(archive::ArchiveThread::stop);
        if let Some(traces) = self.traces {
            traces.flush();
        }
        tracing::info!(clean, "stopped");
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

fn disk(config: &ServerConfig) -> Arc<dyn Vfs> {
    #[cfg(feature = "mutants")]
    if config.breaks.power_cut || config.breaks.no_fsync {
        return Arc::new(vfs::power_cut::PowerCutVfs::new(!config.breaks.no_fsync));
    }
    if config.unsafe_no_fsync { Arc::new(UnsyncedVfs) } else { Arc::new(RealVfs) }
}

fn drive_apply(mut apply: ApplyLoop) -> anyhow::Result<()> {
    loop {
        apply.wait();
        if apply.round()? {
            return Ok(());
        }
    }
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

fn open_front(
    config: &ServerConfig,
    handle: &Handle,
    metrics: Arc<Metrics>,
    console: Option<Arc<Console>>,
    adviser: Option<Arc<MemberAdviser>>,
    traces: Option<&Traces>,
    tikv: Option<&Tikv>,
) -> anyhow::Result<Running> {
    if let Some(tikv) = tikv {
        tikv.register(&metrics.subsystems);
    }
    if let Some((tikv, console)) = tikv.zip(console.as_ref()) {
        tikv.show_in(console);
    }
    if let Some((tikv, adviser)) = tikv.zip(adviser.as_ref()) {
        tikv.report_to(adviser);
    }
    let mut serve_config = ServeConfig {
        listen: config.listen_client.clone(),
        listen_http: config.listen_client_http.clone(),
        listen_metrics: config.listen_metrics.clone(),
        threads: config.client_threads,
        tls: config.client_tls.clone(),
        settings: Settings {
            tikv: tikv.map(Tikv::side),
            advice: adviser.map(|adviser| adviser as _),
            ..settings(config, console, traces)
        },
        services: tikv.map(Tikv::services).unwrap_or_default(),
        metrics,
        ..ServeConfig::default()
    };
    let sites = quorate_sites_uplink::SiteDriver::start(handle.clone(), config.uplink.clone())
        .context("start a thread")?;
    serve_config.metrics.subsystems.register(sites.subsystem());
    serve_config.settings.sites = Some(Arc::clone(&sites) as _);
    serve_config.services.push(sites);
    let (source, metrics) = (config.standby.as_ref(), &serve_config.metrics);
    let cost = serve_config.settings.auth.bcrypt_cost;
    let standby = StandbyDriver::start(handle.clone(), source, &config.data_dir, cost, metrics);
    serve_config.settings.standby = Some(standby.context("start the standby's follower")?);
    let running = quorate_etcd_server::serve_clients(handle.clone(), &serve_config)
        .context("listen for clients")?;
    demo::notify_parent();
    for address in &config.listen_client {
        tracing::info!(%address, "serving client traffic");
    }
    Ok(running)
}

/// The settings of the client API.
fn settings(
    config: &ServerConfig,
    console: Option<Arc<Console>>,
    traces: Option<&Traces>,
) -> Settings {
    Settings {
        version: config.reported_version.clone(),
        max_request_bytes: config.max_request_bytes as usize,
        http: config.http.clone(),
        console: console.map(|console| console as _),
        advice: None,
        tikv: None,
        max_txn_ops: config.max_txn_ops,
        sites: None,
        standby: None,
        reporting: config.reporting.clone(),
        tracer: traces.map(|traces| Arc::clone(&traces.tracer)),
        quota_backend_bytes: config.quota_bytes(),
        election_timeout: config.election_timeout,
        watch_progress_notify_interval: config.watch_progress_notify_interval,
        auth: config.auth.clone(),
        serializable_age_max: config.serializable_age_max,
        limits: quorate_etcd_api::Limits {
            connections_max: descriptors::connections_max(config),
            ..config.limits.clone()
        },
    }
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

/// An unpredictable number, seeded by the system.
fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}
