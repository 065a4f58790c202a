//! The process's outgoing calls, over sockets.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, anyhow};
use quorate_archive_target::{Target, TargetUrl};
use quorate_assembly::Dialer;
use quorate_etcd_api::{sites::UplinkConfig, standby::StandbyConfig};
use quorate_etcd_standby::{GrpcDialer, SourceDialer};
use quorate_net::ask_member;
use quorate_sites_uplink::{GrpcLink, ParentLink};
use quorate_tasks::{BoxFuture, Runtime};
use quorate_tls::Tls;

pub(super) struct SocketDialer {
    pub(super) runtime: Runtime,
    pub(super) peer_tls: Option<Arc<Tls>>,
}

impl Dialer for SocketDialer {
    fn ask_store(
        &self,
        address: &str,
        question: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<anyhow::Result<Vec<u8>>> {
        let address = address.to_owned();
        let tls = self.peer_tls.clone();
        let ask = move || ask_member(&address, &question, tls.as_deref(), timeout);
        let answer = self.runtime.spawn_blocking("store-question", ask);
        Box::pin(async { Ok(answer?.await.context("the question has panicked")??) })
    }

    fn archive(&self, url: &str) -> anyhow::Result<Arc<dyn Target>> {
        Ok(TargetUrl::parse(url).map_err(|why| anyhow!(why))?.open()?)
    }

    fn parent(&self, config: &UplinkConfig) -> Arc<dyn ParentLink> {
        Arc::new(GrpcLink::new(config.clone()))
    }

    fn source(&self, config: &StandbyConfig) -> Arc<dyn SourceDialer> {
        Arc::new(GrpcDialer(config.tls.clone()))
    }
}
