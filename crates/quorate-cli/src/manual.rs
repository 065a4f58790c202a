//! The grammar of the whole program, and its outputs: the command list, completion scripts and
//! manual pages.
//!
//! Each command parses its own arguments; this module only collects their grammars.

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use anyhow::Context;
use clap::{Command, FromArgMatches, Subcommand};
use clap_complete::Shell;
use clap_mangen::Man;
use quorate_cli_common::{CliError, flags::suggestion, help, output};
use quorate_ctl::{command_meant_by, log, offline, print_completion, top, verbs};
use quorate_daemon::{check_config, demo, server_grammar, version};

use crate::{explain, extensions::tools};

/// The commands under their headings, in the order of the help.
const GROUPS: &[help::Group<'_>] = &[
    ("Run a cluster", &["demo", "init", "server", "check-config", "pki", "grpc-proxy", "gateway"]),
    ("Use and observe a cluster", &["ctl", "top", "bench", "log"]),
    (
        "Back up, restore and migrate",
        &["backup", "snapshot", "import", "export", "hashkv", "defrag"],
    ),
    ("Help", &["explain", "completion", "manual", "version"]),
    ("Experimental", &["audit", "equivocate", "qkd"]),
];

#[derive(Debug, Subcommand)]
enum Task {
    /// Print a shell completion script
    Completion {
        /// The shell to generate the script for
        shell: Shell,
    },
    /// Show how a lying leader affects plain Raft, accountable Raft and BFT
    Equivocate,
    /// Explain an error or finding code and its remedy, or list all codes
    Explain {
        /// The code, as shown in `help[CODE]` below an error or in brackets after a finding of `ctl
        /// doctor`. Or an alarm, an error or a log message of etcd, such as NOSPACE or
        /// `ErrCompacted`
        code: Vec<String>,
    },
    /// Write manual pages for all commands
    Manual {
        /// The output directory; created if missing
        directory: PathBuf,
    },
}

/// Every command that `quorate` takes.
pub(crate) fn grammar() -> Command {
    crate::extensions::install();
    let program = Command::new("quorate")
        .subcommand(server_grammar())
        .subcommand(demo::grammar().name("demo"))
        .subcommand(check_config::grammar().name("check-config"))
        .subcommands(quorate_daemon::commands().map(|it| (it.grammar)().name(it.name)))
        .subcommand(verbs::grammar().name("ctl"))
        .subcommand(top::grammar().name("top"))
        .subcommands(tools::grammars())
        .subcommand(log::grammar().name("log"))
        .subcommands(offline::grammars());
    Task::augment_subcommands(program)
        .subcommand(Command::new("version").about("Print the version"))
        .about("A replicated key-value store that etcd's clients use unchanged")
        .disable_help_subcommand(true)
}

/// The list of commands.
pub(crate) fn usage() -> String {
    let commands = help::subcommand_list(&grammar(), GROUPS);
    format!("Usage: quorate <command>\n\n{commands}\n\nquorate <command> --help shows its flags.")
}

/// The error message for the unknown command `word`, which the arguments `rest` follow.
pub(crate) fn unknown_command(word: &str, rest: &[OsString]) -> String {
    let is_flag_of_ctl = |name: &str| {
        let name = name.split('=').next();
        verbs::grammar().get_arguments().any(|flag| flag.get_long() == name)
    };
    let hint = if let Some(command) = command_meant_by(word, rest) {
        format!("; did you mean quorate {command}?")
    } else if word.strip_prefix("--").is_some_and(is_flag_of_ctl) {
        "; flags go after the command, as in quorate ctl --endpoints HOST:2379 get KEY".to_owned()
    } else if word.starts_with('-') {
        "; flags go after the command, as in quorate server --name n1".to_owned()
    } else {
        suggestion(word, grammar().get_subcommands().map(|it| it.get_name().to_owned()))
    };
    format!("unknown command {word}{hint}\n\n{}", usage())
}

/// Runs `completion`, `equivocate`, `explain` or `manual`, which is the first of the `arguments`.
///
/// # Errors
/// The arguments are invalid, or a page cannot be written.
pub(crate) fn run(arguments: Vec<OsString>) -> Result<(), CliError> {
    let matches = grammar().try_get_matches_from([vec!["quorate".into()], arguments].concat());
    match matches.and_then(|matches| Task::from_arg_matches(&matches)) {
        Ok(Task::Completion { shell }) => print_completion(shell, grammar()),
        #[cfg(all(feature = "accountable", feature = "bft"))]
        Ok(Task::Equivocate) => Ok(output::line(crate::equivocate::report()?)?),
        #[cfg(not(all(feature = "accountable", feature = "bft")))]
        Ok(Task::Equivocate) => Ok(tools::require("equivocate", &["accountable", "bft"])?),
        Ok(Task::Explain { code }) => explain::run(&code),
        Ok(Task::Manual { directory }) => Ok(write_manual(&directory)
            .with_context(|| format!("write manual pages to {}", directory.display()))?),
        Err(error) if error.use_stderr() => Err(CliError::Usage(error.to_string())),
        Err(help) => Ok(output::line(help)?),
    }
}

fn write_manual(directory: &Path) -> std::io::Result<()> {
    fs::create_dir_all(directory)?;
    let mut program = grammar();
    program.build();
    let mut unwritten = vec![&program];
    while let Some(command) = unwritten.pop() {
        // The date field cannot be empty, and a real date would make builds irreproducible.
        let page = Man::new(command.clone()).date(version::VERSION).source("Quorate");
        page.manual("Quorate Manual").generate_to(directory)?;
        unwritten.extend(command.get_subcommands());
    }
    Ok(())
}

#[cfg(test)]
#[cfg(feature = "default")]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_under_one_heading() {
        assert_eq!(help::misplaced(&grammar(), GROUPS), [""; 0]);
    }
}
