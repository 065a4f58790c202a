//! `advice` and `recovery`: query and control the members' advisers.
//!
//! A family's report is printed without knowing the family, so a new one needs nothing here.

use std::fmt::Write;

use clap::Subcommand;
use quorate_advice::{AdviceAnswer, AdviceCall, AdviceMode, FamilyReport, ReportTable};
use quorate_cli_common::{CliError, output};
use quorate_ctl::{
    client::{adviser, session::Session},
    print::{Shown, plain},
    verbs::cluster::member_id,
};
use quorate_etcd_proto::etcdserverpb::MemberListRequest;
use quorate_sorted::SharedSort;
use unicode_width::UnicodeWidthStr;

/// `advice`
#[derive(Debug, Subcommand)]
pub(crate) enum AdviceVerb {
    /// Show the mode, state, advice, evidence and track record of each family of advice
    Status {
        /// Show only this family
        family: Option<String>,
        /// The member to ask, by name or ID [default: the leader]
        #[arg(long)]
        member: Option<String>,
    },
    /// Set the mode of a family of advice on all members, until each member restarts
    Mode {
        /// A family, or all
        family: String,
        /// off, shadow, advise or act
        mode: AdviceMode,
    },
    /// Send a command to a family of advice on the leader
    Run {
        /// The family
        family: String,
        /// The command and its arguments
        #[arg(required = true)]
        words: Vec<String>,
    },
}

/// `recovery`
#[derive(Debug, Subcommand)]
pub(crate) enum RecoveryVerb {
    /// List the recoveries that were proposed or run
    Log,
    /// Show a recovery's evidence, alternatives and steps
    Why {
        /// The recovery's number in `recovery log`
        id: u64,
    },
    /// Show the action for each current symptom, without taking it
    DryRun,
    /// Approve a proposed recovery
    Approve {
        /// The recovery's number in `recovery log`
        id: u64,
        /// Override the proposed action: move-leader, throttle, demote, rebuild or replace
        #[arg(long)]
        action: Option<String>,
    },
}

/// Runs a verb of `advice`.
pub(crate) async fn run(session: &Session, verb: AdviceVerb) -> Result<(), CliError> {
    match verb {
        AdviceVerb::Status { family, member } => {
            let member = match member {
                Some(member) => Some(member_id::listed(session, &member).await?),
                None => None,
            };
            let answer = call(session, member, &AdviceCall::Status(family)).await?;
            let sections = answer
                .families
                .iter()
                .map(|it| format!("{} ({}): {}", it.name, it.mode.name(), render(&it.report)));
            let text = sections.collect::<Vec<_>>().join("\n\n");
            session.show(&Shown(format!("as {} sees it\n\n{text}", plain(&answer.member)), answer))
        }
        AdviceVerb::Mode { family, mode } => set_mode(session, &family, mode).await,
        AdviceVerb::Run { family, words } => show_command(session, &family, words).await,
    }
}

/// Runs a verb of `recovery`.
pub(crate) async fn recovery(session: &Session, verb: RecoveryVerb) -> Result<(), CliError> {
    let words = match verb {
        RecoveryVerb::Log => vec!["log".into()],
        RecoveryVerb::Why { id } => vec!["why".into(), id.to_string()],
        RecoveryVerb::DryRun => vec!["dry-run".into()],
        RecoveryVerb::Approve { id, action } => {
            ["approve".into(), id.to_string()].into_iter().chain(action).collect()
        }
    };
    show_command(session, "recovery", words).await
}

/// Tries every member, and fails if one was not reached.
async fn set_mode(session: &Session, family: &str, mode: AdviceMode) -> Result<(), CliError> {
    let listed = session.unary(&MemberListRequest { linearizable: false }).await?;
    let order = AdviceCall::Mode(family.into(), mode);
    let mut done = vec![];
    let mut outcome = Ok(());
    for member in &listed.members {
        match call(session, Some(member.id), &order).await {
            Ok(answer) => done.push(plain(&answer.member)),
            Err(error) => outcome = Err(error),
        }
    }
    if !done.is_empty() {
        done.shared_sort();
        let text = format!("{family}: {} on {}", mode.name(), output::listed(&done));
        session.show(&Shown(text, done))?;
    }
    outcome
}

async fn show_command(session: &Session, family: &str, words: Vec<String>) -> Result<(), CliError> {
    let report = command_at(session, None, family, words).await?;
    session.show(&Shown(render(&report), report))
}

/// Sends a command to a family on `member`, or on the leader if that is `None`.
pub(crate) async fn command_at(
    session: &Session,
    member: Option<u64>,
    family: &str,
    words: Vec<String>,
) -> Result<FamilyReport, CliError> {
    Ok(call(session, member, &AdviceCall::Command(family.into(), words)).await?.report)
}

/// Calls the adviser of `member`, or the leader's if that is `None`.
pub(crate) async fn call(
    session: &Session,
    member: Option<u64>,
    call: &AdviceCall,
) -> Result<AdviceAnswer, CliError> {
    let json = serde_json::to_string(call).map_err(anyhow::Error::from)?;
    let is_read = matches!(call, AdviceCall::Status(_));
    adviser::parse(&adviser::call(session, member, json, is_read).await?)
}

/// Renders a report as text: its state, then its tables.
pub(crate) fn render(report: &FamilyReport) -> String {
    let mut text = plain(&report.state);
    for (title, figures) in [("Evidence", &report.evidence), ("Track record", &report.record)] {
        let rows = figures.iter().map(|(name, value)| vec![name.clone(), value.clone()]);
        add_table(&mut text, &ReportTable::new(title, &[], rows.collect()));
    }
    report.tables.iter().for_each(|table| add_table(&mut text, table));
    text
}

fn add_table(text: &mut String, table: &ReportTable) {
    if table.rows.is_empty() {
        return;
    }
    let head: Vec<_> = table.columns.iter().map(|column| column.to_uppercase()).collect();
    let rows = Some(&head).filter(|head| !head.is_empty()).into_iter().chain(&table.rows);
    let rows: Vec<Vec<_>> = rows.map(|row| row.iter().map(|cell| plain(cell)).collect()).collect();
    let width = |at: usize| rows.iter().filter_map(|row| row.get(at)).map(|it| it.width()).max();
    let widths: Vec<_> = (0..).map_while(width).collect();
    // Writing to memory does not fail.
    let _ = write!(text, "\n  {}", plain(&table.title));
    for row in &rows {
        let cells =
            row.iter().zip(&widths).map(|(it, to)| it.clone() + &" ".repeat(to - it.width()));
        let _ = write!(text, "\n    {}", cells.collect::<Vec<_>>().join("  ").trim_end());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doctor_asks_for_the_status() {
        assert_eq!(serde_json::to_string(&AdviceCall::Status(None)).unwrap(), adviser::STATUS_CALL);
    }

    #[test]
    fn report_is_aligned_and_control_characters_are_replaced() {
        let rows = vec![vec!["a\x1b[2J".to_owned(), "1".to_owned()]];
        let tables = vec![ReportTable::new("Members", &["id", "n"], rows)];
        let report = FamilyReport { state: "fine".into(), tables, ..FamilyReport::default() };
        assert_eq!(render(&report), "fine\n  Members\n    ID     N\n    a\u{fffd}[2J  1");
    }
}
