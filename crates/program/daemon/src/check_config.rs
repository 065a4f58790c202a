//! `quorate check-config`: finds what would stop a start, without starting.

use std::{ffi::OsString, path::PathBuf};

use anyhow::Context;
use clap::Parser;
use quorate_cli_common::{CliError, output};

use crate::{extension::extensions, flags, server, tls::TlsPlan};

/// Check a server's configuration file, its keys and its backups' target, without starting
#[derive(Debug, Parser)]
#[command(name = "quorate check-config")]
struct Arguments {
    /// The file, as for `quorate server --config-file`. Check it as the server's user
    file: PathBuf,
}

/// Its arguments, for completion and the manual.
pub fn grammar() -> clap::Command {
    <Arguments as clap::CommandFactory>::command()
}

/// Reads the file as a server would. It binds no port and leaves no file, so the server may run.
pub fn run(arguments: Vec<OsString>) -> Result<(), CliError> {
    let program = OsString::from("quorate check-config");
    let Arguments { file } = match Arguments::try_parse_from([program].into_iter().chain(arguments))
    {
        Ok(arguments) => arguments,
        Err(error) if error.use_stderr() => return Err(CliError::Usage(error.to_string())),
        Err(help) => return Ok(output::line(help)?),
    };
    let arguments = vec!["--config-file".into(), file.clone().into()];
    let asked = flags::read("quorate server", arguments, std::env::vars_os().collect());
    let flags::Action::Serve(settings) = asked.map_err(CliError::Usage)? else {
        return Err(CliError::Usage(format!("{} starts no server", file.display())));
    };
    for warning in &settings.warnings {
        output::complain(format_args!("warning: {warning}"));
    }
    if settings.join_urls.is_empty() {
        server::bootstrap::has_served::check(&settings.server).map_err(CliError::Usage)?;
    }
    let check = |plan: &Option<TlsPlan>| plan.as_ref().map_or(Ok(()), TlsPlan::check);
    check(&settings.tls.client).context("set up TLS for clients")?;
    check(&settings.tls.peer).context("set up TLS between members")?;
    server::check_data_dir(&settings.server.data_dir)?;
    settings.log.check_files()?;
    extensions().iter().try_for_each(|extension| extension.try_settings(&settings))?;
    Ok(output::line(format_args!("{} is valid", file.display()))?)
}
