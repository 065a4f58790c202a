//! Both APIs in one history: the restore points on offer, and the regions' part of a restore.

use std::{ops::RangeInclusive, path::Path, sync::Arc};

use anyhow::{Context, bail};
use quorate_age::BackupIdentities;
use quorate_archive_target::Target;
use quorate_cli_common::{
    datadir::PENDING_REGIONS,
    progress::{ProgressReporter, ProgressUnit},
};
use quorate_ctl::backup_scratch::Reserve;
use quorate_etcd_archive::{
    Catalog, Error, Goal, HistoryRecord, Offer, Point, RestorableTimes, Restore, RestoreNote,
    RestorePoint, RestoredRegions,
};
use quorate_tikv_backup::{
    RegionArchive, RegionCatalog, RegionGoal, RegionGoalKind, RegionMiss, RegionRestorePoint,
    RegionTimeline,
};
use quorate_tikv_client::physical_ms;
use quorate_vfs::{RealVfs, Vfs};

use super::shown_time;

/// The offers that a refusal names, those nearest to the goal.
const OFFERS_SHOWN: usize = 8;
/// The context of a failure to read the regions.
const WAYS_OUT: &str =
    "restore the regions (choose an earlier time, or leave them out with --skip-regions)";

/// A range of Unix milliseconds, and whether it is restorable or a gap.
pub(in crate::offline) type RegionStretch = (bool, RangeInclusive<u64>);

/// The regions' restorable times in a history and the gaps after them; `None` without regions.
pub(in crate::offline) fn stretches(
    target: &Arc<dyn Target>,
    history: &str,
) -> anyhow::Result<Option<Vec<RegionStretch>>> {
    let catalog = RegionArchive::new(Arc::clone(target), history, None).catalog()?;
    Ok(catalog.has_regions().then(|| stretches_of(&catalog)))
}

/// A time stands for the last timestamp of its millisecond, so a range's last one is left out.
fn stretches_of(catalog: &RegionCatalog) -> Vec<RegionStretch> {
    let ranges = catalog.ranges();
    let mut stretches = Vec::new();
    let next_starts = ranges.iter().skip(1).map(|next| *next.start()).chain(catalog.end());
    for (range, next) in ranges.iter().zip(next_starts) {
        let until_ms = physical_ms(*range.end()).saturating_sub(1);
        stretches.push((true, physical_ms(*range.start())..=until_ms));
        // A base may be newer than the last increment for a short time.
        if catalog.has_increment_after(*range.end()) {
            stretches.push((false, until_ms..=physical_ms(next)));
        }
    }
    stretches
}

/// The restore points of a history that cover both APIs.
pub(in crate::offline) fn offers(
    target: &Arc<dyn Target>,
    keys: &Catalog,
) -> anyhow::Result<Vec<Offer>> {
    let timeline = RestorableTimes::read(&**target, keys)?;
    let Some((_, regions)) = open(target, keys)? else { return Ok(timeline.offers()) };
    let reaches = |Point { index, time_ms, .. }| {
        let plan = regions.plan(RegionGoal { kind: RegionGoalKind::Revision, index, time_ms });
        plan.is_ok_and(|plan| !plan.is_older())
    };
    Ok(timeline.offers_within(&regions.times(), reaches))
}

/// `None` if the history has no regions.
fn open(
    target: &Arc<dyn Target>,
    keys: &Catalog,
) -> anyhow::Result<Option<(RegionArchive, RegionTimeline)>> {
    let archive = RegionArchive::new(Arc::clone(target), keys.history(), None);
    let mut catalog = archive.catalog().context("list the archive of regions")?;
    if !catalog.has_regions() {
        return Ok(None);
    }
    if keys.is_forked() {
        // Later increments may be those of either cluster.
        catalog.cut_after(keys.stretches().pop().map_or(0, |last| last.to.time_ms));
    }
    let timeline = archive.timeline(catalog).context("list the archive of regions")?;
    Ok(Some((archive, timeline)))
}

