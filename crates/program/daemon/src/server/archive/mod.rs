//! The continuous backup: the thread that appends the feed to the archive, and the one that writes
//! a [`base`] meanwhile. Neither holds a lock that the member needs while it calls the target.

mod audit;
mod base;
mod health;
mod member;
mod regions;

use std::{
    sync::{
        Arc,
        mpsc::{self, Receiver, RecvTimeoutError, Sender},
    },
    thread,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context, anyhow, ensure};
use parking_lot::Mutex;
use quorate_age::BackupRecipients;
use quorate_archive_target::{Bounded, Target, TargetUrl};
use quorate_etcd_api::{
    backend::{Backend, Status},
    metrics::Metrics,
};
use quorate_etcd_archive::{Archiver, SEGMENT_BYTES};
use quorate_etcd_member::ArchiveSettings;
use quorate_etcd_server::{Handle, ServerConfig};

use self::{audit::Audit, base::Bases, health::ArchiveHealth, member::Member};
pub(super) use self::{health::ArchiveMetrics, regions::RegionArchiveMetrics};

/// How often the thread looks at the member's role and at its feed.
const TICK: Duration = Duration::from_millis(100);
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

/// What the archive's threads share.
struct Archiving {
    handle: Handle,
    settings: ArchiveSettings,
    /// The longest time between two segments of a healthy archive.
    idle: Duration,
    /// Without deadlines: each thread wraps it in a [`Bounded`] of its own.
    target: Arc<dyn Target>,
    recipients: Option<Arc<BackupRecipients>>,
    metrics: Arc<ArchiveMetrics>,
    health: Arc<ArchiveHealth>,
    history: Mutex<Option<String>>,
}

impl Archiving {
    /// The cluster's history, while this member leads and knows it.
    fn history(&self) -> Option<String> {
        self.history.lock().clone()
    }
}

/// The running thread.
pub(super) struct ArchiveThread {
    stop: Sender<()>,
    stopped: Receiver<()>,
}

impl ArchiveThread {
    /// Archives what the stopped member has applied, so that a restart leaves no gap.
    pub(super) fn stop(self) {
        drop(self.stop);
        if self.stopped.recv_timeout(STOP_WAIT_MAX) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!("the archive's target is slow: the last changes may not be archived");
        }
    }
}

/// Starts archiving, if `config` asks for it. An unusable target does not stop the member.
pub(super) fn begin(
    config: &ServerConfig,
    handle: &Handle,
    metrics: &Metrics,
) -> anyhow::Result<Option<ArchiveThread>> {
    let settings = config.backups.archive.clone();
    let Some(url) = settings.to.as_ref().filter(|_| !handle.is_witness()) else { return Ok(None) };
    let target = TargetUrl::parse(url).map_err(|why| anyhow!(why))?.open()?;
    let recipients = config.backups.encrypt_to.as_deref().map(BackupRecipients::read);
    let health = Arc::new(ArchiveHealth::new(settings.interval));
    metrics.subsystems.register(Arc::clone(&health) as _);
    // Regions are restored to a time that the keys' archive covers, so it must not lag when idle.
    let idle =
        settings.interval.saturating_mul(if config.tikv.is_enabled { 1 } else { IDLE_INTERVALS });
    let shared = Arc::new(Archiving {
        handle: handle.clone(),
        settings,
        idle,
        target,
        recipients: recipients.transpose()?.map(Arc::new),
        metrics: metrics.registry.group(),
        health,
        history: Mutex::default(),
    });
    regions::begin(config, &shared, metrics)?;
    let bounded = Arc::new(Bounded::new(Arc::clone(&shared.target), CALL_TIME_MAX));
    let segments = Segments {
        archiver: Archiver::new(bounded, shared.recipients.clone()),
        member: Member::new(handle.clone(), &config.data_dir)?,
        bases: Bases::new(Arc::clone(&shared)),
        early_bytes: SEGMENT_BYTES.min(config.feed_buffer_bytes / 4),
        shared,
    };
    let ((stop, stopping), (running, stopped)) = (mpsc::channel(), mpsc::channel());
    let work = move || {
        segments.run(&stopping);
        drop(running);
    };
    thread::Builder::new().name("archive".into()).spawn(work).context("start a thread")?;
    Ok(Some(ArchiveThread { stop, stopped }))
}

/// The thread that writes segments. A standby archives nothing until it has taken over, since its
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
    since: Instant,
    round: Option<Instant>,
    inspected: Instant,
    is_failing: bool,
}

