//! Archives the regions: one thread appends increments, and another writes a base when one is due.
//! The leader does both as a client of its own cluster, like a scheduled backup of regions.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context, ensure};
use quorate_archive_target::Target;
use quorate_cli_common::datadir::PENDING_REGIONS;
use quorate_etcd_api::metrics::Metrics;
use quorate_etcd_member::RegionArchiveMetrics;
use quorate_etcd_server::ServerConfig;
use quorate_host::milliseconds;
use quorate_tasks::{Job, Moment, Runtime};
use quorate_tikv_backup::{ClusterClient, IncrementWriter, RegionArchive, RoundOutcome};
use quorate_tikv_client::physical_ms;

use super::{Archiving, IDLE_TICK, OwnCluster, TICK, health::ArchiveHealth, stop::RecordedMember};

/// The least pause after a failed round.
const ROUND_RETRY: Duration = Duration::from_secs(1);
/// The least pause after a failed base.
const BASE_RETRY: Duration = Duration::from_secs(5);
/// The longest pause after a base.
const BASE_PAUSE_MAX: Duration = Duration::from_mins(10);
/// The least pause between two attempts to make room while rounds fail.
const EXPIRE_PAUSE: Duration = Duration::from_mins(1);
/// The target's listing is compared with the chain once in this many rounds.
const CHECK_ROUNDS: u64 = 30;

/// Starts the thread, which idles while the cluster has no stores. Returns its way to the cluster.
pub(super) fn begin(
    config: &ServerConfig,
    shared: &Arc<Archiving>,
    metrics: &Metrics,
) -> anyhow::Result<Option<Arc<OwnCluster>>> {
    // The client of TiKV's API needs sockets.
    if !shared.settings.has_regions || shared.runtime.is_simulated() {
        return Ok(None);
    }
    let health = Arc::new(ArchiveHealth::of_regions(&shared.runtime, shared.settings.interval));
    metrics.subsystems.register(Arc::clone(&health) as _);
    let cluster = Arc::new(OwnCluster::new(config, &shared.handle));
    let regions = Arc::new(Regions {
        cluster: Arc::clone(&cluster),
        pending: config.data_dir.join(PENDING_REGIONS),
        is_restored: config.data_dir.join(PENDING_REGIONS).exists(),
        increments_target: shared.bounded_target(),
        bases_target: shared.bounded_target(),
        shared: Arc::clone(shared),
        metrics: metrics.registry.group(),
        health,
        is_base_failing: AtomicBool::new(false),
    });
    let executor = executor()?;
    let work = move || executor.block_on(Box::pin(regions.run()));
    shared.runtime.spawn_blocking("archive-regions", work).context("start a thread")?;
    Ok(Some(cluster))
}

/// What the two threads share.
struct Regions {
    shared: Arc<Archiving>,
    cluster: Arc<OwnCluster>,
    /// The file of a restored member's regions, which exists until they are loaded.
    pending: PathBuf,
    /// That file existed at the start.
    is_restored: bool,
    increments_target: Arc<dyn Target>,
    bases_target: Arc<dyn Target>,
    metrics: Arc<RegionArchiveMetrics>,
    health: Arc<ArchiveHealth>,
    is_base_failing: AtomicBool,
}

/// The state between two rounds. After a failure it is read from the target again.
struct Session {
    cluster: ClusterClient,
    writer: IncrementWriter,
    newest_base: Option<u64>,
    rounds: u64,
    /// The target has lost an object up to this timestamp, so only a later base is of use.
    lost_until: u64,
}

/// The base that is being written, with its start and its history.
type RunningBase = (Moment, String, Job<Option<u64>>);

/// The schedule of bases, which outlasts sessions so that only one is written at a time.
struct Bases {
    runtime: Runtime,
    running: Option<RunningBase>,
    not_before: Moment,
}

impl Regions {
    async fn run(self: &Arc<Self>) {
        let mut bases = Bases {
            runtime: self.shared.runtime.clone(),
            running: None,
            not_before: self.shared.runtime.now(),
        };
        loop {
            if let Some(history) = self.history() {
                self.health.change_role(true);
                Box::pin(self.lead(&history, &mut bases)).await;
                self.health.change_role(false);
            }
            if self.has_regions() {
                self.shared.runtime.sleep(TICK).await;
            } else {
                self.shared.runtime.rest(IDLE_TICK).await;
            }
        }
    }