/// The lines of the offers nearest to `time_ms`.
fn shown_offers(offers: &[Offer], time_ms: u64) -> String {
    let next = offers.partition_point(|offer| *offer.times.end() < time_ms);
    let first =
        next.saturating_sub(OFFERS_SHOWN / 2).min(offers.len().saturating_sub(OFFERS_SHOWN));
    let line = |Offer { times, .. }: &Offer| {
        format!("\n  {} to {}", shown_time(*times.start()), shown_time(*times.end()))
    };
    let lines: String = offers.iter().skip(first).take(OFFERS_SHOWN).map(line).collect();
    if lines.is_empty() { "\n  there are none yet".to_owned() } else { lines }
}

/// The true time of the keys that a restore leads to.
pub(in crate::offline) fn keys_time(restore: &Restore<'_>) -> String {
    let RestorePoint { revision, time_ms, .. } = restore.restore_point();
    let when = match restore.undated() {
        Some(times) => format!(
            "an unknown time between {} and {}",
            shown_time(*times.start()),
            shown_time(*times.end())
        ),
        None => shown_time(*time_ms),
    };
    format!("etcd's keys are those of revision {revision}, at {when}.")
}

/// The refusal of a time that the archive does not know, with the times around it.
pub(in crate::offline) fn explain_time(error: &Error) -> Option<String> {
    let Error::TimeUnknown { before_ms, after_ms, .. } = error else { return None };
    let before = shown_time(*before_ms);
    let after = shown_time(*after_ms);
    Some(format!("{error}\n  the unknown times lie between {before} and {after}"))
}

/// The regions of one restore.
pub(in crate::offline) struct RegionRestore {
    archive: RegionArchive,
    restore_point: RegionRestorePoint,
    pub(super) source: RestoredRegions,
}

impl RegionRestore {
    /// Finds the regions of the `restore_point` to which `goal` leads in `keys`; `None` if the
    /// history has none.
    pub(in crate::offline) fn plan(
        target: &Arc<dyn Target>,
        keys: &Catalog,
        restore_point: &RestorePoint,
        goal: Goal,
        accepts_older: bool,
    ) -> anyhow::Result<Option<Self>> {
        let Some((archive, timeline)) = open(target, keys)? else {
            let inherited = Self::inherited(target, restore_note(target, keys)?.as_ref())?;
            if let Some(older) = inherited.as_ref().filter(|_| !accepts_older) {
                tracing::warn!("the archive has no regions of its own{}", older.offer());
            }
            return Ok(inherited.filter(|_| accepts_older));
        };
        let kind = match goal {
            Goal::Time(_) => RegionGoalKind::Time,
            Goal::Revision(_) => RegionGoalKind::Revision,
            Goal::Latest => RegionGoalKind::Latest,
        };
        let RestorePoint { index, time_ms, .. } = *restore_point;
        let why = match timeline.plan(RegionGoal { kind, index, time_ms }) {
            Ok(mut plan) => {
                archive.date_raw_keys(&mut plan).context(WAYS_OUT)?;
                let source = RestoredRegions {
                    history: keys.history().to_owned(),
                    timestamp: plan.restore_point.timestamp,
                    sealed_max: plan.restore_point.sealed_max,
                    transactions_ms: plan.transactions_ms(),
                    raw_ms: plan.raw_ms(),
                };
                let is_older = plan.is_older();
                let found = Self { archive, restore_point: plan.restore_point, source };
                if accepts_older || !is_older {
                    if !plan.is_recorded && goal != Goal::Latest {
                        warn_of_lead(keys, &timeline);
                    }
                    return Ok(Some(found));
                }
                format!("{}, restore", found.offer())
            }
            Err(RegionMiss::NothingBefore) => {
                let note = restore_note(target, keys)?;
                match (Self::inherited(target, note.as_ref())?, note) {
                    (Some(found), _) if accepts_older => return Ok(Some(found)),
                    (Some(found), _) => format!("{}, restore", found.offer()),
                    (None, Some(RestoreNote { regions: Some(source), .. })) => format!(
                        ", or before. Its cluster began with those of the archive {:?}, which this \
                         repository has lost. If a mirror has it, bring it back with `quorate \
                         backup copy`, and add --accept-older. Otherwise restore",
                        source.history
                    ),
                    (None, Some(note)) => format!(
                        ", or before. Its cluster began from the backup {:?}. A restore of that \
                         into a scratch directory leaves the file {PENDING_REGIONS}, which \
                         `quorate ctl region backup restore` loads into a running cluster. So \
                         restore",
                        note.history
                    ),
                    (None, None) => ", or before. Restore".to_owned(),
                }
            }
            Err(RegionMiss::TimeRepeats) => {
                ", since the clock showed that time twice. Use --to-revision, restore".to_owned()
            }
        };
        bail!(
            "the archive does not have the regions at {}{why} only etcd's keys with \
             --skip-regions, or choose --to-time among the times that have both:{}",
            shown_time(time_ms),
            shown_offers(&offers(target, keys)?, time_ms)
        )
    }

