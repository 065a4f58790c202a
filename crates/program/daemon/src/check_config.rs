//! `quorate check-config`: finds what would stop a start, without starting.

use std::{ffi::OsString, path::PathBuf, sync::Arc};

use anyhow::{Context, bail};
use clap::Parser;
use quorate_cli_common::datadir::member_dir;
use quorate_cli_common::{CliError, output};
use quorate_host::RecoveredIdentity;
use quorate_keys::pki::certified_hosts;
use quorate_vfs::RealVfs;

use crate::{extension::extensions, flags, server, tls::TlsPlan};

/// The exit code for a member that would start and serve, but could not write its backups.
pub const TARGET_FAILS: u8 = 7;

/// Check a server's configuration file, key files and backup target, without starting the server
#[derive(Debug, Parser)]
#[command(name = "quorate check-config")]
struct Arguments {
    /// The file, as for `quorate server --config-file`. Run the check as the user that runs the
    /// server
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
    check_certified_id(&settings)?;
    settings.log.check_files()?;
    extensions().iter().try_for_each(|extension| extension.try_settings(&settings))?;
    Ok(output::line(format_args!("{} is valid", file.display()))?)
}

/// A restore or a replacement gives the member another id than its certificate may bind.
fn check_certified_id(settings: &flags::Settings) -> anyhow::Result<()> {
    let identity = member_dir::find(&settings.server.data_dir, "identity");
    let disk = Arc::new(RealVfs) as _;
    let stored = identity.parent().and_then(|home| RecoveredIdentity::find(&disk, home));
    let (Some(stored), Some(plan)) = (stored, &settings.tls.peer) else { return Ok(()) };
    let own = stored.identity.me.0;
    for files in plan.config.identity.iter().chain(&plan.config.client_identity) {
        let bound = certified_hosts(&files.cert_file).ok().and_then(|it| it.1);
        let Some(bound) = bound.filter(|it| *it != own) else { continue };
        let problem = format!(
            "the certificate {} is for the member {bound:x}, but data-dir holds the member \
             {own:x}, so its peers would refuse it. Issue another: quorate pki issue DIRECTORY \
             --member NAME --renew --member-id {own:x}",
            files.cert_file.display()
        );
        if stored.identity.members.len() > 1 {
            bail!(problem);
        }
        // A sole member serves until it gets a peer.
        output::complain(format_args!("warning: {problem}"));
    }
    Ok(())
}
