//! The regions' part of `archive list` and `archive restore`.

use std::{ops::RangeInclusive, path::Path, sync::Arc};

use anyhow::{Context, anyhow};
use quorate_age::BackupIdentities;
use quorate_archive_target::Target;
use quorate_cli_common::{
    datadir::PENDING_REGIONS,
    progress::{ProgressReporter, ProgressUnit},
};
use quorate_etcd_archive::{Catalog, Goal};
use quorate_tikv_backup::{RegionArchive, RegionCatalog, RegionMoment};
use quorate_tikv_client::physical_ms;
use quorate_vfs::{RealVfs, Vfs};

use super::shown_time;

/// The bits of a timestamp below its milliseconds.
const LOGICAL_BITS: u32 = 18;
/// A restore without `--to-time` accepts regions whose archive ends this much before etcd's keys'.
const REGIONS_SLACK_MS: u64 = 60_000;
/// If the regions' archive ends more than this after etcd's keys', their clocks may differ.
const REGIONS_LEAD_MS: u64 = 10_000;

/// A range of Unix milliseconds, and whether it is restorable or a gap.
pub(super) type RegionStretch = (bool, RangeInclusive<u64>);

/// The regions' restorable times in a history and the gaps after them; `None` without regions.
pub(super) fn stretches(
    target: &Arc<dyn Target>,
    history: &str,
) -> anyhow::Result<Option<Vec<RegionStretch>>> {
    let catalog = RegionArchive::new(Arc::clone(target), history, None).catalog()?;
    Ok(catalog.has_regions().then(|| stretches_of(&catalog)))
}

/// A time stands for the last timestamp of its millisecond, so a range's last one is left out.
fn stretches_of(catalog: &RegionCatalog) -> Vec<RegionStretch> {
    let (ranges, mut stretches) = (catalog.ranges(), Vec::new());
    let next_starts = ranges.iter().skip(1).map(|next| *next.start()).chain(catalog.end());
    for (range, next) in ranges.iter().zip(next_starts) {
        let until_ms = physical_ms(*range.end()).saturating_sub(1);
        stretches.push((true, physical_ms(*range.start())..=until_ms));
        // A base may be newer than the last increment for a moment.
        if catalog.has_increment_after(*range.end()) {
            stretches.push((false, until_ms..=physical_ms(next)));
        }
    }
    stretches
}

/// The last timestamp of a millisecond.
fn timestamp_of(time_ms: u64) -> u64 {
    time_ms.saturating_add(1).saturating_mul(1 << LOGICAL_BITS) - 1
}

/// Warns if the regions' archive ends so much later than the keys' that a time may mean another
/// moment in each.
fn warn_of_lead(keys: &Catalog, regions: &RegionCatalog) {
    let Some((last, end)) = keys.stretches().pop().zip(regions.end()) else { return };
    let lead_ms = physical_ms(end).saturating_sub(last.to.time_ms);
    if lead_ms > REGIONS_LEAD_MS {
        tracing::warn!(
            "the regions' archive ends {} s after that of etcd's keys: if their timestamps were \
             ahead of the clock at the chosen moment, the restored regions are older than the keys",
            lead_ms / 1000
        );
    }
}

/// The regions of one restore.
pub(super) struct RegionRestore {
    archive: RegionArchive,
    moment: RegionMoment,
}

impl RegionRestore {
    /// Finds the regions at `time_ms`, where `goal` lies in `keys`; `None` if the history has none.
    pub(super) fn plan(
        target: &Arc<dyn Target>,
        keys: &Catalog,
        time_ms: u64,
        goal: Goal,
    ) -> anyhow::Result<Option<Self>> {
        let archive = RegionArchive::new(Arc::clone(target), keys.history(), None);
        let catalog = archive.catalog().context("list the archive of regions")?;
        if !catalog.has_regions() {
            return Ok(None);
        }
        if goal != Goal::Latest {
            warn_of_lead(keys, &catalog);
        }
        let (timestamp, slack) = (timestamp_of(time_ms), REGIONS_SLACK_MS << LOGICAL_BITS);
        let moment = match goal {
            Goal::Time(_) => catalog.moment(timestamp, 0),
            Goal::Revision(_) => catalog.moment(timestamp, slack),
            Goal::Latest => catalog.latest(timestamp, slack, REGIONS_LEAD_MS << LOGICAL_BITS),
        };
        let moment = moment.ok_or_else(|| {
            let ranges =
                stretches_of(&catalog).into_iter().filter(|(is_restorable, _)| *is_restorable);
            let shown = |(_, range): RegionStretch| {
                format!("\n  {} to {}", shown_time(*range.start()), shown_time(*range.end()))
            };
            let ranges: String = ranges.map(shown).collect();
            anyhow!(
                "the archive does not have the regions at {}: choose --to-time in one of their \
                 ranges, or restore only etcd's keys with --skip-regions{}",
                shown_time(time_ms),
                if ranges.is_empty() { "\n  they have no range yet" } else { &ranges }
            )
        })?;
        Ok(Some(Self { archive, moment }))
    }

    /// Leaves the regions in a new member's directory, for its first start.
    pub(super) fn write(
        &self,
        identities: Option<&BackupIdentities>,
        data_dir: &Path,
    ) -> anyhow::Result<()> {
        let total = Some(self.moment.increments());
        let progress =
            ProgressReporter::begin("replay regions", ProgressUnit::Items("increments"), total);
        let path = data_dir.join(PENDING_REGIONS);
        let written = self.archive.restore(&self.moment, identities, &path, &|| progress.add(1));
        progress.end(written).context(
            "restore the regions (choose an earlier time, or leave them out with --skip-regions)",
        )?;
        Ok(RealVfs.sync_dir(data_dir)?)
    }

    /// What the operator is told at the end.
    pub(super) fn summary(&self, loader: &str) -> String {
        let timestamp = self.moment.timestamp;
        format!(
            "The regions are those of {}, timestamp {timestamp}. Start all members with --tikv. \
             Member {loader} then loads them, and `quorate ctl doctor` reports restore-unfinished \
             until they are verified.",
            shown_time(physical_ms(timestamp))
        )
    }
}
