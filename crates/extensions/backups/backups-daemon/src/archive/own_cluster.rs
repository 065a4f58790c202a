//! A member as a client of its own cluster's regions, with the certificates of its client port.

use std::{sync::Arc, time::Duration};

use quorate_etcd_api::backend::Backend;
use quorate_etcd_server::{Handle, ServerConfig};
use quorate_tikv_backup::{ClusterClient, Error};
use quorate_tikv_client::DirectDialer;

/// The time that a backup waits for TiKV's API, which opens some time after the member starts.
const START_WAIT_MAX: Duration = Duration::from_secs(30);

/// A member's connection settings for its own cluster's TiKV API.
#[derive(Debug)]
pub(crate) struct OwnCluster {
    /// The member.
    pub(crate) handle: Handle,
    dialer: DirectDialer,
    own_urls: Vec<String>,
}

impl OwnCluster {
    /// Dials nothing yet.
    pub(crate) fn new(config: &ServerConfig, handle: &Handle) -> Self {
        let dialer = DirectDialer(config.client_tls.clone());
        let own_urls = config.advertise_client_urls.clone();
        Self { handle: handle.clone(), dialer, own_urls }
    }

    /// Connects over sockets, so a simulator cannot call it.
    pub(crate) async fn connect(&self) -> Result<ClusterClient, Error> {
        let dialer = Arc::new(self.dialer.clone());
        let client = ClusterClient::connect(dialer, &self.endpoints(), START_WAIT_MAX).await?;
        Ok(client.in_background())
    }

    /// Connects for a backup, which would pass for whole while restored regions are missing.
    pub(crate) async fn connect_for_backup(&self) -> anyhow::Result<ClusterClient> {
        let is_unfinished = crate::scheduled::awaits_regions(&self.handle).await;
        anyhow::ensure!(!is_unfinished, "the cluster has not finished the restore of the regions");
        Ok(self.connect().await?)
    }

    /// This member's URLs first; the others are for a member without a store.
    fn endpoints(&self) -> Vec<String> {
        let members = self.handle.members();
        let urls = members.into_iter().flat_map(|member| member.client_ur_ls);
        let others = urls.filter(|url| !self.own_urls.contains(url));
        self.own_urls.iter().cloned().chain(others).collect()
    }
}