    /// Those of a restore count, so that a history which lacks them does not pass for whole.
    fn has_regions(&self) -> bool {
        self.shared.has_stores()
            || self.shared.handle.unfinished_restore().loader.is_some()
            || (self.is_restored && self.pending.exists())
    }

    /// The history, while this member leads a cluster with regions.
    fn history(&self) -> Option<String> {
        self.shared.history().filter(|_| self.has_regions() && !self.shared.stop.is_over())
    }

    /// Waits for the next round. A stop ends the wait, unless the last round has failed.
    async fn pause(&self, pause: Duration, is_failing: bool) {
        let runtime = &self.shared.runtime;
        let begun = self.shared.runtime.now();
        let least = if is_failing { ROUND_RETRY } else { Duration::ZERO };
        while runtime.elapsed(begun) < if self.shared.stop.has_begun() { least } else { pause } {
            runtime.sleep(pause.saturating_sub(runtime.elapsed(begun)).min(TICK)).await;
        }
    }

    async fn lead(self: &Arc<Self>, history: &str, bases: &mut Bases) {
        let mut session = None;
        let mut is_failing = false;
        let mut is_after_gap = false;
        let mut expired: Option<Moment> = None;
        while self.history().as_deref() == Some(history) {
            let begun = self.shared.runtime.now();
            let outcome = Box::pin(self.round(history, session.take(), bases)).await;
            let mut pause =
                self.shared.settings.interval.saturating_sub(self.shared.runtime.elapsed(begun));
            match outcome {
                Ok((next, has_gap)) => {
                    (session, is_after_gap) = (Some(next), has_gap);
                    if std::mem::take(&mut is_failing) {
                        tracing::info!("archiving the regions has resumed");
                    }
                    self.health.note_round(begun, None, is_after_gap);
                }
                Err(error) if self.shared.is_interrupted() => {
                    let reason = format!("{error:#}");
                    tracing::debug!(reason, "a round of the regions' archive was interrupted");
                    // A stop would cut the usual pause short.
                    self.pause(ROUND_RETRY, true).await;
                    continue;
                }
                Err(error) => {
                    let error = format!("{error:#}");
                    if self.pending.exists() {
                        tracing::debug!(reason = error, "the archive waits for the regions");
                    } else if !std::mem::replace(&mut is_failing, true) {
                        tracing::error!(error, "archiving the regions has failed");
                    }
                    self.shared.metrics.failures.increment();
                    let error = RegionArchive::without_keys(&error);
                    self.health.note_round(begun, Some(error), is_after_gap);
                    pause = pause.max(ROUND_RETRY);
                    // A full target takes no base, after which the retention would run.
                    if expired.is_none_or(|at| self.shared.runtime.elapsed(at) >= EXPIRE_PAUSE) {
                        self.shared.retention_record.ask_for_expiry();
                        expired = Some(self.shared.runtime.now());
                    }
                }
            }
            self.pause(pause, is_failing).await;
        }
    }

    /// Also returns whether the chain follows a gap, and has no base yet.
    async fn round(
        self: &Arc<Self>,
        history: &str,
        session: Option<Session>,
        bases: &mut Bases,
    ) -> anyhow::Result<(Session, bool)> {
        let mut session = match session {
            Some(session) => session,
            None => Box::pin(self.resume(history)).await?,
        };
        let RoundOutcome { chain_start, timestamp, size_bytes, gap } =
            session.writer.round(&session.cluster).await?;
        self.metrics.bytes.add(size_bytes);
        self.metrics.until_seconds.set((physical_ms(timestamp) / 1000).cast_signed());
        if let Some(reason) = gap {
            self.shared.metrics.gaps.increment();
            tracing::warn!(reason, "the archive of regions goes on after a gap");
        }
        session.newest_base = session.newest_base.max(bases.finished(history));
        let since = chain_start.max(session.lost_until);
        let mut usable = session.newest_base.filter(|base| *base >= since);
        if let Some(base) = usable.filter(|_| session.rounds.is_multiple_of(CHECK_ROUNDS))
            && !session.writer.is_complete(base, timestamp)?
        {
            self.archive(&self.increments_target, history).expect_regions()?;
            (session.lost_until, usable) = (timestamp, None);
            self.shared.metrics.gaps.increment();
            tracing::warn!("the target has lost objects of the regions' archive");
        }
        session.rounds += 1;
        let current = usable.filter(|base| !self.shared.retention_record.replaces_regions(*base));
        let age_ms = current.map(|base| physical_ms(timestamp.saturating_sub(base)));
        if age_ms.is_none_or(|age_ms| age_ms >= milliseconds(self.shared.settings.base_interval)) {
            bases.begin(self, history)?;
        }
        let is_after_gap = usable.is_none() && session.newest_base.is_some();
        Ok((session, is_after_gap))
    }

