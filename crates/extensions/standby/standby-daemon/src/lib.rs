//! Adds standbys to a server: the flags `--standby-*` and `--listen-takeover-urls`, the follower's
//! tasks `standby*`, its layer of etcd's API, and the thread `takeover`, which opens the source's
//! addresses.

mod flags;
mod kubeadm;
mod takeover;

use std::sync::Arc;

use anyhow::Context;
use quorate_assembly::{Extension, Member, MemberPart, Process, StopStage, Stopping};
use quorate_daemon::{
    DaemonExtension,
    flags::{Settings, table::Topic},
};
use quorate_duties::codes::CodeList;
use quorate_etcd_api::{metrics::Metrics, serve::ClientPort, standby::StandbyLayer};
use quorate_etcd_standby::{
    GrpcDialer, SourceDialer, StandbyConfig, StandbyDriver, StandbyMetrics,
};

use crate::{kubeadm::OwnPod, takeover::TakeoverListener};

/// The extension `standby`.
#[derive(Debug)]
pub struct Standby;

impl Extension for Standby {
    fn name(&self) -> &'static str {
        "standby"
    }

    /// The driver runs on every member, since the replicated state may need it without a flag.
    fn start_member(&self, member: &mut Member) -> anyhow::Result<()> {
        let Process { config, metrics, ports, .. } = &member.process;
        let source = |standby: &StandbyConfig| {
            let simulated = ports.dialers.get::<Arc<dyn SourceDialer>>().cloned();
            simulated.unwrap_or_else(|| Arc::new(GrpcDialer(standby.tls.clone())))
        };
        let vfs = Arc::clone(&ports.volumes) as _;
        let driver = StandbyDriver::start(
            &ports.runtime,
            vfs,
            source,
            member.handle.clone(),
            config,
            metrics,
        );
        let driver = driver.context("start the standby's follower")?;
        member.attachments.layers.insert::<Arc<dyn StandbyLayer>>(driver);
        Ok(())
    }
}

impl DaemonExtension for Standby {
    fn flags(&self) -> &'static [Topic] {
        &[
            Topic { rank: 10, heading: "Member", flags: flags::LISTEN_FLAGS },
            Topic { rank: 200, heading: "Standby", flags: flags::FLAGS },
        ]
    }

    fn finding_codes(&self) -> &'static [CodeList] {
        &[quorate_etcd_standby::codes::ALL]
    }

    fn finish_settings(&self, settings: &mut Settings) -> Result<(), String> {
        let flags: flags::StandbyFlags = settings.server.extensions.of();
        if let Some(standby) = flags.open(settings.tls_policy.clone())? {
            settings.server.extensions.set(standby);
        }
        if let Some(pod) = OwnPod::of(settings) {
            settings.server.extensions.set(pod);
        }
        Ok(())
    }

    fn register_metrics(&self, metrics: &Metrics) {
        metrics.registry.group::<StandbyMetrics>();
    }

    fn after_ports(&self, member: &mut Member, port: &ClientPort) -> anyhow::Result<()> {
        let Process { config, metrics, .. } = &member.process;
        if config.extensions.get::<OwnPod>().is_some() {
            OwnPod::report(member.handle.clone(), metrics);
        }
        let addresses = config.listen_takeover.clone();
        let listener =
            TakeoverListener::start(member.handle.clone(), port.clone(), addresses, metrics);
        member.add_part(Box::new(TakeoverPart(listener.context("use --listen-takeover-urls")?)));
        Ok(())
    }
}

/// The listener at the source's addresses, until it has stopped.
#[derive(Debug)]
struct TakeoverPart(Option<TakeoverListener>);

impl MemberPart for TakeoverPart {
    fn stop<'a>(&'a mut self, stage: StopStage, _: &'a dyn Fn(&'static str)) -> Stopping<'a> {
        if let Some(listener) = self.0.take_if(|_| stage == StopStage::ClosingPort) {
            listener.stop();
        }
        Box::pin(std::future::ready(true))
    }
}
