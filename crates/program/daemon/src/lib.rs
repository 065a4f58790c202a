//! The server process: `quorate server`, and `quorate demo`, which starts several of them.
//!
//! [`run_server`] reads the settings ([`flags`], [`tls`]), discovers the initial members
//! (`discovery`) and starts the threads and sockets of one member ([`server`]). `traces` exports
//! spans, and [`check_config`] reads a file as a start would.
//!
//! It knows an extension only as a [`DaemonExtension`], which the program [`install`]s.

pub mod check_config;
pub mod consensus;
pub mod demo;
mod demo_signals;
mod demo_story;
mod discovery;
mod event;
mod extension;
pub mod flags;
pub mod health;
pub mod peers;
pub mod server;
pub mod tls;
pub mod traces;
pub mod version;

use std::{ffi::OsString, sync::Arc};

use quorate_cli_common::{CliError, discovery::DiscoveryConnector, error_code, logging, output};
use quorate_vfs::Vfs;

pub use extension::{
    AbsentExtension, Command, DaemonExtension, Extensions, OpenedMember, OtherMember,
    absent_extensions, command, commands, extension_codes, extensions, install,
};
pub use flags::{configured_member, grammar as server_grammar};
pub use quorate_host::allocator;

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
    settings.discovery.complete(&mut settings.server, connect)?;
    run_mode(&settings).map_err(|error| {
        let error = format!("{error:#}");
        let (code, help) = error_code::ErrorCode::of(&error).map(|it| (it.name, it.help)).unzip();
        tracing::error!(error, code, help, "the server stopped");
        CliError::Silent(1)
    })
}

/// Runs the node `plan` of a demo in this process, on `disk`. It reads no variable of a server.
pub fn run_demo_node(
    plan: &demo::Plan,
    all: &[demo::Plan],
    disk: Arc<dyn Vfs>,
) -> anyhow::Result<()> {
    let arguments = plan.arguments(all).into_iter().map(OsString::from).collect();
    let asked = flags::read("quorate demo", arguments, Vec::new()).map_err(anyhow::Error::msg)?;
    let flags::Action::Serve(mut settings) = asked else { return Ok(()) };
    settings.demo_disk = Some(disk);
    logging::start(&settings.log)?;
    demo::stop_with_parent()?;
    run_mode(&settings)
}

/// Runs a server of the configured mode until it stops.
fn run_mode(settings: &flags::Settings) -> anyhow::Result<()> {
    server::check_data_dir(&settings.server.data_dir)?;
    extensions().iter().try_for_each(|it| it.prepare_process(settings))?;
    let other = extensions().iter().find_map(|it| it.run_instead(settings));
    other.unwrap_or_else(|| server::run(settings))
}
