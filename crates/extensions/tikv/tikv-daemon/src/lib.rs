//! Adds a store of regions to a server: the flags `--tikv*`, TiKV's and PD's services on the client
//! port, the tasks `tikv` and `store*`, the subsystem `regions`, and the process of a store that is
//! not a member.

mod console;
mod demo;
mod dialer;
mod flags;
mod joined_process;
mod member_store;
mod regions;
mod settings;

use std::sync::{Arc, LazyLock};

use anyhow::ensure;
use quorate_assembly::{BoxFuture, Extension, Member, Volumes};
use quorate_cli_common::datadir::JOINED_STORE_DIR;
use quorate_daemon::{
    DaemonExtension,
    consensus::ConsensusMode,
    flags::{Settings, table::Topic},
    health::checklist::requires_certificates,
};
use quorate_duties::{
    HealthReport,
    Severity::Warning,
    codes::{CodeList, setup::AUTHENTICATION_OFF},
};
use quorate_etcd_server::ServerConfig;
pub use quorate_tikv_store::LinkEvent;
use tonic::transport::Channel;

pub use crate::{
    dialer::StoreDialer,
    member_store::StorePart,
    regions::{
        Backends, Links, Regions,
        joined::{JoinedPeer, JoinedStore, Retired},
    },
    settings::TikvSettings,
};

/// The extension `tikv`.
#[derive(Debug)]
pub struct Tikv;

impl Extension for Tikv {
    fn name(&self) -> &'static str {
        "tikv"
    }

    fn check_directory(
        &self,
        volumes: &Arc<dyn Volumes>,
        config: &ServerConfig,
    ) -> anyhow::Result<()> {
        regions::check_directory(volumes, config)
    }

    fn start_member(&self, member: &mut Member) -> anyhow::Result<()> {
        member_store::attach(member);
        Ok(())
    }
}

impl DaemonExtension for Tikv {
    fn flags(&self) -> &'static [Topic] {
        &[Topic { rank: 30, heading: "TiKV's API and stores", flags: flags::FLAGS }]
    }

    fn finding_codes(&self) -> &'static [CodeList] {
        &[quorate_tikv_pd::codes::ALL, quorate_tikv_lifecycle::codes::ALL]
    }

    fn finish_settings(&self, settings: &mut Settings) -> Result<(), String> {
        flags::finish(settings);
        Ok(())
    }

    fn prepare_process(&self, settings: &Settings) -> anyhow::Result<()> {
        let data_dir = &settings.server.data_dir;
        // A Byzantine-safe member has a refusal of its own for every foreign directory.
        let runs_raft = settings.join_urls.is_empty() && settings.consensus != ConsensusMode::Bft;
        ensure!(
            !(runs_raft && data_dir.join(JOINED_STORE_DIR).exists()),
            "{} holds a store that is not a member: start it with --tikv-join, or use another --data-dir",
            data_dir.display()
        );
        Ok(())
    }

    fn run_instead(&self, settings: &Settings) -> Option<anyhow::Result<()>> {
        (!settings.join_urls.is_empty()).then(|| joined_process::run(settings))
    }

    fn check_setup(&self, config: &ServerConfig, _: bool, report: &mut HealthReport) {
        let tikv = settings(config);
        let is_open = tikv.is_enabled && tikv.ignores_auth;
        let what = if requires_certificates(config) {
            "Every certificate may change TiKV's stores and settings, without the role root."
        } else {
            "TiKV's API is served to clients without a certificate."
        };
        let open = || {
            AUTHENTICATION_OFF
                .finding(Warning, what)
                .with_remedy("Drop --tikv-without-auth, and give TiKV's clients certificates.")
        };
        report.check("authentication", is_open.then(open));
    }

    fn probe_demo(
        &self,
        channel: Channel,
        stores: usize,
    ) -> BoxFuture<'static, anyhow::Result<()>> {
        Box::pin(demo::probe(channel, stores))
    }

    fn announce_demo(&self, endpoint: &str, has_stores: bool) -> Option<String> {
        has_stores.then(|| demo::SNIPPET.replace("ENDPOINT", endpoint))
    }
}

/// The settings of this extension.
fn settings(config: &ServerConfig) -> &TikvSettings {
    static DEFAULT: LazyLock<TikvSettings> = LazyLock::new(TikvSettings::default);
    config.extensions.get().unwrap_or(&DEFAULT)
}
