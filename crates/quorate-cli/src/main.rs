//! The `quorate` binary: a cluster member, a local demo cluster, and a client.
//!
//! `quorate server` takes etcd's flags, `quorate demo` starts several servers on this machine, and
//! `quorate ctl` is a client for Quorate and etcd. Through a link named `etcd`, the binary acts as
//! `quorate server`, so scripts that start etcd can start it.
//!
//! This file only selects the command; `quorate-daemon` and `quorate-ctl` implement them.
//! Exit codes: 0 success, 1 failure, 2 usage error.

#[cfg(all(feature = "accountable", feature = "bft"))]
mod equivocate;
mod explain;
mod extensions;
#[cfg(test)]
#[cfg(feature = "default")]
mod flag_tests;
mod manual;

use std::{ffi::OsString, path::Path, process::ExitCode};

use quorate_cli_common::{CliError, output};
use quorate_ctl::{Program, connect_discovery, log, offline, run_ctl, top};
use quorate_daemon::{
    allocator, configured_member, demo, run_server, server::on_small_memory, version,
};

use self::extensions::tools;

// Built without transparent huge pages: they double a server's memory, and a request that touches a
// fresh one waits while 2 MiB are zeroed (decision 25).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    allocator::install(|| mimalloc::collect(true));
    on_small_memory(|| mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, 0));
    extensions::install();
    let mut arguments = std::env::args_os();
    let program = arguments.next().unwrap_or_default();
    let arguments: Vec<OsString> = arguments.collect();
    match dispatch(&program, arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(CliError::Usage(text)) => {
            output::complain(text);
            ExitCode::from(2)
        }
        Err(CliError::Failed(error)) => {
            output::error(&format!("{error:#}"));
            ExitCode::FAILURE
        }
        Err(CliError::Coded(code, text)) => {
            output::error(&text);
            ExitCode::from(code)
        }
        Err(CliError::Silent(code)) => ExitCode::from(code),
    }
}

fn dispatch(program: &OsString, mut arguments: Vec<OsString>) -> Result<(), CliError> {
    if Path::new(program).file_name().is_some_and(|name| name == "etcd") {
        let first = arguments.first().and_then(|it| it.to_str()).unwrap_or_default();
        if let Some(command) = quorate_daemon::command(first)?.filter(|it| it.is_in_etcd) {
            return (command.run)("etcd", arguments.split_off(1));
        }
        return run_server("etcd", arguments, connect_discovery);
    }
    if Path::new(program).file_name().is_some_and(|name| name == "etcdctl") {
        return run_ctl(Program::Etcdctl, &arguments, manual::grammar);
    }
    if Path::new(program).file_name().is_some_and(|name| name == "etcdutl") {
        return offline::run("etcdutl", arguments, configured_member);
    }
    if program == quorate_ctl::LOCK_SUPERVISOR {
        return quorate_ctl::supervise(&arguments);
    }
    if arguments.is_empty() {
        return Err(CliError::Usage(manual::usage()));
    }
    let verb = arguments.remove(0);
    if let Some(command) = quorate_daemon::command(&verb.to_string_lossy())? {
        return (command.run)("quorate", arguments);
    }
    match verb.to_str() {
        Some("server") => run_server("quorate server", arguments, connect_discovery),
        Some("check-config") => quorate_daemon::check_config::run(arguments),
        Some("demo") => demo::run(arguments),
        Some("ctl") => run_ctl(Program::Quorate, &arguments, manual::grammar),
        Some(name) if offline::is_command(name) => {
            offline::run("quorate", [vec![verb], arguments].concat(), configured_member)
        }
        Some("top") => top::run(arguments),
        Some("log") => log::run(arguments),
        Some("completion" | "equivocate" | "explain" | "manual") => {
            manual::run([vec![verb], arguments].concat())
        }
        Some("version" | "--version" | "-V") => Ok(output::line(version::own())?),
        Some("help") if arguments.first().is_some_and(|topic| topic != "help") => {
            dispatch(program, [arguments, vec!["--help".into()]].concat())
        }
        Some("help" | "--help" | "-h") => Ok(output::line(manual::usage())?),
        name => name.and_then(|name| tools::run(name, arguments.clone())).unwrap_or_else(|| {
            Err(CliError::Usage(manual::unknown_command(&verb.to_string_lossy(), &arguments)))
        }),
    }
}
