//! Adds the remedy to the error of a command that failed because a majority is lost.
//!
//! Such a command only sees a timeout or "no leader". The members' health codes, which need neither
//! a leader nor a user, distinguish a lost majority from an election or a slow disk.

use quorate_cli_common::CliError;
use quorate_duties::codes::{members::NO_MAJORITY, regions::REGION_NO_MAJORITY};

use crate::{
    Program, Work,
    args::coded,
    client::{health, session::Session},
    print::plain,
};

const SAVE_STOPPED: &str = "To save what is left, stop the survivors and run `quorate backup save \
                            DIR --data-dir DATA_DIR,...`.";

/// The majorities that a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// That of the members.
    Members,
    /// Those of the members and of the regions.
    Regions,
    /// As [`Needs::Regions`], but the command has an offline counterpart that needs neither.
    Backup,
}

/// Runs `work`. If it fails while a majority that it `needs` is lost, appends the remedy.
pub fn on_failure<'a>(session: &'a Session, needs: Needs, work: Work<'a>) -> Work<'a> {
    Box::pin(async move {
        let text = match work.await {
            outcome if session.program == Program::Etcdctl => return outcome,
            Err(CliError::Failed(error)) => format!("{error:#}"),
            Err(CliError::Coded(1, text)) => text,
            outcome => return outcome,
        };
        let timeout = session.global.dial_timeout.min(session.global.command_timeout);
        let found = tokio::time::timeout(timeout, remedies(session, needs)).await;
        Err(coded(1, [vec![text], found.unwrap_or_default()].concat().join("\n")))
    })
}

/// One line for each lost majority that the first responding endpoint reports.
async fn remedies(session: &Session, needs: Needs) -> Vec<String> {
    for endpoint in session.endpoints() {
        let Ok((process, _)) = health::codes(session, &endpoint).await else { continue };
        let mut lines = Vec::new();
        for (code, is_needed) in
            [(NO_MAJORITY, true), (REGION_NO_MAJORITY, needs != Needs::Members)]
        {
            let found = process.health.findings.iter().find(|it| is_needed && it.code == code.name);
            lines.extend(found.map(|it| format!("{} {}", code.meaning, plain(&it.remedy))));
        }
        if needs == Needs::Backup && !lines.is_empty() {
            lines.push(SAVE_STOPPED.to_owned());
        }
        return lines;
    }
    Vec::new()
}