    async fn resume(&self, history: &str) -> anyhow::Result<Session> {
        let archive = self.archive(&self.increments_target, history);
        archive.expect_regions()?;
        ensure!(!self.pending.exists(), "the restored regions are not loaded yet");
        let cluster = self.cluster.connect_for_backup().await?;
        let newest_base = archive.newest_base()?;
        let member = Arc::new(RecordedMember(Arc::clone(&self.shared)));
        let writer = IncrementWriter::resume(archive)?.beside(member);
        Ok(Session { cluster, writer, newest_base, rounds: 0, lost_until: 0 })
    }

    /// Writes a base and asks for the retention. Returns the base's timestamp.
    fn write_base(&self, history: &str) -> Option<u64> {
        let archive = self.archive(&self.bases_target, history);
        let begun = self.shared.runtime.now();
        let mut written = None;
        let mut write = || {
            let base = async { archive.write_base(&self.cluster.connect().await?).await };
            let (timestamp, size_bytes) =
                executor()?.block_on(Box::pin(base)).context("write a full backup")?;
            written = Some(timestamp);
            self.metrics.bytes.add(size_bytes);
            let took = self.shared.runtime.elapsed(begun);
            tracing::info!(timestamp, size_bytes, ?took, "archived a full copy of the regions");
            anyhow::Ok(())
        };
        let failure = write().err().map(|error| format!("{error:#}"));
        self.shared.retention_record.ask_for_expiry();
        if failure.is_some() && self.shared.stop.has_begun() {
            return None;
        }
        let was_failing = self.is_base_failing.swap(failure.is_some(), Relaxed);
        self.shared.metrics.failures.add(failure.is_some().into());
        if let Some(error) = failure.as_ref().filter(|_| !was_failing) {
            tracing::error!(error, "archiving the regions has failed");
        }
        self.health.note_base(failure.as_deref().map(RegionArchive::without_keys));
        written
    }

    fn archive(&self, target: &Arc<dyn Target>, history: &str) -> RegionArchive {
        RegionArchive::new(Arc::clone(target), history, self.shared.recipients.clone())
            .compressing(super::member::compresses(&self.shared.handle))
    }
}

impl Bases {
    /// The timestamp of a base that has just been completed. The pause after a base is as long as
    /// that base took, so that repeated gaps do not occupy the cluster.
    fn finished(&mut self, history: &str) -> Option<u64> {
        let (begun, own, thread) = self.running.take_if(|(.., thread)| thread.is_finished())?;
        let written = thread.into_output().flatten();
        let least = if written.is_some() { Duration::ZERO } else { BASE_RETRY };
        self.not_before =
            self.runtime.now() + self.runtime.elapsed(begun).clamp(least, BASE_PAUSE_MAX);
        written.filter(|_| own == history)
    }

    fn begin(&mut self, regions: &Arc<Regions>, history: &str) -> anyhow::Result<()> {
        if self.running.is_none() && self.runtime.now() >= self.not_before {
            let regions = Arc::clone(regions);
            let own = history.to_owned();
            let thread = self
                .runtime
                .spawn_blocking("archive-regions-base", move || regions.write_base(&own))
                .context("start a thread")?;
            self.running = Some((self.runtime.now(), history.to_owned(), thread));
        }
        Ok(())
    }
}

fn executor() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}
