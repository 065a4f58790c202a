//! Scheduled backups. A stopping server does not wait for these threads: an unfinished backup never
//! has a backup's file name.
//!
//! etcd's keys and the [`regions`] have a thread each, so that neither delays the other or ages out
//! its files. They share the metrics, so that a member's backups look fresh only if both are.
//! If `--backup-dir` is a URL, one thread writes both as full copies into a [`repository`].
//! [`health`] reports their failures, and [`restore`] loads the regions of a restored backup.

mod awaited;
mod cipher;
mod early;
mod health;
mod plain_directory;
mod read_back;
mod regions;
mod repository;
mod restore;
mod rotation;

use std::{
    num::NonZeroUsize,
    sync::{
        Arc,
        mpsc::{self, Receiver, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use crate::{
    OwnCluster,
    timeline::{Cluster, StartCounter},
};
use anyhow::{Context, ensure};
use parking_lot::Mutex;
use quorate_age::BackupRecipients;
use quorate_archive_target::{Directory, Target};
use quorate_duties::BackupPart;
use quorate_etcd_api::{
    backend::{Backend, ServerError},
    metrics::Metrics,
};
use quorate_etcd_archive::lineage::{LOOSE_FILES_FOLDER, Ledger};
use quorate_etcd_bft_server::BftHandle;
use quorate_etcd_disk::backup::{BackupDir, BackupSource, Provenance};
use quorate_etcd_kv::{Reader, Timeline};
use quorate_etcd_member::BackupMetrics;
use quorate_etcd_server::{Handle, ServerConfig, TroughWait};
use quorate_host::{RecoveredIdentity, wall_clock};
use quorate_tikv_backup::RegionBackupSeries;
use quorate_tikv_client::LocalDialer;
use quorate_vfs::{RealVfs, Vfs};

pub(crate) use self::{
    awaited::awaits_regions,
    early::EarlyBackup,
    repository::{named_by as repository_at, writer_of},
};
use self::{
    cipher::AgeCipher, health::BackupHealth, plain_directory::PlainDirectory, rotation::Rotation,
};

/// The longest delay before a failed backup is retried.
const BACKUP_RETRY_MAX: Duration = Duration::from_mins(1);
/// A backup is abandoned if its disk makes no progress for this long.
const BACKUP_STALL_MAX: Duration = Duration::from_mins(1);
/// Syncing, verifying and renaming a backup report no progress. They may take this many times as
/// long as writing it.
const BACKUP_FINISH_FACTOR: u64 = 10;
/// The longest wait for a period of low load. It is also at most three quarters of the interval.
const BACKUP_WAIT: Duration = Duration::from_hours(18);

/// The longest wait of a backup for its member to serve, and the pause between two looks.
const SERVING_WAIT_MAX: Duration = Duration::from_secs(10);
const SERVING_PAUSE: Duration = Duration::from_millis(50);

/// A member whose keys are saved, in any mode of consensus.
trait SavedMember: Backend {
    /// The backup's record of the cluster.
    fn provenance(&self) -> anyhow::Result<Provenance>;

    /// Delays a due backup until a period of low load, if the member can predict one.
    fn await_trough(&self, _interval: Duration) {}

    /// Warns if a backup of the keys alone leaves data out.
    fn warn_of_regions(&self) {}

    /// Whether a backup must wait for a restore. A loose file cannot say that it lacks regions, and
    /// would take the place of one that has them.
    fn awaits_restore(&self, _is_loose: bool) -> bool {
        false
    }

    /// Refuses a state that is not complete.
    fn check_complete(&self, _state: &Reader) -> anyhow::Result<()> {
        Ok(())
    }
}

impl SavedMember for BftHandle {
    fn provenance(&self) -> anyhow::Result<Provenance> {
        Ok(Self::provenance(self)?)
    }
}

impl SavedMember for Handle {
    fn provenance(&self) -> anyhow::Result<Provenance> {
        Ok(Self::provenance(self))
    }

    fn await_trough(&self, interval: Duration) {
        await_trough(self, interval);
    }

    fn warn_of_regions(&self) {
        self.warn_if_backup_lacks_regions();
    }

    fn awaits_restore(&self, is_loose: bool) -> bool {
        let reader = self.reader();
        let restore = reader.unfinished_restore();
        // A member that joins learns the fact with its first state.
        reader.applied().index == 0 || restore.awaits_members || (is_loose && restore.stands())
    }

    fn check_complete(&self, state: &Reader) -> anyhow::Result<()> {
        Ok(self.refuse_if_loading(state)?)
    }
}

/// Starts the backups that `config` schedules. A restart does not postpone the next one.
///
/// # Errors
/// A thread cannot be started. An unusable directory only fails the backups; the member still
/// serves.
pub(super) fn begin(
    config: &ServerConfig,
    handle: &Handle,
    cluster: &Arc<Cluster>,
    early: &Arc<EarlyBackup>,
    start: &Arc<StartCounter>,
    metrics: &Arc<Metrics>,
    store: Option<LocalDialer>,
) -> anyhow::Result<()> {
    let url =
        crate::schedule(config).dir.as_deref().map(repository::named_by).transpose()?.flatten();
    let health = Arc::new(BackupHealth::new(url.is_some()));
    if restore::is_pending(config, handle) {
        restore::begin(config, handle, store, Arc::clone(&health))?;
    }
    // Only now, since the other members take a report without the restore for its end.
    metrics.subsystems.register(Arc::clone(&health) as _);
    let saves = !handle.membership().me.is_witness() && !cluster.is_drill();
    let Some(dir) = crate::schedule(config).dir.clone().filter(|_| saves) else { return Ok(()) };
    let vfs: Arc<dyn Vfs> = Arc::new(RealVfs);
    let own =
        RecoveredIdentity::find(&vfs, &config.data_dir).context("read the data directory's id")?;
    let series = own.directory.0;
    let keep = crate::schedule(config).keep;
    let regions_keep = crate::schedule(config).regions_keep.map_or(Some(keep), NonZeroUsize::new);
    let freshness = Arc::new(Freshness {
        metrics: metrics.registry.group(),
        handle: handle.clone(),
        health,
        saves_regions: regions_keep.is_some() && url.is_none(),
        cluster: Arc::clone(cluster),
        early: Arc::clone(early),
        start: Arc::clone(start),
        plain_directory: plain_directory(config, series).filter(|_| url.is_none()),
        newest: Mutex::default(),
    });
    if let Some(url) = url {
        let regions = regions_keep.map(|_| OwnCluster::new(config, handle));
        return repository::begin(config, url, series, regions, freshness);
    }
    let recipients = recipients(config)?;
    if let Some(keep) = regions_keep {
        let series =
            RegionBackupSeries { dir: dir.clone(), series, keep, recipients: recipients.clone() };
        regions::begin(config, series, Arc::clone(&freshness))?;
    }
    begin_keys(config, BackupDir { vfs, dir, series, keep }, recipients, freshness)
}

/// As [`begin`], for a member with `--consensus bft`.
pub(super) fn begin_bft(
    config: &ServerConfig,
    handle: &BftHandle,
    cluster: &Arc<Cluster>,
    early: &Arc<EarlyBackup>,
    start: &Arc<StartCounter>,
    metrics: &Arc<Metrics>,
) -> anyhow::Result<()> {
    let dir = crate::schedule(config).dir.clone().filter(|_| !cluster.is_drill());
    let Some(dir) = dir else { return Ok(()) };
    let url = repository::named_by(&dir)?;
    let health = Arc::new(BackupHealth::new(url.is_some()));
    metrics.subsystems.register(Arc::clone(&health) as _);
    // No member starts over under its id, and each bootstrap gives the cluster a new one.
    let series = handle.identity().cluster_id ^ handle.identity().member_id;
    let freshness = Arc::new(Freshness {
        metrics: metrics.registry.group(),
        handle: handle.clone(),
        health,
        saves_regions: false,
        cluster: Arc::clone(cluster),
        early: Arc::clone(early),
        start: Arc::clone(start),
        plain_directory: plain_directory(config, series).filter(|_| url.is_none()),
        newest: Mutex::default(),
    });
    if let Some(url) = url {
        return repository::begin(config, url, series, None, freshness);
    }
    let dir = BackupDir { vfs: Arc::new(RealVfs), dir, series, keep: crate::schedule(config).keep };
    begin_keys(config, dir, recipients(config)?, freshness)
}

fn plain_directory(config: &ServerConfig, series: u64) -> Option<PlainDirectory> {
    let schedule = crate::schedule(config);
    let dir = schedule.dir.clone().filter(|_| schedule.encrypt_to.is_none())?;
    Some(PlainDirectory::new(dir, series))
}

fn recipients(config: &ServerConfig) -> anyhow::Result<Option<Arc<BackupRecipients>>> {
    let recipients = crate::schedule(config).encrypt_to.as_deref().map(BackupRecipients::read);
    Ok(recipients.transpose()?.map(Arc::new))
}

/// Starts the thread that saves etcd's keys.
fn begin_keys(
    config: &ServerConfig,
    dir: BackupDir,
    recipients: Option<Arc<BackupRecipients>>,
    freshness: Arc<Freshness<impl SavedMember>>,
) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    let interval = crate::schedule(config).interval;
    let cipher = recipients.map(|recipients| AgeCipher::new(recipients, &config.data_dir));
    let backups = Backups { dir, cipher, runtime, freshness };
    let work = move || backups.run(interval);
    thread::Builder::new().name("backups".into()).spawn(work).context("start a thread")?;
    Ok(())
}

/// The start times of the newest backups, in Unix seconds; 0 if there is none.
#[derive(Default)]
struct Newest {
    keys: u64,
    regions: u64,
}

/// Publishes the time up to which all of the cluster's data is saved.
struct Freshness<M = Handle> {
    metrics: Arc<BackupMetrics>,
    handle: M,
    health: Arc<BackupHealth>,
    /// The regions have a schedule of their own.
    saves_regions: bool,
    cluster: Arc<Cluster>,
    early: Arc<EarlyBackup>,
    start: Arc<StartCounter>,
    plain_directory: Option<PlainDirectory>,
    newest: Mutex<Newest>,
}

impl<M: SavedMember> Freshness<M> {
    /// Calls `take` every `interval`, and sooner after a failure. `newest` is the time in the name
    /// of the newest backup so far.
    fn keep(
        &self,
        part: BackupPart,
        interval: Duration,
        newest: Option<u64>,
        take: impl Fn(u64) -> anyhow::Result<()>,
    ) {
        // A time in the future says nothing of a backup's age.
        let newest = newest.filter(|seconds| *seconds <= wall_clock().as_secs()).unwrap_or(0);
        self.note(part, newest);
        let mut pause = first_pause(interval, newest);
        self.health.watch(part, interval, pause);
        loop {
            let early = (part == BackupPart::Keys).then_some(&*self.early);
            let is_early = if let Some(early) = early {
                early.wait(pause)
            } else {
                thread::sleep(pause);
                false
            };
            if pause == interval && !is_early {
                self.handle.await_trough(interval);
            }
            while self.handle.awaits_restore(!self.health.has_copies) {
                thread::sleep(SERVING_PAUSE);
            }
            let seconds = wall_clock().as_secs();
            let begun = Instant::now();
            pause = interval;
            let checked = self.plain_directory.as_ref().map_or(Ok(()), PlainDirectory::check);
            let auth_revision = self.handle.reader().auth().revision();
            let taken = checked.and_then(|()| take(seconds));
            if let Some(early) = early {
                early.note(auth_revision, taken.is_ok());
            }
            if let Err(error) = taken {
                let is_stopping = matches!(error.downcast_ref(), Some(ServerError::Stopped));
                let error = format!("{error:#}");
                self.fail(part, error.clone());
                match part {
                    BackupPart::Keys | BackupPart::Regions if is_stopping => {
                        tracing::info!("a backup was given up, since the member is stopping");
                    }
                    BackupPart::Keys => tracing::error!(error, "a backup failed"),
                    BackupPart::Regions => tracing::error!(error, "a backup of regions failed"),
                }
                pause = interval.min(BACKUP_RETRY_MAX);
            } else {
                self.note(part, seconds);
                self.health.succeeded(part, begun.elapsed());
                self.metrics.backups.increment();
            }
        }
    }

    /// The timeline of the next backup. A new cluster reaches the feature level for that before its
    /// members serve, so its first backup waits for them.
    fn timeline(&self, runtime: &tokio::runtime::Runtime) -> anyhow::Result<Option<Timeline>> {
        let began = Instant::now();
        while !self.cluster.serves() && began.elapsed() < SERVING_WAIT_MAX {
            thread::sleep(SERVING_PAUSE);
        }
        runtime.block_on(self.cluster.for_backup())
    }

    /// Counts a start for the next backup and leaves it in `target`, so that a clone of this
    /// process shows there. The backup goes on after a failure.
    fn leave_start(
        &self,
        runtime: &tokio::runtime::Runtime,
        target: &dyn Target,
        timeline: Option<&Timeline>,
    ) {
        let Some(own) = timeline else { return };
        runtime.block_on(self.start.renew(&self.cluster));
        let put = |mut ledger: Ledger| ledger.put_start(target, own, || self.start.latest());
        if let Err(error) = Ledger::read(target).and_then(put) {
            tracing::debug!(%error, "the start was not recorded");
        }
    }

    fn fail(&self, part: BackupPart, why: String) {
        self.health.failed(part, why);
        self.metrics.backup_failures.increment();
    }

    fn note(&self, part: BackupPart, seconds: u64) {
        let mut newest = self.newest.lock();
        match part {
            BackupPart::Keys => newest.keys = seconds,
            BackupPart::Regions => newest.regions = seconds,
        }
        let regions = if self.owes_regions() { newest.regions } else { u64::MAX };
        self.metrics.backup_seconds.set(newest.keys.min(regions).cast_signed());
    }

    /// A store table that cannot be read counts as one with stores.
    fn owes_regions(&self) -> bool {
        self.saves_regions && !matches!(self.handle.reader().store_table(), Ok(None))
    }
}

struct Backups<M> {
    dir: BackupDir,
    cipher: Option<AgeCipher>,
    runtime: tokio::runtime::Runtime,
    freshness: Arc<Freshness<M>>,
}

impl<M: SavedMember> Backups<M> {
    fn run(&self, interval: Duration) {
        // A new timeline needs a backup at once, since a restore takes none of an earlier one.
        let newest = self.dir.newest_seconds().ok().flatten().filter(|seconds| {
            let Ok(Some(own)) = self.freshness.timeline(&self.runtime) else {
                return true;
            };
            let ledger = Ledger::read(&self.records()).unwrap_or_default();
            ledger.timeline_of_file(self.dir.series, *seconds) == Some(own.id)
        });
        self.freshness.keep(BackupPart::Keys, interval, newest, |seconds| self.take(seconds));
    }

    fn records(&self) -> Directory {
        Directory::new(self.dir.dir.join(LOOSE_FILES_FOLDER))
    }

    /// Monitors a backup until it ends. A hung backup counts as failed at once, since it may never
    /// end.
    fn guard(&self, source: &BackupSource, ended: &Receiver<()>) {
        let mut timer = FinishTimer::default();
        while ended.recv_timeout(BACKUP_STALL_MAX) == Err(RecvTimeoutError::Timeout) {
            if timer.is_over(source.is_released()) || source.give_up_if_stalled() {
                let why = format!("the disk of {} hangs", self.dir.dir.display());
                self.freshness.fail(BackupPart::Keys, why);
                tracing::error!(dir = %self.dir.dir.display(), "the disk of a backup hangs");
                return;
            }
        }
    }

    fn take(&self, seconds: u64) -> anyhow::Result<()> {
        let begun = Instant::now();
        let Freshness { handle, metrics, .. } = &*self.freshness;
        // A partitioned member must not save stale state as a new backup.
        self.runtime.block_on(handle.read_barrier()).context("catch up with the cluster")?;
        let timeline = self.freshness.timeline(&self.runtime)?;
        // This creates the directory.
        self.dir.newest_seconds()?;
        self.freshness.leave_start(&self.runtime, &self.records(), timeline.as_ref());
        let rotation = Rotation::begin(&self.dir.dir, self.dir.series, timeline)?;
        let seconds = rotation.seconds(seconds);
        let reader = handle.reader();
        ensure!(!reader.is_corrupt(), "the alarm CORRUPT is raised, and earlier backups are kept");
        handle.check_complete(&reader)?;
        if !self.freshness.saves_regions {
            handle.warn_of_regions();
        }
        let revision = reader.revision();
        let source = &BackupSource::new(reader, handle.provenance()?)?;
        let (path, size_bytes) = thread::scope(|scope| {
            let (_running, ended) = mpsc::channel();
            thread::Builder::new()
                .spawn_scoped(scope, move || self.guard(source, &ended))
                .context("start a thread")?;
            let cipher = self.cipher.as_ref().map(|cipher| cipher as _);
            anyhow::Ok(self.dir.take_with(cipher, source, seconds, &|it| rotation.may_replace(it))?)
        })?;
        metrics.backup_bytes.set(size_bytes.cast_signed());
        tracing::info!(path = %path.display(), revision, size_bytes, took = ?begun.elapsed(), "saved and verified a backup");
        Ok(())
    }
}

/// The number of checks of a backup during its writing, and after it.
#[derive(Default)]
struct FinishTimer {
    writing: u64,
    finishing: u64,
}

impl FinishTimer {
    /// Counts one check, and returns whether finishing has taken too long.
    fn is_over(&mut self, is_written: bool) -> bool {
        self.writing += u64::from(!is_written);
        self.finishing += u64::from(is_written);
        self.finishing >= (1 + self.writing) * BACKUP_FINISH_FACTOR
    }
}

/// Delays a due backup until a period of low load. Retries, and the first backup after a start, do
/// not wait.
fn await_trough(handle: &Handle, interval: Duration) {
    let mut wait = TroughWait::new((interval / 4 * 3).min(BACKUP_WAIT));
    let mut holds = || wait.holds(handle.host().clock.now(), handle.trough_in());
    if holds() {
        tracing::info!(trough_in = ?handle.trough_in(), "a backup waits for a trough of the load");
    }
    while holds() {
        thread::sleep(Duration::from_secs(1));
    }
}

/// The rest of the interval since the newest backup.
fn first_pause(interval: Duration, newest_seconds: u64) -> Duration {
    interval
        .saturating_sub(Duration::from_secs(wall_clock().as_secs().saturating_sub(newest_seconds)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finishing_a_backup_may_take_ten_times_as_long_as_writing_it() {
        for (writing, finishing) in [(0, 10), (3, 40)] {
            let mut timer = FinishTimer::default();
            let over = (1..100).find(|look| timer.is_over(*look > writing));
            assert_eq!(over, Some(writing + finishing));
        }
    }
}
