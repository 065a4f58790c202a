//! The continuous backup: the task that appends the feed to the archive, and the one that writes
//! a [`base`] meanwhile. Neither holds a lock that the member needs while it calls the target.

mod audit;
mod base;
mod dating;
mod directory_facts;
mod health;
mod member;
mod own_cluster;
mod regions;
mod retention_record;
mod stop;

use std::{sync::Arc, time::Duration};

use crate::{ArchiveSettings, timeline::Cluster};
use anyhow::Context;
use parking_lot::Mutex;
use quorate_age::BackupRecipients;
use quorate_archive_target::{Bounded, Target, TargetUrl};
use quorate_etcd_api::backend::{Backend, Status};
use quorate_etcd_archive::{Archiver, SEGMENT_BYTES};
use quorate_etcd_kv::standby::StandbyRefusal;
use quorate_etcd_member::ArchiveMetrics;
use quorate_etcd_server::Handle;
use quorate_tasks::{Moment, Runtime, Task};
use tokio::sync::oneshot;

pub(crate) use self::own_cluster::OwnCluster;
use self::{audit::Audit, base::Bases, health::ArchiveHealth, member::Member, stop::Stop};
pub(super) use self::{
    directory_facts::{DirectoryFacts, PeerAddress},
    retention_record::maintain_retention_record,
};
use quorate_assembly::{Ports, Process};
use quorate_host::milliseconds;

/// How often the task looks at the member's role and at its feed.
const TICK: Duration = Duration::from_millis(100);
/// How often a task looks whether it has work, while another member does that work or none is asked
/// for.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// The deadline of one call of the target.
const CALL_TIME_MAX: Duration = Duration::from_mins(1);
/// How long a new leader waits for another member to fill a gap.
const FILL_WAIT: Duration = Duration::from_secs(3);
/// The leader inspects its history after this many intervals, or after this time if that is less.
const INSPECT_INTERVALS: u32 = 30;
const INSPECT_PAUSE_MAX: Duration = Duration::from_mins(1);
/// An idle cluster writes an empty segment after this many intervals.
const IDLE_INTERVALS: u32 = 5;
/// How long a stopping member waits for its last segment.
const STOP_WAIT_MAX: Duration = Duration::from_secs(5);

/// What the archive's tasks share.
struct Archiving {
    runtime: Runtime,
    handle: Handle,
    settings: ArchiveSettings,
    /// The longest time between two segments of a healthy archive.
    idle: Duration,
    /// Without deadlines: each task calls [`Self::bounded_target`].
    target: Arc<dyn Target>,
    recipients: Option<Arc<BackupRecipients>>,
    metrics: Arc<ArchiveMetrics>,
    health: Arc<ArchiveHealth>,
    history: Mutex<Option<String>>,
    stop: Stop,
    retention_record: retention_record::Exchange,
}

impl Archiving {
    /// The target, with a deadline for one call at a time.
    fn bounded_target(&self) -> Arc<dyn Target> {
        bounded(&self.runtime, Arc::clone(&self.target))
    }

    /// The cluster's history, while this member leads and knows it.
    fn history(&self) -> Option<String> {
        self.history.lock().clone()
    }

    /// Also before its first contact with the source, when its empty state must not be offered.
    fn is_standby(&self) -> bool {
        self.handle.standby_refusal().is_some_and(|it| it != StandbyRefusal::NotEmpty)
    }

    /// Whether the member is stopping or has ceased to lead, so that a round is expected to fail.
    fn is_interrupted(&self) -> bool {
        self.stop.has_begun()
            || self.handle.status().leader != Some(self.handle.identity().member_id)
    }

    fn has_stores(&self) -> bool {
        !matches!(self.handle.reader().store_table(), Ok(None))
    }
}

/// The running task.
pub(super) struct ArchiveTask {
    shared: Arc<Archiving>,
    /// Given if the regions are archived.
    cluster: Option<Arc<OwnCluster>>,
    stop: oneshot::Sender<()>,
    task: Task,
}

