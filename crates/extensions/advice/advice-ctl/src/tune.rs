//! `tune run`, `status` and `reset`. The leader runs the experiment, for as long as this command
//! polls it.

use std::{io::Write, time::Duration};

use clap::Subcommand;
use quorate_advice::FamilyReport;
use quorate_advice::tune::{TuningFamily, TuningObjective, TuningPlan};
use quorate_cli_common::{CliError, flags};
use quorate_ctl::{args::coded, client::session::Session, print::Shown, signals::StopSignals};
use quorate_etcd_client::cause;

use super::advice::{self, AdviceVerb, command_at, render};

const FAMILY: &str = "tuning";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The most polls that may fail in a row. A trial can fill the link that carries them.
const FAILED_POLLS_MAX: usize = 5;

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
            let budget = budget.as_secs();
            let block = block.as_secs();
            TuningPlan::new(&objective, budget, block).map_err(|why| coded(1, why))?;
            let mut signals = StopSignals::listen().map_err(anyhow::Error::from)?;
            let start = ["start", &objective, &budget.to_string(), &block.to_string()];
            let started = command(session, &start).await?;
            let poll = about_run("poll", &started);
            tokio::select! {
                report = follow(|| command(session, &poll)) => report?,
                () = signals.asked() => command(session, &about_run("stop", &started)).await?,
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

fn evidence<'a>(report: &'a FamilyReport, name: &str) -> Option<&'a str> {
    report.evidence.iter().find(|it| it.0 == name).map(|it| it.1.as_str())
}

fn phase(report: &FamilyReport) -> &str {
    evidence(report, "run").unwrap_or_default()
}

/// A command for the run that has `started`. A leader of 0.4.0 gives no id, and takes none.
fn about_run<'a>(verb: &'a str, started: &'a FamilyReport) -> Vec<&'a str> {
    std::iter::once(verb).chain(evidence(started, TuningFamily::RUN_ID)).collect()
}

/// Whether the run is gone, so that no further poll can succeed.
fn is_reverted(error: &CliError) -> bool {
    matches!(error, CliError::Coded(_, why) if cause::is_tuning_reverted(why))
}

/// Polls until the run is over, and shows each new state on standard error.
async fn follow<F: Future<Output = Result<FamilyReport, CliError>>>(
    mut poll: impl FnMut() -> F,
) -> Result<FamilyReport, CliError> {
    let mut shown = String::new();
    let mut failed = 0;
    loop {
        match poll().await {
            Ok(report) if phase(&report) != "under way" => return Ok(report),
            Ok(report) => {
                failed = 0;
                if report.state != shown {
                    shown = report.state;
                    // Progress that cannot be shown is no reason to end the run.
                    let _ = writeln!(std::io::stderr(), "{}", quorate_ctl::print::plain(&shown));
                }
            }
            Err(error) if failed == FAILED_POLLS_MAX || is_reverted(&error) => return Err(error),
            Err(_) => failed += 1,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn run_is_followed_until_too_many_polls_fail_in_a_row() {
        let answer = |phase: &str| {
            let evidence = vec![("run".to_owned(), phase.to_owned())];
            Ok(FamilyReport { evidence, ..FamilyReport::default() })
        };
        let failures = |count| (0..count).map(|_| Err(coded(1, "timed out")));
        for (count, is_followed) in [(FAILED_POLLS_MAX, true), (FAILED_POLLS_MAX + 1, false)] {
            let first = failures(FAILED_POLLS_MAX).chain([answer("under way")]);
            let mut polls = first.chain(failures(count)).chain([answer("over")]);
            let report = follow(|| std::future::ready(polls.next().unwrap())).await;
            assert_eq!(report.is_ok_and(|it| phase(&it) == "over"), is_followed);
        }
    }

    #[test]
    fn commands_name_the_run_only_if_the_leader_gave_an_id() {
        let mut started = FamilyReport::default();
        assert_eq!(about_run("poll", &started), ["poll"]);
        started.evidence.push((TuningFamily::RUN_ID.to_owned(), "0badcafe".to_owned()));
        assert_eq!(about_run("stop", &started), ["stop", "0badcafe"]);
    }

    #[tokio::test(start_paused = true)]
    async fn reverted_run_is_not_polled_again() {
        let mut polls = [Err(coded(1, TuningFamily::REVERTED))].into_iter();
        assert!(follow(|| std::future::ready(polls.next().unwrap())).await.is_err());
    }
}
