//! Adds quantum keys and an entropy source to a server: the flags `--qkd-*` and `--entropy-*`, the
//! layer inside peer links, their findings and metrics, and the command `quorate qkd`.

mod codes;
mod command;
mod draft;
mod flags;
mod sources;

use std::sync::Arc;

use quorate_assembly::Extension;
use quorate_daemon::{
    Command, DaemonExtension,
    flags::{Settings, table::Topic},
};
use quorate_duties::codes::CodeList;
use quorate_etcd_api::metrics::Metrics;
use quorate_etcd_server::ServerConfig;
use quorate_tls::Tls;

/// The extension `qkd`.
#[derive(Debug)]
pub struct Qkd;

impl Extension for Qkd {
    fn name(&self) -> &'static str {
        "qkd"
    }
}

impl DaemonExtension for Qkd {
    fn commands(&self) -> &'static [Command] {
        &[Command {
            name: "qkd",
            is_in_etcd: false,
            grammar: command::grammar,
            run: |_, arguments| command::run(arguments),
        }]
    }

    fn flags(&self) -> &'static [Topic] {
        &[Topic { rank: 230, heading: "Quantum keys and entropy", flags: flags::FLAGS }]
    }

    fn finding_codes(&self) -> &'static [CodeList] {
        &[codes::ALL]
    }

    fn finish_settings(&self, settings: &mut Settings) -> Result<(), String> {
        let draft: draft::QuantumDraft = settings.server.extensions.of();
        settings.tls.peer = draft.peer_tls(settings)?;
        if let Some(entropy) = draft.entropy()? {
            settings.server.extensions.set(entropy);
        }
        Ok(())
    }

    fn prepare_process(&self, settings: &Settings) -> anyhow::Result<()> {
        sources::start_entropy(settings.server.extensions.get().cloned())
    }

    fn watch_process(
        &self,
        metrics: &Metrics,
        config: &ServerConfig,
    ) -> Vec<(&'static str, Arc<Tls>)> {
        sources::watch(metrics, config);
        Vec::from_iter(sources::kme_tls().map(|tls| ("kme", tls)))
    }
}
