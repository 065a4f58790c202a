//! `quorate install-host`, the hidden command behind a host's `install.sh`.
//!
//! It runs as root, in the directory of the files that `init` wrote for this host. [`request`]
//! parses the options, and [`observation`] reads the files and asks systemd and dpkg. From these
//! two, [`plan`] computes a refusal or a list of actions, as a pure function that applies
//! [`guards`]. [`actions`] carries the list out. [`in_place`] takes the steps of a restore for a
//! member that has no host.

mod actions;
mod bucket;
mod commands;
mod guards;
mod handshake;
mod in_place;
mod observation;
mod plan;
mod request;
mod restore;
mod room;
mod share;
mod staging;
#[cfg(test)]
mod steps_model;
#[cfg(test)]
mod tests;

use std::ffi::OsString;

use quorate_cli_common::{CliError, output};

use self::{observation::Observation, request::Request};

/// The version of the files and options, which `install.sh` gives first. A host's program may be of
/// any release, so raise this when earlier programs would misread a directory, and go on accepting
/// the earlier versions.
pub(super) const INTERFACE: &str = "2";
/// The version of release 0.5.0, which restores every host by itself.
const FIRST_INTERFACE: &str = "1";
/// The option and the answer by which `install.sh` finds a program that has this interface.
const PROBE: &str = "--probe";
const USABLE: &str = "usable";
/// The option that `init`'s directory and the name of a member in place follow.
pub(super) const IN_PLACE: &str = "--in-place";

const PROGRAM: &str = "/usr/bin/quorate";
const PACKAGE: &str = "quorate.deb";
const CONFIGURATION: &str = "quorate.yaml";
const DESCRIPTION: &str = "description.yaml";
const ETC: &str = "/etc/quorate";
/// The files as they were installed, by which later edits are known.
const INSTALLED: &str = "/etc/quorate/installed";
/// While this file exists, the unit bootstraps no cluster in an empty directory.
const HAS_SERVED: &str = "/etc/quorate/has-served";
/// The mark of files that the running member has not read.
const RESTART_DUE: &str = "/run/quorate-restart-due";
const DROP_IN_DIRECTORY: &str = "/etc/systemd/system/quorate.service.d";
const DEFAULT_DATA_DIRECTORY: &str = "/var/lib/quorate";

/// Its entry in the program's grammar, which the help leaves out.
pub(crate) fn grammar() -> clap::Command {
    clap::Command::new("install-host").about("Run a host's install.sh (internal)").hide(true)
}

/// Takes the version of the interface, and then the options of `install.sh`.
pub(crate) fn run(arguments: Vec<OsString>) -> Result<(), CliError> {
    let words: Result<Vec<_>, _> = arguments.into_iter().map(OsString::into_string).collect();
    let words = words.map_err(|_| CliError::Usage("an argument is not UTF-8".to_owned()))?;
    let is_known = |version: &str| [FIRST_INTERFACE, INTERFACE].contains(&version);
    let Some((_, options)) = words.split_first().filter(|it| is_known(it.0)) else {
        return Err(CliError::Usage(
            "this command is internal: run the install.sh that `quorate init` writes".to_owned(),
        ));
    };
    if options == [PROBE] {
        return Ok(output::line(USABLE)?);
    }
    let parse = |words| Request::parse(words).ok_or_else(|| CliError::Usage(request::USAGE.into()));
    let outcome = match options {
        [option, directory, name, rest @ ..] if option == IN_PLACE => {
            in_place::perform(directory.as_ref(), name, &parse(rest)?)
        }
        _ => on_host(&parse(options)?),
    };
    outcome.map_err(|error| {
        if let Some(commands::Reported(status)) = error.downcast_ref() {
            return CliError::Silent(*status);
        }
        output::complain(format_args!("{error:#}"));
        CliError::Silent(1)
    })
}

fn on_host(request: &Request) -> anyhow::Result<()> {
    let seen = Observation::take(request)?;
    plan::plan(request, &seen)?.iter().try_for_each(|action| actions::perform(action, &seen))
}
