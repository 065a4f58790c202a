//! The task that keeps the cluster's timeline recorded, and looks for rivals in its repositories.
//! It also puts the description in force there, if `quorate init` has given the cluster one.
//!
//! | Module | Topic |
//! |---|---|
//! | `cluster` | reads the timeline, and proposes its changes |
//! | `repository` | one repository's records, the finding `backup-rival`, and claims |
//! | `start` | numbers this member's starts, by which a clone on the same timeline is found |

mod cluster;
mod repository;
mod start;

use std::{path::PathBuf, sync::Arc, time::Duration};

use anyhow::Context;
use prost::Message;
use quorate_age::BackupRecipients;
use quorate_assembly::{Attachments, Process};
use quorate_description::Record as Description;
use quorate_duties::BackgroundTask;
use quorate_etcd_api::{
    backend::{ServerError, layers::LayerFuture},
    handle::timeline::TimelineLayer,
};
use quorate_etcd_kv::{Timeline, TimelineReply, TimelineRequest};
use quorate_etcd_server::ServerConfig;
use quorate_tasks::{Moment, Runtime};

use self::repository::Repository;
pub(crate) use self::{
    cluster::{Cluster, RaftCluster},
    start::StartCounter,
};
use crate::scheduled::EarlyBackup;

/// The pause between two looks at the replicated state, before and after the timeline is recorded.
const START_TICK: Duration = Duration::from_millis(100);
const TICK: Duration = Duration::from_secs(1);
/// A member lists its repositories after so many archive intervals, or after one interval of its
/// schedule; but within these bounds.
const LOOK_INTERVALS: u32 = 5;
const LOOK_PAUSE_MAX: Duration = Duration::from_mins(1);

/// A member's timeline, and the repositories that it writes to.
#[derive(Clone, Debug)]
struct Keeper {
    runtime: Runtime,
    cluster: Arc<Cluster>,
    repositories: Arc<[Repository]>,
    start: Arc<StartCounter>,
    /// See [`Timeline::stated_token`].
    token: String,
    /// `None` without a schedule.
    early: Option<Arc<EarlyBackup>>,
    /// The file of the backups' public keys.
    encrypt_to: Option<PathBuf>,
}

/// See [`Timeline::stated_token`].
pub(crate) fn stated_token(config: &ServerConfig) -> String {
    Timeline::stated_token(&config.initial_cluster_token, config.is_added).to_owned()
}

/// Starts the task, and serves `quorate.Timeline`. Returns the task.
pub(crate) fn begin(
    process: &Process,
    cluster: &Arc<Cluster>,
    early: &Arc<EarlyBackup>,
    start: &Arc<StartCounter>,
    attachments: &mut Attachments,
) -> anyhow::Result<quorate_tasks::Task> {
    let schedule = crate::schedule(&process.config);
    let keeper = Keeper {
        runtime: process.ports.runtime.clone(),
        cluster: Arc::clone(cluster),
        repositories: Repository::all(&process.ports, schedule)?.into(),
        start: Arc::clone(start),
        token: stated_token(&process.config),
        early: schedule.dir.as_ref().map(|_| Arc::clone(early)),
        encrypt_to: schedule.encrypt_to.clone(),
    };
    if !keeper.repositories.is_empty() {
        let repositories = Arc::clone(&keeper.repositories);
        process.metrics.subsystems.register(BackgroundTask::new("timeline", move |report| {
            report.check(
                "rivals in the backups",
                repositories.iter().filter_map(Repository::finding),
            );
        }));
    }
    attachments.layers.insert::<Arc<dyn TimelineLayer>>(Arc::new(keeper.clone()));
    let archive = schedule.archive.to.as_ref().map(|_| schedule.archive.interval);
    let pause = archive.map_or(schedule.interval, |it| it.saturating_mul(LOOK_INTERVALS));
    let work = keeper.run(pause.min(LOOK_PAUSE_MAX));
    process.ports.runtime.spawn("timeline", work).context("start a thread")
}

