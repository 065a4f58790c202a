//! The regions' part of a continuous backup: full copies, and a chain of increments.
//!
//! A *base* is an ordinary backup of regions. An *increment* has the versions that were committed
//! between two timestamps, and the state of the raw keys and deleted ranges that were written
//! meanwhile. The two are written independently, so a long base delays no increment.
//!
//! States have no timestamp of their own. They count from the time at which their increment was
//! *sealed*, which is after they were read. So a restore never shows a change from after its time.
//!
//! `catalog` has the names, `bundle` the objects, `increment` their content, `writer` the rounds,
//! `checkpoint` their records, `timeline` the times on offer, and `replay` the restore.
//! `docs/formats/archive-regions.md` lists every byte.

mod bundle;
mod catalog;
mod check;
mod checkpoint;
mod increment;
mod locate;
mod marks;
mod overlay;
mod replay;
mod scan;
#[cfg(test)]
mod tests;
mod timeline;
mod writer;

use std::sync::Arc;

use bytes::Bytes;
use quorate_age::BackupRecipients;
use quorate_archive_target::Target;

use self::{
    bundle::{BundleWriter, Manifest},
    catalog::{BASES, CHANGES, EXPECTED, Entry, PARTS, oldest_needed},
    checkpoint::{Checkpoint, MOMENTS},
};
pub use self::{
    catalog::{RegionCatalog, RegionRestorePoint},
    checkpoint::{ArchivingMember, MemberReading},
    scan::RegionScan,
    timeline::{RegionGoal, RegionGoalKind, RegionMiss, RegionPlan, RegionTimeline},
    writer::{IncrementWriter, RoundOutcome},
};
use crate::{ClusterClient, Error, error::Result};

/// The regions' objects in one history of an archive. Its calls of the target block.
#[derive(Clone, Debug)]
pub struct RegionArchive {
    target: Arc<dyn Target>,
    /// Ends with `/`.
    prefix: String,
    recipients: Option<Arc<BackupRecipients>>,
    compresses: bool,
}

impl RegionArchive {
    /// New objects are encrypted to `recipients`, if there are any.
    pub fn new(
        target: Arc<dyn Target>,
        history: &str,
        recipients: Option<Arc<BackupRecipients>>,
    ) -> Self {
        Self { target, prefix: format!("{history}/regions/"), recipients, compresses: false }
    }

    /// Records that the cluster has regions, so that a restore misses them even if no increment
    /// ever succeeds.
    ///
    /// # Errors
    /// The target's.
    pub fn expect_regions(&self) -> Result<()> {
        if self.target.get(&self.name(EXPECTED))?.is_none() {
            self.target.put(&self.name(EXPECTED), Bytes::from_static(b"1\n"))?;
        }
        Ok(())
    }

    /// The timestamp of the newest base.
    ///
    /// # Errors
    /// The target's.
    pub fn newest_base(&self) -> Result<Option<u64>> {
        Ok(self.entries(BASES, 0)?.last().map(|base| base.timestamp))
    }

    /// Whether an increment has all that was written up to `timestamp`.
    ///
    /// # Errors
    /// The target's.
    pub fn has_reached(&self, timestamp: u64) -> Result<bool> {
        Ok(!self.entries(CHANGES, timestamp)?.is_empty())
    }

    /// Writes a base, and returns its timestamp and its size.
    ///
    /// # Errors
    /// Those of [`save`](crate::save), and the target's.
    pub async fn write_base(&self, cluster: &ClusterClient) -> Result<(u64, u64)> {
        let mut bundle = BundleWriter::new(self, cluster.pd().timestamp().await?);
        let mut out = bundle.encoder()?;
        let to = Box::pin(crate::save(cluster, &mut out, &|_| {})).await?.contents.timestamp;
        out.finish()?;
        let sealed = cluster.pd().timestamp().await?;
        let name = Entry { timestamp: to, other: sealed }.name(BASES);
        Ok((to, bundle.commit(&name, Manifest { to, sealed, ..Manifest::default() })?))
    }

    /// Removes the objects that no restore point needs which is at most `retention` before the
    /// newest base. Both arguments are differences of timestamps. Bases go first, so an
    /// interruption leaves no false promise.
    ///
    /// The time between two bases counts as `step_max` at most, so that neither a clock that jumps
    /// ahead nor a long outage empties the archive.
    ///
    /// # Errors
    /// The target's, or the oldest base that stays is damaged. It is read back whole.
    pub fn expire(&self, retention: u64, step_max: u64) -> Result<()> {
        let bases = self.entries(BASES, 0)?;
        let Some(kept) = oldest_needed(&bases, retention, step_max) else { return Ok(()) };
        let older = || bases.iter().take_while(|base| *base < kept);
        if older().next().is_none() {
            return Ok(());
        }
        self.verify(&kept.name(BASES))?;
        // A later base may have begun before this one, on another member.
        let mut first_stamp = u64::MAX;
        for base in bases.iter().filter(|base| *base >= kept) {
            match self.manifest(&base.name(BASES)) {
                Err(error @ Error::Object { .. }) if base != kept => {
                    tracing::warn!(%error, "a full backup of the regions cannot be restored");
                }
                manifest => first_stamp = first_stamp.min(manifest?.stamp),
            }
        }
        for base in older() {
            self.target.delete(&self.name(&base.name(BASES)))?;
        }
        self.delete_before(CHANGES, kept.timestamp)?;
        self.delete_before(MOMENTS, kept.timestamp)?;
        self.delete_before(PARTS, first_stamp)
    }

    /// The text of a failure for a finding, which any user may read. Errors of requests put keys
    /// and the bounds of regions in quotes, so all from the first quote to the last is left out.
    pub fn without_keys(failure: &str) -> String {
        let Some((before, rest)) = failure.split_once('"') else { return failure.to_owned() };
        let before = before.strip_suffix('b').unwrap_or(before);
        format!("{before}(hidden){}", rest.rsplit_once('"').map_or("", |(_, after)| after))
    }

    fn delete_before(&self, folder: &str, timestamp: u64) -> Result<()> {
        let prefix = self.name(folder);
        let mut after = String::new();
        let timestamp_of = |name: &str| match folder {
            MOMENTS => Checkpoint::parse(name).map(|it| it.to),
            _ => Entry::parse(name).map(|it| it.timestamp),
        };
        loop {
            let page = self.target.list(&prefix, &after)?;
            let is_last = !page.is_truncated || page.names.is_empty();
            for name in page.names {
                match name.strip_prefix(&prefix).and_then(timestamp_of) {
                    Some(own) if own >= timestamp => return Ok(()),
                    Some(_) => self.target.delete(&name)?,
                    None => {}
                }
                after = name;
            }
            if is_last {
                return Ok(());
            }
        }
    }

    fn name(&self, relative: &str) -> String {
        format!("{}{relative}", self.prefix)
    }
}
