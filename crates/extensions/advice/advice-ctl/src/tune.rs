//! `tune run`, `status` and `reset`. The leader runs the experiment, for as long as this command
//! polls it.

use std::{io::Write, time::Duration};

use clap::Subcommand;
use quorate_advice::FamilyReport;
use quorate_advice::tune::{TuningObjective, TuningPlan};
use quorate_cli_common::{CliError, flags};
use quorate_ctl::{args::coded, client::session::Session, print::Shown, signals::StopSignals};

use super::advice::{self, AdviceVerb, command_at, render};

const FAMILY: &str = "tuning";
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// `tune`
#[derive(Debug, Subcommand)]
pub(crate) enum TuneVerb {
    /// Try settings under the cluster's current load, and keep one that is significantly better
    Run {
        /// Maximum duration of the run
        #[arg(long, default_value = "30m", value_parser = flags::duration)]
        budget: Duration,
        /// The metric to improve: a write latency quantile, or write throughput
        #[arg(long, default_value = "p99", value_parser = TuningObjective::NAMES)]
        objective: String,
        /// Duration of each trial of a setting or of the baseline
        #[arg(long, default_value = "10s", value_parser = flags::duration)]
        block: Duration,
    },
    /// Show the last run and the setting that is kept
    Status,
    /// End a run, and return all members to the configured settings
    Reset,
}

/// Runs a verb of `tune`.
pub(crate) async fn run(session: &Session, verb: TuneVerb) -> Result<(), CliError> {
    let report = match verb {
        TuneVerb::Status => {
            let status = AdviceVerb::Status { family: Some(FAMILY.into()), member: None };
            return advice::run(session, status).await;
        }
        TuneVerb::Reset => command(session, &["reset"]).await?,
        TuneVerb::Run { budget, objective, block } => {
            let (budget, block) = (budget.as_secs(), block.as_secs());
            TuningPlan::new(&objective, budget, block).map_err(|why| coded(1, why))?;
            let mut signals = StopSignals::listen().map_err(anyhow::Error::from)?;
            command(session, &["start", &objective, &budget.to_string(), &block.to_string()])
                .await?;
            tokio::select! {
                report = follow(session) => report?,
                () = signals.asked() => command(session, &["stop"]).await?,
            }
        }
    };
    let has_failed = phase(&report) == "failed";
    session.show(&Shown(render(&report), report))?;
    if has_failed { Err(CliError::Silent(1)) } else { Ok(()) }
}

async fn command(session: &Session, words: &[&str]) -> Result<FamilyReport, CliError> {
    command_at(session, None, FAMILY, words.iter().map(|word| (*word).to_owned()).collect()).await
}

fn phase(report: &FamilyReport) -> &str {
    report.evidence.iter().find(|(name, _)| name == "run").map_or("", |(_, phase)| phase)
}

/// Polls until the run is over, and shows each new state on standard error.
async fn follow(session: &Session) -> Result<FamilyReport, CliError> {
    let mut shown = String::new();
    loop {
        let report = command(session, &["poll"]).await?;
        if phase(&report) != "under way" {
            return Ok(report);
        }
        if report.state != shown {
            shown = report.state;
            // Progress that cannot be shown is no reason to end the run.
            let _ = writeln!(std::io::stderr(), "{}", quorate_ctl::print::plain(&shown));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