impl std::fmt::Debug for ArchiveTask {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ArchiveTask").field("task", &self.task).finish_non_exhaustive()
    }
}

impl ArchiveTask {
    /// Archives both APIs up to now, while the member still serves.
    pub(super) async fn archive_last_point(&self) {
        stop::archive_last_point(&self.shared, self.cluster.clone()).await;
    }

    /// Archives what the stopped member has applied, so that a restart leaves no gap.
    pub(super) async fn stop(self, runtime: &Runtime) {
        drop(self.stop);
        if runtime.timeout(STOP_WAIT_MAX, self.task.join()).await.is_err() {
            tracing::warn!("the archive's target is slow: the last changes may not be archived");
        }
    }
}

/// Starts archiving, if `config` asks for it. An unusable target does not stop the member.
pub(super) fn begin(
    process: &Process,
    handle: &Handle,
    timeline: &Arc<Cluster>,
    facts: Arc<DirectoryFacts>,
) -> anyhow::Result<Option<ArchiveTask>> {
    let Process { config, metrics, ports, .. } = process;
    let settings = crate::schedule(config).archive.clone();
    let Some(url) = settings.to.as_ref() else { return Ok(None) };
    if timeline.is_drill() {
        tracing::info!("--archive-to has no effect, since this cluster is a restore drill");
        return Ok(None);
    }
    let target = open_target(ports, url)?;
    let recipients = crate::schedule(config).encrypt_to.as_deref().map(BackupRecipients::read);
    let health = Arc::new(ArchiveHealth::new(&ports.runtime, settings.interval));
    metrics.subsystems.register(Arc::clone(&health) as _);
    let listed = Arc::clone(&health);
    metrics.subsystems.add_to_checklist(move |it| it.check("the archive's use", listed.unproven()));
    // Regions are restored to a time that the keys' archive covers, so it must not lag when idle.
    let idle = settings.interval.saturating_mul(
        if config.features().has(quorate_duties::Feature::Regions) { 1 } else { IDLE_INTERVALS },
    );
    let shared = Arc::new(Archiving {
        runtime: ports.runtime.clone(),
        handle: handle.clone(),
        settings,
        idle,
        target,
        recipients: recipients.transpose()?.map(Arc::new),
        metrics: metrics.registry.group(),
        health,
        history: Mutex::default(),
        stop: Stop::default(),
        retention_record: retention_record::Exchange::default(),
    });
    let cluster = regions::begin(config, &shared, metrics)?;
    let segments = Segments {
        archiver: Archiver::new(shared.bounded_target(), shared.recipients.clone()),
        member: Member::new(process, handle.clone(), Arc::clone(timeline), facts),
        bases: Bases::new(Arc::clone(&shared)),
        early_bytes: SEGMENT_BYTES.min(config.feed_buffer_bytes / 4),
        shared: Arc::clone(&shared),
    };
    let (stop, stopping) = oneshot::channel();
    let task = ports.runtime.spawn("archive", segments.run(stopping)).context("start a thread")?;
    Ok(Some(ArchiveTask { shared, cluster, stop, task }))
}

/// A simulator's stand-in for the targets of `--archive-to`.
pub trait ArchiveDialer: Send + Sync {
    /// The target with this URL.
    fn archive(&self, url: &str) -> anyhow::Result<Arc<dyn Target>>;
}

/// Gives each call of `target` a deadline. No simulated time passes within a call.
pub(crate) fn bounded(runtime: &Runtime, target: Arc<dyn Target>) -> Arc<dyn Target> {
    if runtime.is_simulated() { target } else { Arc::new(Bounded::new(target, CALL_TIME_MAX)) }
}

