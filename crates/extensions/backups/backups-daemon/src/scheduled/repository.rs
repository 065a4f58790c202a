//! Scheduled backups into a repository, when `--backup-dir` is a URL.
//!
//! Each is one full copy with etcd's keys and the regions. It is streamed in parts, so it needs no
//! room on the member's disk, and is read back before it counts.

use std::{
    cell::{Cell, RefCell},
    io::Write,
    path::Path,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use crate::OwnCluster;
use anyhow::{Context, Result, anyhow, ensure};
use quorate_age::{AgeWriter, BackupRecipients};
use quorate_archive_target::{Bounded, TargetUrl};
use quorate_cli_common::datadir::PENDING_REGIONS;
use quorate_duties::BackupPart;
use quorate_etcd_archive::{
    ClusterLabel, Error,
    copies::{self, CopyFileKind, CopyWriter, FullCopy},
    copy_expiry::CopySeries,
};
use quorate_etcd_disk::backup::{Export, MemberLocation};
use quorate_etcd_kv::Timeline;
use quorate_etcd_server::ServerConfig;
use quorate_host::wall_clock_ms;
use quorate_tikv_backup::RegionArchive;
use tokio::runtime::Runtime;

use super::{Freshness, SavedMember, read_back::ReadBack, recipients};

/// The longest call of the target. A copy that waits for one holds the state that it is read from.
const COPY_CALL_TIME_MAX: Duration = Duration::from_mins(1);
/// The longest delay of the first copy of a member with a store. A cluster that was just restored
/// looks as if it had no regions until their loading has begun.
const FIRST_COPY_DELAY: Duration = Duration::from_mins(1);

const LACKS_SETTINGS: &str = "a scheduled backup lacks the regions' settings and zone rules";

/// The repository that a value of `--backup-dir` names; `None` for a plain path.
pub(crate) fn named_by(dir: &Path) -> Result<Option<TargetUrl>> {
    let url = dir.to_str().filter(|_| TargetUrl::local_path(dir).is_err());
    url.map(TargetUrl::parse).transpose().map_err(|why| anyhow!(why))
}

/// Starts the thread that writes copies. `directory` is the number of the member's data, and
/// `regions` is `None` if the member saves none.
pub(super) fn begin(
    config: &ServerConfig,
    url: TargetUrl,
    directory: u64,
    regions: Option<OwnCluster>,
    freshness: Arc<Freshness<impl SavedMember>>,
) -> Result<()> {
    let series = CopySeries {
        cluster_id: freshness.handle.identity().cluster_id,
        writer: writer_of(directory, &config.name, &config.advertise_client_urls),
        keep: crate::schedule(config).keep,
    };
    let schedule = CopySchedule {
        target: Bounded::new(url.open()?, COPY_CALL_TIME_MAX),
        url,
        series,
        recipients: recipients(config)?,
        regions,
        config: config.clone(),
        freshness,
        last_written: Cell::default(),
        read_back: RefCell::default(),
    };
    let work = move || schedule.run();
    thread::Builder::new().name("backups".into()).spawn(work).context("start a thread")?;
    Ok(())
}

/// A copy of a data directory that runs under another name or address gets another number, so that
/// it never ages out the original's copies.
pub(crate) fn writer_of(directory: u64, name: &str, urls: &[String]) -> u32 {
    crc32c::crc32c(format!("{directory:x} {name} {}", urls.join(",")).as_bytes())
}

struct CopySchedule<M> {
    url: TargetUrl,
    target: Bounded,
    series: CopySeries,
    recipients: Option<Arc<BackupRecipients>>,
    regions: Option<OwnCluster>,
    config: ServerConfig,
    freshness: Arc<Freshness<M>>,
    /// When this process last wrote a copy, even an incomplete one.
    last_written: Cell<Option<Instant>>,
    read_back: RefCell<ReadBack>,
}

impl<M: SavedMember> CopySchedule<M> {
    fn run(&self) {
        let interval = crate::schedule(&self.config).interval;
        let newest = self.series.newest(&self.target).ok().flatten();
        // New keys need a copy at once, since the former ones may be lost.
        let newest = newest.filter(|copy| copy.recipients == self.fingerprint());
        let newest = newest.filter(|copy| self.is_of_present_timeline(copy));
        let newest = newest.filter(|copy| copy.gaps.is_empty()).map(|copy| copy.keys_ms / 1000);
        if newest.is_none() && self.config.features().has(quorate_duties::Feature::Regions) {
            thread::sleep(interval.min(FIRST_COPY_DELAY));
        }
        self.freshness.keep(BackupPart::Keys, interval, newest, |_| self.take());
    }

    /// If the regions fail, etcd's keys are still saved once in each interval, in a copy with a gap.
    fn take(&self) -> Result<()> {
        // The runtime is the copy's own, so that its connections close when it ends.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = &self.freshness.handle;
        runtime.block_on(handle.read_barrier()).context("catch up with the cluster")?;
        let timeline = self.timeline(&runtime)?;
        self.check_encryption(timeline.as_ref())?;
        self.freshness.leave_start(&runtime, &self.target, timeline.as_ref());
        let has_stores = self.config.data_dir.join(PENDING_REGIONS).exists()
            || handle.reader().unfinished_restore().loader.is_some()
            || !matches!(handle.reader().store_table(), Ok(None))
            || self
                .regions
                .as_ref()
                .is_some_and(|it| runtime.block_on(super::awaits_regions(&it.handle)));
        let mut out = self.begin_copy()?;
        let mut facts = FullCopy { timeline, ..FullCopy::default() };
        let Some(cluster) = self.regions.as_ref().filter(|_| has_stores) else {
            if has_stores {
                facts.gaps.push("the regions are left out by --backup-regions-keep 0".to_owned());
            }
            return self.finish_with_keys(&runtime, out, facts);
        };
        let regions_ms = wall_clock_ms();
        let Err(error) = self.write_regions(&runtime, cluster, &mut out) else {
            let warnings = vec![LACKS_SETTINGS.to_owned()];
            return self.finish_with_keys(
                &runtime,
                out,
                FullCopy { regions_ms, warnings, ..facts },
            );
        };
        drop(out);
        // Neither a finding nor a manifest is encrypted.
        let why = RegionArchive::without_keys(&format!("{error:#}"));
        if self
            .last_written
            .get()
            .is_none_or(|at| at.elapsed() >= crate::schedule(&self.config).interval)
        {
            facts.gaps.push(format!("the regions are missing: {why}"));
            self.finish_with_keys(&runtime, self.begin_copy()?, facts)?;
        }
        Err(anyhow!("only etcd's keys are saved, and not the regions: {why}"))
    }

    /// A new timeline needs a copy at once, since a restore takes none of an earlier one.
    fn is_of_present_timeline(&self, copy: &FullCopy) -> bool {
        let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
            return true;
        };
        let present = runtime.block_on(self.freshness.cluster.catch_up());
        let present = present.and_then(|()| self.timeline(&runtime));
        let id = |timeline: &Option<Timeline>| timeline.as_ref().map(|it| it.id);
        present.map_or(true, |present| id(&present) == id(&copy.timeline))
    }

    /// The timeline of the next copy. The member must have caught up.
    fn timeline(&self, runtime: &Runtime) -> Result<Option<Timeline>> {
        let Freshness { cluster, handle, .. } = &*self.freshness;
        let Some(own) = self.freshness.timeline(runtime)? else { return Ok(None) };
        // A copy that is ahead of the log shows that the cluster's disks were set back.
        let is_ahead = |copy: FullCopy| {
            copy.timeline.is_some_and(|it| it.id == own.id)
                && copy.index > handle.reader().applied().index
        };
        if self.series.newest(&self.target)?.is_some_and(is_ahead) {
            runtime.block_on(cluster.fork(own.id))?;
        }
        cluster.current()
    }

    /// Refuses a plain copy that follows encrypted ones, and would age them out.
    fn check_encryption(&self, timeline: Option<&Timeline>) -> Result<()> {
        if self.recipients.is_none() {
            let members = self.freshness.handle.provenance()?.members;
            let label = ClusterLabel::new(&self.config.initial_cluster_token, &members);
            let is_encrypted = self.series.newest(&self.target)?.is_some_and(|it| it.is_encrypted)
                || copies::encrypted_of(&self.target, self.series.cluster_id, &label, timeline)?
                    .is_some();
            ensure!(
                !is_encrypted,
                "the backups in {} are encrypted, and this one would not be: give this member \
                 --backup-encrypt-to, or another --backup-dir",
                self.url
            );
        }
        Ok(())
    }

    fn fingerprint(&self) -> String {
        self.recipients.as_ref().map_or_default(|keys| keys.fingerprint())
    }

    fn begin_copy(&self) -> Result<CopyWriter<'_>> {
        let name = self.series.next_name(&self.target, wall_clock_ms())?;
        Ok(CopyWriter::begin(&self.target, name, self.recipients.is_some()))
    }

    fn write_regions(
        &self,
        runtime: &Runtime,
        cluster: &OwnCluster,
        out: &mut CopyWriter<'_>,
    ) -> Result<()> {
        let is_pending = self.config.data_dir.join(PENDING_REGIONS).exists();
        ensure!(!is_pending, "the regions of a restore are not loaded yet");
        self.write_file(out, CopyFileKind::Regions, |out| {
            runtime.block_on(Box::pin(async {
                let cluster = cluster.connect_for_backup().await?;
                anyhow::Ok(quorate_tikv_backup::save(&cluster, out, &|_| {}).await?)
            }))?;
            Ok(())
        })
    }

    /// Adds etcd's keys to a copy, finishes it, and removes old copies.
    fn finish_with_keys(
        &self,
        runtime: &Runtime,
        mut out: CopyWriter<'_>,
        facts: FullCopy,
    ) -> Result<()> {
        let keys_ms = wall_clock_ms();
        let Freshness { handle, metrics, health, .. } = &*self.freshness;
        // A partitioned member must not save stale state as a new backup.
        runtime.block_on(handle.read_barrier()).context("catch up with the cluster")?;
        let reader = handle.reader();
        let ended_ms = wall_clock_ms();
        ensure!(!reader.is_corrupt(), "the alarm CORRUPT is raised, and earlier backups are kept");
        handle.check_complete(&reader)?;
        let revision = reader.revision();
        let cluster_id = self.series.cluster_id;
        let provenance = handle.provenance()?;
        let label = ClusterLabel::new(&self.config.initial_cluster_token, &provenance.members);
        let facts = FullCopy {
            index: reader.applied().index,
            locations: MemberLocation::all(&reader),
            label,
            recipients: self.fingerprint(),
            ..facts
        };
        let export = Export::new(reader, provenance);
        self.write_file(&mut out, CopyFileKind::Keys, |out| Ok(export.write_to(out)?))?;
        let facts =
            FullCopy { cluster_id, revision, keys_ms, ended_ms, is_scheduled: true, ..facts };
        let copy = out.finish(facts)?;
        self.last_written.set(Some(Instant::now()));
        let size_bytes = copy.size_bytes();
        let is_complete = copy.gaps.is_empty();
        metrics.backup_bytes.set(size_bytes.cast_signed());
        tracing::info!(repository = %self.url, copy = copy.name, revision, size_bytes, is_complete, "saved a copy and read it back");
        health.note_expiry(expiry_failure(self.series.prune(&self.target, &copy)));
        if let Err(error) = self.read_earlier_copies() {
            tracing::warn!(error = format!("{error:#}"), "earlier backups were not read back");
        }
        Ok(())
    }

    fn read_earlier_copies(&self) -> Result<()> {
        let mut names = self.series.names(&self.target)?;
        let mut read_back = self.read_back.borrow_mut();
        // The newest was just read.
        names.pop();
        let read = read_back.step(&self.target, &names);
        *self.freshness.health.damage.lock() = read_back.damage();
        Ok(read?)
    }

    fn write_file(
        &self,
        out: &mut CopyWriter<'_>,
        kind: CopyFileKind,
        fill: impl FnOnce(&mut dyn Write) -> Result<()>,
    ) -> Result<()> {
        if let Some(recipients) = &self.recipients {
            let mut encrypted = AgeWriter::begin(&mut *out, recipients)?;
            fill(&mut encrypted)?;
            encrypted.finish()?;
        } else {
            fill(out)?;
        }
        Ok(out.end_file(kind)?)
    }
}

