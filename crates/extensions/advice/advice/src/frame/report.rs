//! A family's status report. `ctl` and the console print it without knowing the family.

use quorate_duties::HealthFinding;
use serde::{Deserialize, Serialize};

use super::AdviceMode;

/// A family's state, evidence and track record; also the answer to a command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct FamilyReport {
    /// One line.
    pub state: String,
    /// Named figures behind the state.
    pub evidence: Vec<(String, String)>,
    /// Named figures of how well it has done.
    pub record: Vec<(String, String)>,
    /// Anything longer.
    pub tables: Vec<ReportTable>,
    /// The family's findings for `ctl doctor`, unless it is in shadow mode.
    pub findings: Vec<HealthFinding>,
}

/// A report with its family.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct FamilyStatus {
    /// The family.
    pub name: String,
    /// Its mode on this member.
    pub mode: AdviceMode,
    /// Its report, with a table of its advice.
    pub report: FamilyReport,
}

/// A table of text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct ReportTable {
    /// The title of the table.
    pub title: String,
    /// The heads of the columns.
    pub columns: Vec<String>,
    /// The cells.
    pub rows: Vec<Vec<String>>,
}

impl ReportTable {
    /// A table with these columns.
    pub fn new(title: &str, columns: &[&str], rows: Vec<Vec<String>>) -> Self {
        let columns = columns.iter().map(|&column| column.to_owned()).collect();
        Self { title: title.to_owned(), columns, rows }
    }
}