pub(crate) fn open_target(ports: &Ports, url: &str) -> anyhow::Result<Arc<dyn Target>> {
    match ports.dialers.get::<Arc<dyn ArchiveDialer>>() {
        Some(dialer) => dialer.archive(url),
        None => Ok(TargetUrl::parse(url).map_err(anyhow::Error::msg)?.open()?),
    }
}

/// The task that writes segments. A standby archives nothing until it has taken over, since its
/// feed does not carry its source's changes.
struct Segments {
    shared: Arc<Archiving>,
    archiver: Archiver,
    member: Member,
    bases: Bases,
    /// With this much in the feed, a round begins before its interval has passed.
    early_bytes: usize,
}

/// The times of one term as the leader.
struct Leading {
    since: Moment,
    round: Option<Moment>,
    inspected: Moment,
    is_failing: bool,
    /// A failure was logged as an error, and no round has succeeded since.
    is_reported: bool,
}

impl Segments {
    async fn run(mut self, mut stopping: oneshot::Receiver<()>) {
        let runtime = self.shared.runtime.clone();
        let handle = self.shared.handle.clone();
        let interval = self.shared.settings.interval;
        let mut known = None;
        let mut leading = None;
        let mut audit = None;
        loop {
            let round = leading.as_ref().map(|it| self.next_round(it));
            let due = round.or_else(|| audit.as_ref().and_then(Audit::due));
            let longest = due.map_or(Duration::MAX, |due| due.since(runtime.now()));
            tokio::select! {
                biased;
                _ = &mut stopping => break,
                () = runtime.rest_at_most(TICK.min(interval), longest) => {}
            }
            let Status { leader, raft_term, is_learner, commit_index, .. } = handle.status();
            // No client has written yet. A restore that is given up must leave no history, which
            // the next one would take for the newest.
            if handle.unfinished_restore().awaits_members {
                continue;
            }
            let is_standby = self.shared.is_standby();
            health::note_buffer(&self.shared.metrics, self.member.buffer_bytes());
            if leader.is_some() && !is_standby && !is_learner {
                self.member.dating.check_lag(commit_index).await;
            } else {
                self.member.dating.observe();
            }
            let role = (raft_term, leader, is_standby);
            if known.replace(role) != Some(role) {
                (leading, audit) = self.change_role(leader, is_standby).await;
            }
            if let Some(leading) = leading.as_mut().filter(|it| self.is_due(it)) {
                self.lead(leading).await;
            }
            if leading.as_ref().is_some_and(|it| !it.is_failing) {
                let round = self.archiver.lead(&self.member, runtime.wall_ms(), 0, false);
                Stop::confirm(&self.shared, round).await;
            }
            if let Some(audit) = audit.as_mut().filter(|it| it.is_due(runtime.now())) {
                // The audit reports a target that fails.
                drop(self.archiver.register(&self.member).await);
                let ends = self.archiver.ends(&self.member).map_err(anyhow::Error::new);
                self.shared.health.note_passive(audit.note(ends, runtime.now()));
                self.shared.health.note_proof(audit.has_seen_growth());
            }
        }
        self.fill().await;
    }

    async fn change_role(
        &mut self,
        leader: Option<u64>,
        is_standby: bool,
    ) -> (Option<Leading>, Option<Audit>) {
        let leads = !is_standby && leader == Some(self.shared.handle.identity().member_id);
        self.shared.health.change_role(leads);
        *self.shared.history.lock() = None;
        if leads || is_standby {
            self.archiver.forget();
        } else {
            self.fill().await;
        }
        if is_standby {
            tracing::info!("--archive-to has no effect until this standby has taken over");
            return (None, None);
        }
        let since = self.shared.runtime.now();
        let leading =
            Leading { since, round: None, inspected: since, is_failing: false, is_reported: false };
        let period = self.shared.idle.saturating_add(self.shared.health.lag_max());
        let audit = (leader.is_some() && !leads).then(|| Audit::new(since + FILL_WAIT, period));
        (leads.then_some(leading), audit)
    }