/// The reason for a finding. Keys that may not delete are a supported set-up, and give none.
fn expiry_failure(pruned: Result<(), Error>) -> Option<String> {
    let error = pruned.err()?;
    let is_denied = matches!(error, Error::Target(quorate_archive_target::Error::Denied { .. }));
    let error = format!("{:#}", anyhow::Error::new(error));
    if is_denied {
        tracing::info!(error, "old backups stay until `quorate backup expire` removes them");
        return None;
    }
    tracing::error!(error, "old backups cannot be removed");
    Some(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denied_delete_is_no_failure() {
        let [name, place, why] = ["copies/a", "a bucket", "no"].map(String::from);
        let denied = quorate_archive_target::Error::Denied { action: "remove", name, place, why };
        assert_eq!(expiry_failure(Err(denied.into())), None);
        let hangs = quorate_archive_target::Error::Hangs(COPY_CALL_TIME_MAX);
        assert!(expiry_failure(Err(hangs.into())).unwrap().contains("has not answered"));
    }

    #[test]
    fn copied_directory_at_another_address_has_its_own_series() {
        let at = |url: &str| writer_of(7, "m1", &[url.to_owned()]);
        assert_ne!(at("http://10.0.0.1:2379"), at("http://10.0.0.2:2379"));
    }
}
