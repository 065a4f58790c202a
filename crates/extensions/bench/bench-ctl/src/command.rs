//! `quorate bench`: runs the loads of `quorate-bench`, with the connection flags of `ctl`.

use std::{ffi::OsString, fs, path::PathBuf, sync::Arc};

use anyhow::{Context, anyhow};
use clap::Parser;
use quorate_bench::{Bench, Dial, Subject, UserDialFuture, Workload};
use quorate_cli_common::{
    CliError, output,
    progress::{ProgressReporter, ProgressUnit},
};
use quorate_ctl::{
    Program,
    args::{Global, syntax},
    client::session::{CallError, Session},
    not_run,
    print::Format,
    signals::StopSignals,
};
use quorate_tikv_client::{DialFuture, Dialer};

#[derive(Debug, Parser)]
#[command(name = "quorate bench", about = "Measure clusters of Quorate, etcd or TiKV, and compare them", long_about = None)]
struct BenchLine {
    #[command(flatten)]
    bench: Bench,
    /// Write a plot to this SVG file
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
    #[command(flatten)]
    global: Global,
}

/// The command's grammar, for completions and the manual.
pub(crate) fn grammar() -> clap::Command {
    syntax::grammar::<BenchLine>()
}

/// Runs the loads and prints the table, or with `-w json` one object for each load.
///
/// # Errors
/// The arguments are invalid, or a cluster rejects a request or returns a wrong result.
pub(crate) fn run(arguments: Vec<OsString>) -> Result<(), CliError> {
    let BenchLine { mut bench, plot, mut global } = match syntax::parse(grammar(), arguments) {
        Ok(line) => line,
        Err(error) => return not_run(Program::Quorate, &error),
    };
    // An `https://` endpoint of any subject turns TLS on.
    global.endpoints.extend(bench.subjects.iter().flat_map(Subject::endpoints).cloned());
    let session = Session::new(Program::Quorate, global, "Password: ")?;
    if bench.subjects.is_empty() {
        bench.subjects.push(Subject::running("cluster", session.endpoints()));
    }
    let loads = bench.loads().map_err(|error| CliError::Usage(format!("{:#}", anyhow!(error))))?;
    if let Some(warning) = build_warning(env!("QUORATE_OPT_LEVEL")) {
        output::complain(warning);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(measure(&bench, &loads, &session, plot))
}

/// The warning for a build with this optimisation level; none for `release` and `dist`.
fn build_warning(level: &str) -> Option<&'static str> {
    // The release profile optimises this crate for size.
    (!["s", "3"].contains(&level)).then_some(
        "warning: this is not a release build, so its figures are too low; \
         measure with the program of `cargo build --release`",
    )
}

async fn measure(
    bench: &Bench,
    loads: &[Workload],
    session: &Session,
    plot: Option<PathBuf>,
) -> Result<(), CliError> {
    // Also called before the first load, so that an unwritable path fails early.
    let draw = |comparisons: &[_]| {
        let Some(path) = &plot else { return Ok(()) };
        fs::write(path, bench.plot(comparisons))
            .with_context(|| format!("write {}", path.display()))
    };
    let mut comparisons = Vec::new();
    let mut stop = StopSignals::listen()?;
    draw(&comparisons)?;
    let is_json = matches!(session.format, Format::Json);
    match bench.floor().await.map_err(anyhow::Error::new)? {
        Some(floor) if is_json => output::line(floor.json())?,
        Some(floor) => output::line(format_args!("{floor}\n"))?,
        None => {}
    }
    let dial: Arc<dyn Dial> = Arc::new(SessionDial(session.clone()));
    for load in loads {
        let progress =
            ProgressReporter::begin(&load.name, ProgressUnit::Items("runs"), Some(bench.runs()));
        let compared =
            bench.compare(load, &dial, &|| progress.add(1), Box::pin(stop.asked())).await;
        let comparison = progress.end(compared).map_err(anyhow::Error::new)?;
        if is_json {
            output::line(bench.json(&comparison))?;
        } else {
            if comparisons.is_empty() {
                output::line(bench.head())?;
            }
            output::line(comparison.to_string().trim_end())?;
        }
        comparisons.push(comparison);
        draw(&comparisons)?;
    }
    Ok(())
}

/// Dials the subjects as a session dials its endpoints.
#[derive(Debug)]
struct SessionDial(Session);

impl Dialer for SessionDial {
    fn dial<'a>(&'a self, url: &'a str) -> DialFuture<'a> {
        Box::pin(async { Ok(self.0.dial_direct(url).await?.0) })
    }
}

impl Dial for SessionDial {
    /// Fetches a token from this endpoint, because the cached one may be another cluster's.
    fn dial_as_user<'a>(&'a self, endpoint: &'a str) -> UserDialFuture<'a> {
        Box::pin(async move {
            let (channel, usual) = self.0.dial_direct(endpoint).await?;
            self.0.credentials.forget_token();
            let token = self.0.credentials.token(usual).await;
            Ok(channel.with_token(token.map_err(|status| anyhow!(CallError::from(status).text))?))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_release_build_has_no_warning() {
        assert!(build_warning("0").unwrap().contains("--release"));
        assert_eq!(build_warning("s"), None);
        assert_eq!(build_warning("3"), None);
    }
}
