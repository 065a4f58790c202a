//! The `quorate` binary: one member of a cluster, a cluster to try, and a client.
//!
//! `quorate server` takes etcd's flags, `quorate demo` starts several servers on this machine, `quorate ctl` speaks to any
//! etcd. Under the name `etcd` (a link) the binary is `quorate server`, so that whatever starts etcd can start it.
//!
//! This file only decides who is meant. Exit codes: 0 done, 1 failed, 2 used wrongly.

mod ctl;
mod demo;
mod discovery;
mod error_code;
mod etcd_dir;
mod flags;
mod log;
mod logging;
mod manual;
mod member_dir;
mod output;
mod peer_urls;
mod progress;
mod server;
mod terminal;
mod tls;
mod version;

use std::{ffi::OsString, path::Path, process::ExitCode};

// Built without transparent huge pages: with them a server keeps twice the memory, and a request that touches a fresh one
// waits for 2 MiB of zeros (decision 25).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Why the program ends without success.
#[derive(Debug)]
pub(crate) enum Failure {
    /// It was used wrongly: exit code 2.
    Usage(String),
    /// It could not do its work: exit code 1.
    Failed(anyhow::Error),
    /// It could not do its work, and programs look at the exit code.
    Coded(u8, String),
    /// It has said so itself, or nobody listens any more: this exit code.
    Silent(u8),
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        let gone = error
            .downcast_ref::<std::io::Error>()
            .is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe);
        if gone { Self::Silent(1) } else { Self::Failed(error) }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        anyhow::Error::from(error).into()
    }
}

fn main() -> ExitCode {
    let mut arguments = std::env::args_os();
    let program = arguments.next().unwrap_or_default();
    let arguments: Vec<OsString> = arguments.collect();
    match dispatch(&program, arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure::Usage(text)) => {
            output::complain(text);
            ExitCode::from(2)
        }
        Err(Failure::Failed(error)) => {
            output::error(&format!("{error:#}"));
            ExitCode::FAILURE
        }
        Err(Failure::Coded(code, text)) => {
            output::error(&text);
            ExitCode::from(code)
        }
        Err(Failure::Silent(code)) => ExitCode::from(code),
    }
}

fn dispatch(program: &OsString, mut arguments: Vec<OsString>) -> Result<(), Failure> {
    if Path::new(program).file_name().is_some_and(|name| name == "etcd") {
        return serve("etcd", arguments);
    }
    if Path::new(program).file_name().is_some_and(|name| name == "etcdctl") {
        return ctl::run(ctl::Program::Etcdctl, arguments);
    }
    if Path::new(program).file_name().is_some_and(|name| name == "etcdutl") {
        return ctl::offline::run("etcdutl", arguments);
    }
    if arguments.is_empty() {
        return Err(Failure::Usage(manual::usage()));
    }
    let verb = arguments.remove(0);
    match verb.to_str() {
        Some("server") => serve("quorate server", arguments),
        Some("demo") => demo::run(arguments),
        Some("bench") => ctl::bench::run(arguments),
        Some("ctl") => ctl::run(ctl::Program::Quorate, arguments),
        Some(name) if ctl::offline::VERBS.contains(&name) => {
            ctl::offline::run("quorate", [vec![verb], arguments].concat())
        }
        Some("top") => ctl::top::run(arguments),
        Some("log") => log::run(arguments),
        Some("completion" | "explain" | "manual") => manual::run([vec![verb], arguments].concat()),
        Some("version" | "--version" | "-V") => Ok(output::line(version::own())?),
        Some("help") if arguments.first().is_some_and(|topic| topic != "help") => {
            dispatch(program, [arguments, vec!["--help".into()]].concat())
        }
        Some("help" | "--help" | "-h") => Ok(output::line(manual::usage())?),
        _ => Err(Failure::Usage(manual::unknown_command(&verb.to_string_lossy()))),
    }
}

/// Runs a server, or answers what was asked about it.
fn serve(program: &str, arguments: Vec<OsString>) -> Result<(), Failure> {
    let environment = std::env::vars_os().collect();
    let asked = flags::read(program, arguments, environment).map_err(Failure::Usage)?;
    let mut settings = match asked {
        flags::Asked::Serve(settings) => settings,
        flags::Asked::Help => return Ok(output::line(flags::help(program))?),
        flags::Asked::Version(reported) => return Ok(output::line(version::as_etcd(&reported))?),
    };
    server::has_served::check(&settings.server).map_err(Failure::Usage)?;
    logging::start(&settings.log)?;
    demo::stop_with_parent()?;
    for warning in &settings.warnings {
        tracing::warn!(warning, "a setting has no effect");
    }
    settings.discovery.complete(&mut settings.server)?;
    server::run(&settings.server, &settings.tls, settings.console.as_deref()).map_err(|error| {
        let error = format!("{error:#}");
        let (code, help) = error_code::ErrorCode::of(&error).map(|it| (it.name, it.help)).unzip();
        tracing::error!(error, code, help, "the server stopped");
        Failure::Silent(1)
    })
}
