//! Scheduled backups of all regions. The member takes them as a client of its own cluster, with the
//! certificates of its client port.

use std::{
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use crate::OwnCluster;
use anyhow::Context;
use quorate_duties::BackupPart;
use quorate_etcd_server::ServerConfig;
use quorate_tikv_backup::RegionBackupSeries;

use super::{Freshness, rotation::Rotation};

/// The polling interval while the cluster has no stores.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn begin(
    config: &ServerConfig,
    series: RegionBackupSeries,
    freshness: Arc<Freshness>,
) -> anyhow::Result<()> {
    let cluster = OwnCluster::new(config, &freshness.handle);
    let backups = RegionBackups { series, freshness, cluster };
    let interval = crate::schedule(config).interval;
    let work = move || backups.run(interval);
    thread::Builder::new().name("backups-regions".into()).spawn(work).context("start a thread")?;
    Ok(())
}

struct RegionBackups {
    series: RegionBackupSeries,
    freshness: Arc<Freshness>,
    cluster: OwnCluster,
}

impl RegionBackups {
    fn run(&self, interval: Duration) {
        while !self.freshness.owes_regions() {
            thread::sleep(POLL_INTERVAL);
        }
        let newest = self.series.newest_seconds().ok().flatten();
        self.freshness.keep(BackupPart::Regions, interval, newest, |seconds| self.take(seconds));
    }

    /// The runtime is the backup's own, so that its connections close when it ends.
    fn take(&self, seconds: u64) -> anyhow::Result<()> {
        let begun = Instant::now();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let timeline = self.freshness.timeline(&runtime)?;
        // This creates the directory.
        self.series.newest_seconds()?;
        let rotation = Rotation::begin(&self.series.dir, self.series.series, timeline)?;
        let may_replace = |seconds| rotation.may_replace(seconds);
        let take = async {
            let cluster = self.cluster.connect_for_backup().await?;
            anyhow::Ok(self.series.take(&cluster, rotation.seconds(seconds), &may_replace).await?)
        };
        let (path, info) = runtime.block_on(take)?;
        tracing::info!(
            path = %path.display(),
            timestamp = info.contents.timestamp,
            keys = info.contents.total().keys,
            size_bytes = info.size_bytes,
            took = ?begun.elapsed(),
            "saved and verified a backup of regions"
        );
        Ok(())
    }
}
