//! The part of the assembly that every kind of process has.

use std::{path::Path, sync::Arc};

use anyhow::Context;
use quorate_duties::DiskUser;
use quorate_etcd_api::{Settings, backend::Backend, feed::FeedClock, metrics::Metrics};
use quorate_etcd_server::{ServerConfig, Started, start_with};
use quorate_host::{Env, HostBuilder, Identity, Jobs, Peers, Turns};
use quorate_tasks::{Runtime, Task};

use crate::{AlarmPort, Attachments, Extension, Ports, engines, health, memory::MemoryTask, space};

/// A server process, with its log of findings and its scrub. Its tasks end when it is dropped.
#[derive(Debug)]
pub struct Process {
    /// Its settings, with the files sized for its disk.
    pub config: ServerConfig,
    /// Its metrics and its registry of subsystems.
    pub metrics: Arc<Metrics>,
    /// Its environment.
    pub ports: Ports,
    /// The tasks that end as soon as a stop begins, which they would report as a fault.
    pub observers: Vec<Task>,
    /// The tasks that run to the end.
    pub tasks: Vec<Task>,
    pub(crate) memory: MemoryTask,
    pub(crate) extensions: Vec<&'static dyn Extension>,
}

impl Process {
    /// Starts the tasks that need neither a member nor a store. Writes no file.
    pub fn start(
        config: &ServerConfig,
        metrics: Arc<Metrics>,
        ports: Ports,
        extensions: Vec<&'static dyn Extension>,
    ) -> anyhow::Result<Self> {
        let config = space::fit_keys(&*ports.volumes, config);
        let findings = health::watch(&ports.runtime, &metrics, extensions.clone())
            .context("start a thread")?;
        let scrub = engines::watch(&ports.runtime, &config, &metrics)?;
        let tasks = Vec::from_iter(scrub);
        let memory =
            MemoryTask::start(&ports.runtime, &config, &metrics).context("start a thread")?;
        Ok(Self { config, metrics, ports, observers: vec![findings], tasks, memory, extensions })
    }

    /// Opens the log and the state of a member that runs Raft; `open` may add further groups. The
    /// caller drives the loops, and then starts the [`Member`](crate::Member).
    pub fn open_member<T>(
        &self,
        identity: Identity,
        peers: Arc<dyn Peers>,
        jobs: Arc<dyn Jobs>,
        turns: Arc<dyn Turns>,
        open: impl FnOnce(&mut HostBuilder) -> anyhow::Result<T>,
    ) -> anyhow::Result<(Started, T)> {
        let mut config = self.config.clone();
        for extension in &self.extensions {
            extension.check_directory(&self.ports.volumes, &self.config)?;
            extension.prepare_member(&mut config)?;
        }
        let runtime = self.ports.runtime.clone();
        config.started_at_ms = runtime.wall_ms();
        let env = Env {
            vfs: Arc::clone(&self.ports.data_vfs),
            clock: runtime.clock().clone(),
            peers,
            jobs,
            turns,
            random: Box::new(move || runtime.random()),
        };
        let metrics = Arc::clone(&self.metrics);
        let (started, groups) = start_with(config, identity, env, metrics, open)?;
        started.handle.wait_out_pauses();
        self.ports.runtime.rest_with(Arc::clone(&started.handle.host().idleness));
        if let Some(feed) = started.handle.feed() {
            feed.date_by(Box::new(WallClock(self.ports.runtime.clone())));
        }
        Ok((started, groups))
    }

    /// Keeps the reserve of the disk of `dir`, for a member in another mode of consensus.
    pub fn watch_disk(
        &mut self,
        dir: &Path,
        user: DiskUser,
        member: Box<dyn AlarmPort>,
    ) -> anyhow::Result<()> {
        self.tasks.push(space::watch(self, dir, user, member)?);
        Ok(())
    }

    /// Has the caches of a member in another mode of consensus follow its load.
    pub fn age_caches(&self, member: impl Backend) {
        self.memory.attach(member, None);
    }

    /// The settings of etcd's API, with the attached layers.
    pub fn settings(&self, attachments: &Attachments) -> Settings {
        let config = &self.config;
        Settings {
            version: config.reported_version.clone(),
            max_request_bytes: config.max_request_bytes as usize,
            http: config.http.clone(),
            layers: attachments.layers.clone(),
            max_txn_ops: config.max_txn_ops,
            reporting: config.reporting.clone(),
            tracer: None,
            election_timeout: config.election_timeout,
            watch_progress_notify_interval: config.watch_progress_notify_interval,
            auth: config.auth.clone(),
            serializable_age_max: config.serializable_age_max,
            limits: config.limits.clone(),
        }
    }
}

#[derive(Debug)]
struct WallClock(Runtime);

impl FeedClock for WallClock {
    fn wall_ms(&self) -> u64 {
        self.0.wall_ms()
    }
}
