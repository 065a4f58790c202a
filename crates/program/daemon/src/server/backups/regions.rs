//! Scheduled backups of all regions. The member takes them as a client of its own cluster, with the
//! certificates of its client port.

use std::{
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use anyhow::Context;
use quorate_duties::BackupPart;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_server::{Handle, ServerConfig};
use quorate_tikv_backup::{ClusterClient, Error, RegionBackupSeries};
use quorate_tikv_client::DirectDialer;

use super::Freshness;

/// The polling interval while the cluster has no stores.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time that a backup waits for TiKV's API, which opens some time after the member starts.
const START_WAIT_MAX: Duration = Duration::from_secs(30);

pub(super) fn begin(
    config: &ServerConfig,
    series: RegionBackupSeries,
    freshness: Arc<Freshness>,
) -> anyhow::Result<()> {
    let cluster = OwnCluster::new(config, &freshness.handle);
    let backups = RegionBackups { series, freshness, cluster };
    let interval = config.backups.interval;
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
        let take = async { self.series.take(&self.cluster.connect().await?, seconds).await };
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

/// A member's connection settings for its own cluster's TiKV API.
pub(in crate::server) struct OwnCluster {
    pub(super) handle: Handle,
    dialer: DirectDialer,
    own_urls: Vec<String>,
}

impl OwnCluster {
    pub(in crate::server) fn new(config: &ServerConfig, handle: &Handle) -> Self {
        let (dialer, own_urls) =
            (DirectDialer(config.client_tls.clone()), config.advertise_client_urls.clone());
        Self { handle: handle.clone(), dialer, own_urls }
    }

    pub(in crate::server) async fn connect(&self) -> Result<ClusterClient, Error> {
        ClusterClient::connect(Arc::new(self.dialer.clone()), &self.endpoints(), START_WAIT_MAX)
            .await
    }

    /// This member's URLs first; the others are for a member without a store.
    fn endpoints(&self) -> Vec<String> {
        let members = self.handle.members();
        let urls = members.into_iter().flat_map(|member| member.client_ur_ls);
        let others = urls.filter(|url| !self.own_urls.contains(url));
        self.own_urls.iter().cloned().chain(others).collect()
    }
}
