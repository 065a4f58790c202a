//! Adds sites to a server: the flags `--site-*`, the rules of sites in the key space, the task
//! `sites`, the parent's service, and `quorate demo --topology`.

mod console;
mod flags;
mod topology;

use std::sync::Arc;

use anyhow::Context;
use quorate_assembly::{Extension, Member, Process};
use quorate_console::SitesView;
use quorate_daemon::{
    DaemonExtension,
    demo::TopologyDemo,
    flags::{Settings, table::Topic},
};
use quorate_duties::codes::CodeList;
use quorate_etcd_api::{metrics::Metrics, sites::SiteLayer};
use quorate_etcd_server::ServerConfig;
use quorate_sites_uplink::{GrpcLink, ParentLink, SiteDriver, UplinkConfig};
use quorate_tls::Tls;

pub use quorate_advice::locality::Topology;
pub use topology::Network;

/// A simulator's stand-in for a site's connections.
pub trait ParentDialer: Send + Sync {
    /// A site's link to its parent.
    fn parent(&self, config: &UplinkConfig) -> Arc<dyn ParentLink>;
}

/// The extension `sites`.
#[derive(Debug)]
pub struct Sites;

impl Extension for Sites {
    fn name(&self) -> &'static str {
        "sites"
    }

    fn prepare_member(&self, config: &mut ServerConfig) -> anyhow::Result<()> {
        config.site_rules = Some(quorate_sites::RULES);
        Ok(())
    }

    /// The driver runs on every member, since the replicated state may need it without a flag.
    fn start_member(&self, member: &mut Member) -> anyhow::Result<()> {
        let Process { config, metrics, ports, .. } = &member.process;
        let link = |uplink: &UplinkConfig| match ports.dialers.get::<Arc<dyn ParentDialer>>() {
            Some(dialer) => dialer.parent(uplink),
            None => Arc::new(GrpcLink::new(uplink.clone())),
        };
        let uplink = config.extensions.get().map(|it: &UplinkConfig| (it.clone(), link(it)));
        let driver = SiteDriver::start(&ports.runtime, member.handle.clone(), uplink)
            .context("start a thread")?;
        metrics.subsystems.register(driver.subsystem());
        metrics.registry.add_collector(driver.collector());
        member.attachments.layers.insert::<Arc<dyn SiteLayer>>(Arc::clone(&driver) as _);
        member.attachments.services.push(Arc::clone(&driver) as _);
        let page = Arc::new(console::SitesPage(Arc::clone(&driver)));
        member.attachments.layers.insert(driver);
        member.attachments.layers.insert::<Arc<dyn SitesView>>(page);
        Ok(())
    }
}

impl DaemonExtension for Sites {
    fn flags(&self) -> &'static [Topic] {
        &[Topic { rank: 190, heading: "Sites", flags: flags::FLAGS }]
    }

    fn finding_codes(&self) -> &'static [CodeList] {
        &[quorate_sites::codes::ALL]
    }

    fn finish_settings(&self, settings: &mut Settings) -> Result<(), String> {
        let flags: flags::SiteFlags = settings.server.extensions.of();
        if let Some(uplink) = flags.open(settings.tls_policy.clone())? {
            settings.server.extensions.set(uplink);
        }
        Ok(())
    }

    fn watch_process(&self, _: &Metrics, config: &ServerConfig) -> Vec<(&'static str, Arc<Tls>)> {
        let tls = config.extensions.get().and_then(|uplink: &UplinkConfig| uplink.tls.clone());
        Vec::from_iter(tls.map(|tls| ("uplink", tls)))
    }

    fn topology_demo(&self) -> Option<TopologyDemo> {
        Some(topology::run)
    }
}

/// The driver that answers the calls of sites at `member`.
pub fn driver_of(member: &Member) -> Option<&Arc<SiteDriver>> {
    member.attachments.layers.get()
}