    /// The regions with which a restored cluster began, if `target` still has them. They are the
    /// newest known ones of a cluster that was lost before it had archived its own.
    fn inherited(
        target: &Arc<dyn Target>,
        note: Option<&RestoreNote>,
    ) -> anyhow::Result<Option<Self>> {
        let Some(source) = note.and_then(|it| it.regions.clone()) else { return Ok(None) };
        let archive = RegionArchive::new(Arc::clone(target), &source.history, None);
        let catalog = archive.catalog().context(WAYS_OUT)?;
        Ok(catalog.restore_point(source.timestamp).map(|mut restore_point| {
            restore_point.sealed_max = source.sealed_max;
            Self { archive, restore_point, source }
        }))
    }

    /// The part of a message that offers these regions, although they are older.
    fn offer(&self) -> String {
        format!(
            ": the transactional keys would be those of {}, and the raw keys those of {}. \
             Take these with --accept-older",
            shown_time(self.source.transactions_ms),
            shown_time(self.source.raw_ms)
        )
    }

    /// Leaves the regions in a new member's directory, for its first start.
    pub(in crate::offline) fn write(
        &self,
        identities: Option<&BackupIdentities>,
        data_dir: &Path,
    ) -> anyhow::Result<()> {
        let restore_point = &self.restore_point;
        let path = data_dir.join(PENDING_REGIONS);
        let total = Some(restore_point.increments());
        let progress =
            ProgressReporter::begin("replay regions", ProgressUnit::Items("increments"), total);
        let reserve = Reserve::of_restore(data_dir);
        let admit = &|bytes| reserve.admit(bytes);
        let written =
            self.archive.restore(restore_point, identities, &path, admit, &|| progress.add(1));
        progress.end(written).context(WAYS_OUT)?;
        Ok(RealVfs.sync_dir(data_dir)?)
    }

    /// The true time of the regions.
    pub(super) fn time(&self) -> String {
        let RestoredRegions { timestamp, transactions_ms, .. } = self.source;
        format!("The regions are those of {}, timestamp {timestamp}.", shown_time(transactions_ms))
    }

    /// What the operator is told at the end.
    pub(in crate::offline) fn summary(&self, loader: &str) -> String {
        format!(
            "{} Start all members with --tikv. Member {loader} then loads them, and `quorate ctl \
             doctor` reports restore-unfinished until they are verified.\nTheir raw keys have \
             every write up to {}.",
            self.time(),
            shown_time(self.source.raw_ms)
        )
    }
}

/// The restore that made the cluster of a history.
fn restore_note(target: &Arc<dyn Target>, keys: &Catalog) -> anyhow::Result<Option<RestoreNote>> {
    let record = HistoryRecord::read(&**target, keys.history());
    Ok(record.context("read the archive's record")?.and_then(|it| it.restored))
}

/// Warns if regions without checkpoints end so much later than the keys that a time may mean
/// another restore point in each.
fn warn_of_lead(keys: &Catalog, regions: &RegionTimeline) {
    let end = keys.stretches().pop().map(|last| last.to.time_ms);
    if let Some(lead_ms) = end.and_then(|end_ms| regions.unrecorded_lead_ms(end_ms)) {
        tracing::warn!(
            "the regions' archive ends {} s after that of etcd's keys: if their timestamps were \
             ahead of the clock at the chosen restore point, the restored regions are older than \
             the keys",
            lead_ms / 1000
        );
    }
}
