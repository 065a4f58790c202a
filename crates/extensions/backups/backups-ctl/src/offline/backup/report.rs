//! The outcome of `backup verify`, and its exit code.

use std::io::{self, ErrorKind};

use quorate_cli_common::CliError;
use quorate_ctl::{
    args::coded,
    backup_scratch::NoRoom,
    exit,
    print::{Answer, Lines, Table},
};
use quorate_etcd_archive::Error as KeysError;
use quorate_tikv_backup::Error as RegionsError;
use serde::Serialize;

#[derive(Default, Serialize)]
pub(super) struct Report {
    checks: Vec<Check>,
}

#[derive(Serialize)]
struct Check {
    /// The history or the copy.
    name: String,
    outcome: Outcome,
    detail: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Outcome {
    Ok,
    /// A limit of the backup that `list` shows too.
    Warning,
    /// The check could not run, which says nothing about the backup.
    Unchecked,
    Failed,
}

impl Outcome {
    fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Unchecked => "unchecked",
            Self::Failed => "failed",
        }
    }

    pub(super) fn of(error: &anyhow::Error) -> Self {
        let is_circumstance = |cause: &(dyn std::error::Error + 'static)| {
            let kind = cause.downcast_ref().map(io::Error::kind);
            cause.is::<NoRoom>()
                || matches!(cause.downcast_ref(), Some(quorate_age::Error::WrongKey))
                || matches!(kind, Some(ErrorKind::StorageFull | ErrorKind::PermissionDenied))
                || matches!(
                    cause.downcast_ref(),
                    Some(KeysError::Encrypted(_) | KeysError::Target(_))
                )
                || matches!(
                    cause.downcast_ref(),
                    Some(
                        RegionsError::Target(_)
                            | RegionsError::Encryption(quorate_age::Error::WrongKey)
                    )
                )
        };
        if error.chain().any(is_circumstance) { Self::Unchecked } else { Self::Failed }
    }
}

impl Report {
    pub(super) fn add(&mut self, name: &str, outcome: Outcome, detail: String) {
        self.checks.push(Check { name: name.to_owned(), outcome, detail });
    }

    /// Records a check, whose success describes what was restored.
    pub(super) fn record(&mut self, name: &str, result: anyhow::Result<String>) -> Outcome {
        let (outcome, detail) = match result {
            Ok(detail) => (Outcome::Ok, detail),
            Err(error) => (Outcome::of(&error), format!("{error:#}")),
        };
        self.add(name, outcome, detail);
        outcome
    }

    pub(super) fn exit(&self) -> Result<(), CliError> {
        let count = |outcome| self.checks.iter().filter(|it| it.outcome == outcome).count();
        match (count(Outcome::Failed), count(Outcome::Unchecked), count(Outcome::Ok)) {
            (0, 0, 0) => Err(coded(1, "nothing is restorable yet: wait for the first full backup")),
            (0, 0, _) => Ok(()),
            (0, unchecked, _) => Err(coded(
                exit::UNKNOWN,
                format!("no fault was found, but {unchecked} of the checks could not run"),
            )),
            (failed, ..) => Err(coded(
                1,
                format!(
                    "{failed} of the checks failed: take a new backup with `quorate backup save`"
                ),
            )),
        }
    }
}

impl Answer for Report {
    fn simple(&self, out: &mut Lines) {
        for Check { name, outcome, detail } in &self.checks {
            out.line(format_args!("{:9}  {name}: {detail}", outcome.word()));
        }
    }

    fn fields(&self, out: &mut Lines) {
        for Check { name, outcome, detail } in &self.checks {
            out.quoted("Name", name.as_bytes());
            out.quoted("Outcome", outcome.word().as_bytes());
            out.quoted("Detail", detail.as_bytes());
        }
    }

    fn json(&self) -> impl Serialize {
        self
    }

    fn table(&self) -> Option<Table> {
        let row = |it: &Check| vec![it.name.clone(), it.outcome.word().into(), it.detail.clone()];
        Some(Table::new(&["NAME", "OUTCOME", "DETAIL"], self.checks.iter().map(row)))
    }
}
