//! The server process: `quorate server`, and `quorate demo`, which starts several of them.
//!
//! [`run_server`] reads the settings (`flags`, `tls`), discovers the initial members (`discovery`)
//! and starts the threads and sockets of one member (`server`). `consensus` selects the mode,
//! `traces` exports spans, [`pki`] generates keys, and [`proxy`] runs etcd's two proxies.
//! [`init`] writes a new cluster's files, and [`check_config`] reads one as a start would.

pub mod check_config;
mod consensus;
pub mod demo;
mod discovery;
mod flags;
mod health;
pub mod init;
pub mod pki;
pub mod proxy;
pub mod qkd;
mod quantum;
mod server;
mod tls;
mod traces;
pub mod version;

use std::ffi::OsString;

use quorate_cli_common::{CliError, discovery::DiscoveryConnector, error_code, logging, output};

use consensus::Consensus;
pub use flags::{configured_member, grammar as server_grammar};

/// Runs a server until it stops, or prints its help or version. `program` is the name for messages.
pub fn run_server(
    program: &str,
    arguments: Vec<OsString>,
    connect: DiscoveryConnector,
) -> Result<(), CliError> {
    let environment = std::env::vars_os().collect();
    let asked = flags::read(program, arguments, environment).map_err(CliError::Usage)?;
    let mut settings = match asked {
        flags::Action::Serve(settings) => settings,
        flags::Action::Help(text) => return Ok(output::line(text)?),
        flags::Action::Version(reported) => return Ok(output::line(version::as_etcd(&reported))?),
    };
    if settings.join_urls.is_empty() {
        server::bootstrap::has_served::check(&settings.server).map_err(CliError::Usage)?;
    }
    logging::start(&settings.log)?;
    demo::stop_with_parent()?;
    for warning in &settings.warnings {
        tracing::warn!(warning, "a setting has no effect");
    }
    quantum::start_entropy(settings.entropy.clone())?;
    settings.discovery.complete(&mut settings.server, connect)?;
    run_mode(&settings).map_err(|error| {
        let error = format!("{error:#}");
        let (code, help) = error_code::ErrorCode::of(&error).map(|it| (it.name, it.help)).unzip();
        tracing::error!(error, code, help, "the server stopped");
        CliError::Silent(1)
    })
}

/// Runs a server of the configured mode until it stops.
fn run_mode(settings: &flags::Settings) -> anyhow::Result<()> {
    let flags::Settings { server, join_urls, tls, console, traces, .. } = settings;
    match &settings.consensus {
        Consensus::Accountable(keys) => {
            server::accountable::check_settings(server)?;
            let server =
                &quorate_etcd_server::ServerConfig { is_accountable: true, ..server.clone() };
            server::run(server, join_urls, tls, Some(keys), console.as_deref(), traces)
        }
        Consensus::Raft => server::run(server, join_urls, tls, None, console.as_deref(), traces),
        Consensus::Bft(keys, is_signed) => server::bft::run(settings, keys, *is_signed),
    }
}
