//! `ctl backup` and `ctl archive`.

pub(crate) mod archive;
mod claim;
pub(crate) mod whole_backup;

use clap::Subcommand;
use quorate_cli_common::CliError;
use quorate_ctl::{
    Work,
    client::session::Session,
    extension::Invocation,
    verbs::remedies::{self, Needs},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Save a backup of all data: etcd's keys and the regions
    #[command(subcommand)]
    Backup(whole_backup::WholeBackupVerb),
    /// Show the archive's retention record, accept a loss, or resolve a conflict between clusters
    #[command(subcommand)]
    Archive(archive::ArchiveVerb),
}

pub(crate) fn run(mut line: Invocation<'_>) -> Result<(), CliError> {
    if line.matches.subcommand_name() == Some("backup") {
        line.global = line.global.for_backup();
    }
    line.run(dispatch)
}

fn dispatch(session: &Session, verb: Verb) -> Work<'_> {
    match verb {
        Verb::Backup(verb) => {
            remedies::on_failure(session, Needs::Backup, Box::pin(whole_backup::run(session, verb)))
        }
        Verb::Archive(verb) => Box::pin(archive::run(session, verb)),
    }
}