impl Segments {
    fn run(mut self, stopping: &Receiver<()>) {
        let (handle, interval) = (self.shared.handle.clone(), self.shared.settings.interval);
        let (mut known, mut leading, mut audit) = (None, None, None);
        while stopping.recv_timeout(TICK.min(interval)) == Err(RecvTimeoutError::Timeout) {
            let Status { leader, raft_term, .. } = handle.status();
            let is_standby = handle.reader().standby_refusal().is_some();
            self.shared.metrics.note_buffer(self.member.buffer_bytes());
            let role = (raft_term, leader, is_standby);
            if known.replace(role) != Some(role) {
                (leading, audit) = self.change_role(leader, is_standby);
            }
            if let Some(leading) = leading.as_mut().filter(|it| self.is_due(it)) {
                self.lead(leading);
            }
            if let Some(audit) = audit.as_mut().filter(|it| it.is_due(Instant::now())) {
                let ends = self.archiver.ends(&self.member).map_err(anyhow::Error::new);
                self.shared.health.note_passive(audit.note(ends, Instant::now()));
            }
        }
        self.fill();
    }

    fn change_role(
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
            self.fill();
        }
        if is_standby {
            tracing::info!("--archive-to has no effect until this standby has taken over");
            return (None, None);
        }
        let since = Instant::now();
        let leading = Leading { since, round: None, inspected: since, is_failing: false };
        let period = self.shared.idle.saturating_add(self.shared.health.lag_max());
        let audit = (leader.is_some() && !leads).then(|| Audit::new(since + FILL_WAIT, period));
        (leads.then_some(leading), audit)
    }

    fn is_due(&self, leading: &Leading) -> bool {
        let index = self.archiver.progress().position.index;
        let is_filling = || {
            self.archiver.history().is_some() && self.member.bytes_after(index) >= self.early_bytes
        };
        // A long interval must not delay the recovery from a failure or a gap.
        let is_recovering = leading.is_failing || self.archiver.base().is_none();
        let interval = self.shared.settings.interval;
        let pause = if is_recovering { interval.min(FILL_WAIT) } else { interval };
        leading.round.is_none_or(|round| round.elapsed() >= pause)
            || (!leading.is_failing && is_filling())
    }

    fn fill(&mut self) {
        if self.shared.handle.reader().has_sites() {
            return;
        }
        let before = self.archiver.progress();
        if let Err(error) = self.archiver.fill(&self.member) {
            let error = format!("{:#}", anyhow::Error::new(error));
            tracing::warn!(error, "this member's newest changes were not archived");
        }
        self.shared.metrics.count(before, self.archiver.progress());
    }

    fn lead(&mut self, leading: &mut Leading) {
        let (begun, before) = (Instant::now(), self.archiver.progress());
        leading.round = Some(begun);
        let outcome = self.round(leading);
        self.shared.metrics.count(before, self.archiver.progress());
        *self.shared.history.lock() = self.archiver.history().map(str::to_owned);
        let failure = outcome.err().map(|error| format!("{error:#}"));
        match &failure {
            Some(error) if !leading.is_failing => tracing::error!(error, "archiving has failed"),
            None if leading.is_failing => tracing::info!("archiving has resumed"),
            _ => {}
        }
        leading.is_failing = failure.is_some();
        if leading.is_failing {
            self.bases.make_room();
        }
        self.shared.metrics.failures.add(leading.is_failing.into());
        self.shared.health.note_round(begun, failure, self.archiver.is_after_gap());
    }

    fn round(&mut self, leading: &mut Leading) -> anyhow::Result<()> {
        ensure!(
            !self.shared.handle.reader().has_sites(),
            "--archive-to is not supported in a cluster with sites: use --backup-dir"
        );
        let pause = self.shared.settings.interval.saturating_mul(INSPECT_INTERVALS);
        if leading.inspected.elapsed() >= pause.min(INSPECT_PAUSE_MAX) {
            self.archiver.inspect(&self.member, now_ms())?;
            leading.inspected = Instant::now();
        } else if leading.is_failing {
            self.archiver.confirm(&self.member)?;
        }
        let may_skip = leading.since.elapsed() >= FILL_WAIT;
        self.archiver.lead(&self.member, now_ms(), milliseconds(self.shared.idle), may_skip)?;
        *self.shared.history.lock() = self.archiver.history().map(str::to_owned);
        self.bases.tend(&mut self.archiver, &self.member)
    }
}

fn now_ms() -> u64 {
    milliseconds(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
