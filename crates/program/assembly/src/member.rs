//! The features of a member that runs Raft, in the order of their start and of their stop.

use std::sync::Arc;

use anyhow::Context;
use quorate_advice_runner::{MemberAdviser, RebuildHook};
use quorate_console::Console;
use quorate_duties::DiskUser;
use quorate_etcd_api::Settings;
use quorate_etcd_server::Handle;
use quorate_etcd_standby::StandbyDriver;
use quorate_rpc::Service;
use quorate_sites_uplink::SiteDriver;
use quorate_tasks::Task;

use crate::{
    Process, Regions, StoreAdmission,
    archive::{self, ArchiveTask},
    directories::Directories,
    peers::member_names,
    space,
};

/// All that a member runs beside its loops of consensus.
#[derive(Debug)]
pub struct Member {
    process: Process,
    handle: Handle,
    console: Option<Arc<Console>>,
    adviser: Option<Arc<MemberAdviser>>,
    directories: Arc<Directories>,
    archive: Option<ArchiveTask>,
    regions: Option<Regions>,
    store: Option<Task>,
    admission: Arc<StoreAdmission>,
    sites: Arc<SiteDriver>,
    standby: Arc<StandbyDriver>,
}

impl Member {
    /// Starts the features that the process's settings ask for, except its store.
    pub fn start(
        mut process: Process,
        handle: &Handle,
        console: Option<Arc<Console>>,
        rebuild: RebuildHook,
    ) -> anyhow::Result<Self> {
        let Process { config, metrics, ports, .. } = &process;
        let runtime = &ports.runtime;
        let vfs = || Arc::clone(&ports.volumes) as _;

        let adviser = MemberAdviser::start(runtime, vfs(), handle, metrics, config, rebuild);
        let adviser = adviser.context("start the adviser")?;
        let names = member_names::follow(&process, handle.clone()).context("start a thread")?;
        let directories =
            Directories::register(&ports.volumes, &config.data_dir, &metrics.subsystems);
        let aside =
            Arc::clone(&directories).follow(runtime, handle.clone()).context("start a thread")?;
        let archive = archive::begin(&process, handle).context("use --archive-to")?;
        let promise = archive::keep_promise(&process, handle, archive.as_ref())?;
        let user =
            if config.tikv.is_enabled { DiskUser::KeysBesideRegions } else { DiskUser::Keys };
        let disk = space::watch(&process, &config.data_dir, user, handle.clone())?;
        let regions = Regions::of_member(&process, handle);
        let admission = Arc::new(StoreAdmission::new(runtime, handle.clone(), regions.as_ref()));

        // These two run on every member, since the replicated state may need them without a flag.
        let uplink = config.uplink.as_ref().map(|it| (it.clone(), ports.dialer.parent(it)));
        let sites = SiteDriver::start(runtime, handle.clone(), uplink).context("start a thread")?;
        metrics.subsystems.register(sites.subsystem());
        let source = |standby: &_| ports.dialer.source(standby);
        let standby = StandbyDriver::start(runtime, vfs(), source, handle.clone(), config, metrics);
        let standby = standby.context("start the standby's follower")?;

        if let Some((adviser, console)) = adviser.as_ref().zip(console.as_ref()) {
            console.attach_adviser(Arc::clone(adviser));
        }
        if let Some((regions, console)) = regions.as_ref().zip(console.as_ref()) {
            regions.show_in(console);
        }
        if let Some((regions, adviser)) = regions.as_ref().zip(adviser.as_ref()) {
            regions.report_to(adviser);
        }
        process.observers.extend([names, aside].into_iter().chain(promise));
        process.tasks.push(disk);
        let handle = handle.clone();
        Ok(Self {
            process,
            handle,
            console,
            adviser,
            directories,
            archive,
            regions,
            store: None,
            admission,
            sites,
            standby,
        })
    }

    /// Opens the member's store, if it has one, as soon as the cluster allows it. Call it once,
    /// when the peer connections can carry packets.
    pub fn open_store(&mut self) -> anyhow::Result<()> {
        debug_assert!(self.store.is_none(), "a member opens its store once");
        let Some(regions) = self.regions.clone() else { return Ok(()) };
        let work = regions.drive(self.handle.clone(), Arc::clone(&self.directories));
        self.store = Some(self.process.ports.spawn_vital("tikv", work).context("start a thread")?);
        Ok(())
    }

    /// The process that it runs in.
    pub fn process(&self) -> &Process {
        &self.process
    }

    /// The member's key space.
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// The settings of etcd's API, with the layers of the features.
    pub fn settings(&self) -> Settings {
        Settings {
            console: self.console.clone().map(|console| console as _),
            advice: self.adviser.clone().map(|adviser| adviser as _),
            tikv: self.regions.as_ref().map(Regions::side),
            sites: Some(Arc::clone(&self.sites) as _),
            standby: Some(Arc::clone(&self.standby) as _),
            ..self.process.settings()
        }
    }

    /// The services on the client port, beside etcd's.
    pub fn services(&self) -> Vec<Arc<dyn Service>> {
        let regions = self.regions.iter().flat_map(Regions::services);
        regions.chain([Arc::clone(&self.sites) as _]).collect()
    }

    /// Its store of regions, if it has one.
    pub fn regions(&self) -> Option<&Regions> {
        self.regions.as_ref()
    }

    /// Answers the questions of stores on the peer port.
    pub fn admission(&self) -> &Arc<StoreAdmission> {
        &self.admission
    }

    /// Answers the calls of sites.
    pub fn sites(&self) -> &Arc<SiteDriver> {
        &self.sites
    }

    /// The first step of a stop, while the member still serves: gives the archive a last moment of
    /// both APIs. It takes a bounded time.
    pub async fn archive_last_moment(&self) {
        if let Some(archive) = &self.archive {
            archive.archive_last_moment().await;
        }
    }

    /// The next step, before the client port closes.
    pub fn stop_observing(&mut self) {
        self.process.observers.clear();
    }

    /// Stops the features that need the loops of consensus. Calls `step` with a description before
    /// each step, and returns `false` if the store's task has panicked.
    pub async fn stop_features(&mut self, step: &dyn Fn(&'static str)) -> bool {
        step("save the adviser's state");
        if let Some(adviser) = &self.adviser {
            adviser.stop().await;
        }
        step("close the store of regions");
        match self.regions.as_ref().zip(self.store.take()) {
            Some((regions, task)) => regions.stop(task).await,
            None => true,
        }
    }

    /// The last step of a stop, after the loops have ended.
    pub async fn finish(self) {
        self.handle.answer_all();
        if let Some(archive) = self.archive {
            archive.stop(&self.process.ports.runtime).await;
        }
    }
}
