//! The command-line tools of the core: `quorate ctl`, `top`, `log` and the offline commands.
//!
//! Other features add their verbs through [`extension`], and build them from the public modules.
//!
//! | Module | Holds |
//! |---|---|
//! | [`verbs`] | `quorate ctl`: etcdctl's verbs |
//! | [`offline`] | commands on backups and stopped members: etcdutl's verbs, `import`, `export` |
//! | [`top`], [`log`] | the commands of those names |
//! | [`extension`] | the interface of extensions |
//! | `verb_table`, `slot` | their verbs in a grammar; their hooks, and the refusal of absent ones |
//! | [`args`] | the flags of all commands, and etcdctl's command-line syntax |
//! | [`backup_file`] | checking backup files, and writing them atomically |
//! | [`backup_keys`] | the flags that encrypt and decrypt backups, and opening one by them |
//! | [`backup_scratch`], [`backup_source`] | scratch space for restores, and `--from BACKUP` |
//! | [`client`] | connections, credentials and calls |
//! | [`mod@print`] | output formats |

pub mod args;
pub mod backup_file;
pub mod backup_keys;
pub mod backup_scratch;
pub mod backup_source;
pub mod client;
pub mod extension;
pub mod log;
pub mod offline;
pub mod print;
pub mod signals;
mod slot;
pub mod top;
mod verb_table;
pub mod verbs;

use std::{ffi::OsString, pin::Pin};

use anyhow::Context;
use clap::Command;
use clap_complete::Shell;
use quorate_cli_common::{CliError, output};

pub use client::discovery::connect_discovery;
pub use extension::Extension;
use verbs::hints;
pub use verbs::hints::command_meant_by;
pub use verbs::keys::job::supervisor::{NAME as LOCK_SUPERVISOR, supervise};

/// The output of `etcdctl version` for the release whose verbs and formats `ctl` implements.
const ETCDCTL_VERSION: &str = "etcdctl version: 3.7.1\nAPI version: 3.7";

/// etcdctl's exit codes other than 1, and one of Quorate's own.
pub mod exit {
    /// The lease to keep alive does not exist, or the password is wrong.
    pub const CONNECTION: u8 = 2;
    /// Standard input is invalid.
    pub const INPUT: u8 = 3;
    /// A flag has an unsupported value.
    pub const FEATURE: u8 = 4;
    /// The server ended a watch.
    pub const INTERRUPTED: u8 = 5;
    /// No fault was found, but the check is incomplete. etcdctl does not have this code.
    pub const UNKNOWN: u8 = 7;
    /// Wrong number or form of arguments.
    pub const ARGUMENTS: u8 = 128;
}

/// The name under which the binary was called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// `quorate ctl`
    Quorate,
    /// A link named `etcdctl`, which behaves as etcdctl wherever scripts could see a difference.
    Etcdctl,
}

/// Runs one command of `quorate ctl`. `whole_grammar` returns the grammar of all of `quorate`, for
/// `ctl completion`.
///
/// # Errors
/// With etcdctl's exit code.
pub fn run_ctl(
    program: Program,
    arguments: &[OsString],
    whole_grammar: fn() -> Command,
) -> Result<(), CliError> {
    verbs::run(program, arguments, whole_grammar)
}

/// Prints the completion script for `grammar`.
///
/// # Errors
/// Standard output is closed.
pub fn print_completion(shell: Shell, mut grammar: Command) -> Result<(), CliError> {
    let name = grammar.get_name().to_owned();
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut grammar, name, &mut script);
    Ok(output::line(String::from_utf8_lossy(&script))?)
}

/// Prints the requested help, or returns the usage error.
pub fn not_run(program: Program, error: &clap::Error) -> Result<(), CliError> {
    let text = error.to_string();
    match (program, text.strip_prefix("error: ")) {
        (Program::Quorate, _) if error.use_stderr() => Err(CliError::Usage(hints::explain(error))),
        (Program::Etcdctl, Some(problem)) => Err(args::coded(1, problem)),
        _ => Ok(output::line(text)?),
    }
}

/// The future of a command, or of a large part of one.
pub type Work<'a, T = ()> = Pin<Box<dyn Future<Output = Result<T, CliError>> + 'a>>;

/// Runs a command on a runtime of its own.
pub fn block_on(work: Work<'_>) -> Result<(), CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("start a runtime")?;
    let outcome = runtime.block_on(work);
    // A thread that still reads standard input must not delay the exit.
    runtime.shutdown_background();
    outcome
}