impl Keeper {
    async fn run(self, pause: Duration) {
        let mut looked: Option<(_, Moment)> = None;
        let mut has_served = false;
        loop {
            self.runtime.rest(if has_served { TICK } else { START_TICK }).await;
            has_served = self.cluster.serves();
            if !has_served {
                continue;
            }
            // A proposal fails during an election, and the next turn repeats it.
            let Ok(timeline) = self.cluster.record().await else { continue };
            let state = (timeline, self.cluster.reader().auth().revision());
            let is_due = looked
                .as_ref()
                .is_none_or(|(known, at)| *known != state || self.runtime.elapsed(*at) >= pause);
            if is_due && !self.cluster.is_drill() {
                self.look().await;
                looked = Some((state, self.runtime.now()));
            }
        }
    }

    async fn look(&self) {
        for repository in &*self.repositories {
            self.start.begin(&self.cluster).await;
            // The archive and the schedule report a repository that fails.
            if let Err(error) = repository.look(&self.cluster, &self.token, &self.start).await {
                tracing::debug!(error = format!("{error:#}"), "the timelines were not compared");
            }
        }
        if let Err(error) = self.put_descriptions() {
            tracing::debug!(error = format!("{error:#}"), "the description was not recorded");
        }
    }

    /// Puts the description in force into each repository that lacks it.
    fn put_descriptions(&self) -> anyhow::Result<()> {
        let descriptions = Description::stored_in(self.cluster.reader().auth());
        if descriptions.is_empty() || self.repositories.is_empty() || self.cluster.is_standby() {
            return Ok(());
        }
        let lineage = self.cluster.current()?.map_or(0, |it| it.id.lineage);
        let recipients = self.encrypt_to.as_deref().map(BackupRecipients::read).transpose()?;
        // A repository that fails does not keep the record from the other.
        let mut outcome = Ok(());
        for repository in &*self.repositories {
            let put = repository.put_descriptions(lineage, &descriptions, recipients.as_ref());
            outcome = outcome.and(put);
        }
        outcome
    }

    async fn describe(&self, counts_start: bool) -> anyhow::Result<TimelineReply> {
        let timeline = self.cluster.record().await?;
        if timeline.is_some() && counts_start {
            self.start.renew(&self.cluster).await;
        }
        let start = self.start.latest().map_or_default(|it| it.encode_to_vec());
        Ok(TimelineReply { timeline, start, ..TimelineReply::default() })
    }

    async fn claim(&self) -> anyhow::Result<TimelineReply> {
        self.cluster.catch_up().await?;
        anyhow::ensure!(
            !self.cluster.is_standby(),
            "this cluster is a standby, and has no timeline to claim until it takes over"
        );
        let timeline = self.cluster.for_backup().await?.context(
            "the cluster records its timeline from feature level 6 on: see `quorate ctl upgrade \
             status`",
        )?;
        let own = timeline.clone();
        let repositories = Arc::clone(&self.repositories);
        let token = self.token.clone();
        let claim = move || repositories.iter().map(|it| it.claim(&own, &token)).collect();
        let job = self.runtime.spawn_blocking("claim", claim).context("start a thread")?;
        let outcomes: Option<anyhow::Result<_>> = job.await;
        let outcomes = outcomes.context("a panic")??;
        Ok(TimelineReply { timeline: Some(timeline), outcomes, ..TimelineReply::default() })
    }

    async fn save_users(&self) -> anyhow::Result<TimelineReply> {
        if self.repositories.is_empty() || self.cluster.is_drill() {
            return Ok(TimelineReply::default());
        }
        self.cluster.catch_up().await?;
        let revision = self.cluster.reader().auth().revision();
        let is_saving = self.early.as_ref().map_or(Ok(false), |it| it.ask(revision))?;
        if !is_saving {
            self.cluster.record().await?;
            let keeper = self.clone();
            let job = self.runtime.spawn_blocking("description", move || keeper.put_descriptions());
            job.context("start a thread")?.await.context("a panic")??;
        }
        Ok(TimelineReply { is_saving, ..TimelineReply::default() })
    }
}

impl TimelineLayer for Keeper {
    fn answer(&self, request: TimelineRequest) -> LayerFuture<'_, TimelineReply> {
        Box::pin(async move {
            let reply = if request.claims {
                self.claim().await
            } else if request.saves_users {
                self.save_users().await
            } else {
                self.describe(request.counts_start).await
            };
            reply.map_err(|error| ServerError::Refused(format!("{error:#}")))
        })
    }
}