    fn is_due(&self, leading: &Leading) -> bool {
        let index = self.archiver.progress().position.index;
        let is_filling = || {
            self.archiver.history().is_some() && self.member.bytes_after(index) >= self.early_bytes
        };
        self.next_round(leading) <= self.shared.runtime.now()
            || (!leading.is_failing && is_filling())
    }

    fn next_round(&self, leading: &Leading) -> Moment {
        // A long interval must not delay the recovery from a failure or a gap.
        let is_recovering = leading.is_failing || self.archiver.base().is_none();
        let interval = self.shared.settings.interval;
        let pause = if is_recovering { interval.min(FILL_WAIT) } else { interval };
        leading.round.map_or(leading.since, |round| round + pause)
    }

    async fn fill(&mut self) {
        if self.shared.is_standby() || retention_record::check_encryption(&self.shared).is_err() {
            return;
        }
        if self.shared.handle.check_feature(quorate_duties::Feature::Archive).is_err() {
            return;
        }
        let before = self.archiver.progress();
        if let Err(error) = self.archiver.fill(&self.member).await {
            let error = format!("{:#}", anyhow::Error::new(error));
            tracing::warn!(error, "this member's newest changes were not archived");
        }
        health::count_progress(&self.shared.metrics, before, self.archiver.progress());
    }

    async fn lead(&mut self, leading: &mut Leading) {
        let begun = self.shared.runtime.now();
        let before = self.archiver.progress();
        leading.round = Some(begun);
        // A new cluster reaches the feature level of timelines before it serves, and may do so in
        // the middle of a round. The next round records the timeline.
        let is_starting = !self.shared.handle.serves() && !leading.is_failing;
        let outcome = self.round(leading).await;
        self.shared.retention_record.note_round(&self.archiver);
        health::count_progress(&self.shared.metrics, before, self.archiver.progress());
        *self.shared.history.lock() = self.archiver.history().map(str::to_owned);
        let failure = outcome.err().map(|error| format!("{error:#}"));
        leading.is_failing = failure.is_some();
        if let Some(reason) = &failure
            && (is_starting || self.shared.is_interrupted())
        {
            tracing::debug!(reason, "a round of the archive was interrupted");
            return;
        }
        match &failure {
            Some(error) if !leading.is_reported => tracing::error!(error, "archiving has failed"),
            None if leading.is_reported => tracing::info!("archiving has resumed"),
            _ => {}
        }
        leading.is_reported = leading.is_failing;
        self.shared.health.note_proof(!leading.is_failing && self.archiver.base().is_some());
        if leading.is_failing {
            self.bases.make_room();
        }
        self.shared.metrics.failures.add(leading.is_failing.into());
        self.shared.health.note_round(begun, failure, self.archiver.is_after_gap());
    }

    async fn round(&mut self, leading: &mut Leading) -> anyhow::Result<()> {
        self.shared.handle.check_feature(quorate_duties::Feature::Archive)?;
        retention_record::check_encryption(&self.shared).inspect_err(|_| self.archiver.forget())?;
        self.member.cluster.for_backup().await?;
        let pause = self.shared.settings.interval.saturating_mul(INSPECT_INTERVALS);
        if self.shared.runtime.elapsed(leading.inspected) >= pause.min(INSPECT_PAUSE_MAX) {
            self.archiver.inspect(&self.member, self.shared.runtime.wall_ms()).await?;
            leading.inspected = self.shared.runtime.now();
        } else if leading.is_failing {
            self.archiver.confirm(&self.member)?;
        }
        let may_skip = self.shared.runtime.elapsed(leading.since) >= FILL_WAIT;
        let now_ms = self.shared.runtime.wall_ms();
        self.archiver.lead(&self.member, now_ms, milliseconds(self.shared.idle), may_skip).await?;
        *self.shared.history.lock() = self.archiver.history().map(str::to_owned);
        self.bases.tend(&mut self.archiver, &self.member)
    }
}
