//! Adds backups to a server: the flags `--backup-*` and `--archive-*`, scheduled backups (the
//! threads `backups` and `restore`), the continuous backup (the tasks `archive*`), the
//! cluster's timeline (the task `timeline`), their findings and metrics, and their part of the checklist.

mod archive;
mod checklist;
mod container;
mod flags;
mod key_file;
mod mounts;
mod scheduled;
mod settings;
mod target_check;
mod timeline;

use std::sync::{Arc, LazyLock};

use anyhow::Context;
use quorate_assembly::{Extension, Member, MemberPart, Process, Runtime, StopStage, Stopping};
use quorate_cli_common::CliError;
use quorate_daemon::{
    DaemonExtension, OtherMember,
    flags::{Settings, table::Topic},
};
use quorate_duties::{HealthReport, codes::CodeList};
use quorate_etcd_api::metrics::Metrics;
use quorate_etcd_bft_server::BftHandle;
use quorate_etcd_member::{ArchiveMetrics, BackupMetrics, RegionArchiveMetrics};
use quorate_etcd_server::ServerConfig;

pub use crate::{
    archive::ArchiveDialer,
    settings::{ArchiveSettings, BackupSchedule},
};
use crate::{
    archive::{ArchiveTask, DirectoryFacts, OwnCluster},
    mounts::Mounts,
    timeline::{Cluster, RaftCluster, StartCounter},
};

/// The extension `backups`.
#[derive(Debug)]
pub struct Backups;

impl Extension for Backups {
    fn name(&self) -> &'static str {
        "backups"
    }

    fn start_member(&self, member: &mut Member) -> anyhow::Result<()> {
        let Member { process, handle, attachments, .. } = member;
        let runtime = process.ports.runtime.clone();
        let directory = Arc::new(DirectoryFacts::read(process)?);
        let cluster = Arc::new(Cluster::Raft(RaftCluster {
            handle: handle.clone(),
            runtime: runtime.clone(),
            directory: Arc::clone(&directory),
            token: timeline::stated_token(&process.config),
        }));
        let early = Arc::default();
        let start = Arc::new(StartCounter::new(process));
        let mut archive = None;
        if !handle.membership().me.is_witness() {
            archive =
                archive::begin(process, handle, &cluster, directory).context("use --archive-to")?;
            let keeper = timeline::begin(process, &cluster, &early, &start, attachments);
            process.observers.push(keeper.context("use --backup-dir")?);
        }
        let retention_record =
            archive::maintain_retention_record(process, handle, archive.as_ref())?;
        process.observers.extend(retention_record);
        member.add_part(Box::new(ArchivePart { archive, cluster, early, start, runtime }));
        Ok(())
    }
}

impl DaemonExtension for Backups {
    fn flags(&self) -> &'static [Topic] {
        &[
            Topic { rank: 60, heading: "Scheduled backups", flags: flags::scheduled::FLAGS },
            Topic { rank: 70, heading: "Continuous backup", flags: flags::archive::FLAGS },
        ]
    }

    fn finding_codes(&self) -> &'static [CodeList] {
        &[quorate_etcd_archive::codes::ALL]
    }

    fn finish_settings(&self, settings: &mut Settings) -> Result<(), String> {
        settings.server.extensions.set(archive::PeerAddress::of(&settings.effective));
        let schedule: &mut BackupSchedule = settings.server.extensions.edit();
        schedule.given_flags = settings.given.iter().copied().collect();
        schedule.check_keys()?;
        schedule.check_counts()
    }

    fn prepare_process(&self, settings: &Settings) -> anyhow::Result<()> {
        container::check(&settings.server, &Mounts::read())
    }

    fn try_settings(&self, settings: &Settings) -> Result<(), CliError> {
        target_check::run(schedule(&settings.server))
    }

    fn register_metrics(&self, metrics: &Metrics) {
        metrics.registry.group::<ArchiveMetrics>();
        metrics.registry.group::<RegionArchiveMetrics>();
        metrics.registry.group::<BackupMetrics>();
    }

    fn check_setup(&self, config: &ServerConfig, is_member: bool, report: &mut HealthReport) {
        if is_member {
            report.check("scheduled backups", checklist::weak_backups(schedule(config)));
        }
    }

    fn before_ports(&self, member: &mut Member, _: &Settings) -> anyhow::Result<()> {
        let Process { config, metrics, .. } = &member.process;
        watch(config, metrics)?;
        let ArchivePart { cluster, early, start, .. } =
            member.part().context("start the member")?;
        let store = member.attachments.layers.get().cloned();
        scheduled::begin(config, &member.handle, cluster, early, start, metrics, store)
            .context("use --backup-dir")
    }

    fn join_other_mode(&self, member: &mut OtherMember<'_>) -> anyhow::Result<()> {
        let Process { config, metrics, .. } = member.process;
        let handle: &BftHandle =
            member.handle.downcast_ref().context("this mode takes no backups")?;
        watch(config, metrics)?;
        let cluster = Arc::new(Cluster::Bft(handle.clone()));
        let early = Arc::default();
        let start = Arc::new(StartCounter::new(member.process));
        let keeper =
            timeline::begin(member.process, &cluster, &early, &start, &mut member.attachments);
        // The task runs for as long as the client port has this layer.
        member.attachments.layers.insert(Arc::new(keeper.context("use --backup-dir")?));
        scheduled::begin_bft(config, handle, &cluster, &early, &start, metrics)
            .context("use --backup-dir")
    }
}

/// Registers the checks of what may change on the host while the member runs.
fn watch(config: &ServerConfig, metrics: &Metrics) -> anyhow::Result<()> {
    checklist::watch_disks(config, &metrics.subsystems);
    let keys = schedule(config).encrypt_to.as_deref();
    keys.map_or(Ok(()), |path| key_file::watch(path, &metrics.subsystems))
}

/// A member's continuous backup, until it has stopped.
#[derive(Debug)]
struct ArchivePart {
    archive: Option<ArchiveTask>,
    cluster: Arc<Cluster>,
    early: Arc<scheduled::EarlyBackup>,
    start: Arc<StartCounter>,
    runtime: Runtime,
}

impl MemberPart for ArchivePart {
    fn stop<'a>(&'a mut self, stage: StopStage, step: &'a dyn Fn(&'static str)) -> Stopping<'a> {
        Box::pin(async move {
            // The regions are read through the client port, so it must still be open.
            if let Some(archive) = self.archive.as_ref().filter(|_| stage == StopStage::Serving) {
                step("archive the last changes");
                archive.archive_last_point().await;
            }
            if let Some(archive) = self.archive.take_if(|_| stage == StopStage::Ended) {
                archive.stop(&self.runtime).await;
            }
            true
        })
    }
}

/// The settings of this extension.
fn schedule(config: &ServerConfig) -> &BackupSchedule {
    static DEFAULT: LazyLock<BackupSchedule> = LazyLock::new(BackupSchedule::default);
    config.extensions.get().unwrap_or(&DEFAULT)
}
