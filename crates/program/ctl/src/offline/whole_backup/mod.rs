//! `backup save`, `status` and `restore`: whole backups, without a running cluster.

mod directories;
mod restore;
mod save;

use std::path::PathBuf;

use clap::Subcommand;
use quorate_cli_common::CliError;

use super::restore::RestoreArgs;
use crate::{
    backup_manifest::WholeBackup,
    print::{self, Format},
};

/// `backup`
#[derive(Debug, Subcommand)]
pub(super) enum OfflineBackupVerb {
    /// Store etcd's keys and the regions of stopped members and stores; their files are not changed
    Save(save::StoppedSaveArgs),
    /// Check the files of a backup's directory against its manifest, and show what it holds
    Status { directory: PathBuf },
    /// Make the data directory of a member of a new cluster, which loads the regions when it first runs
    Restore(RestoreArgs),
}

pub(super) fn run(verb: OfflineBackupVerb, format: Format) -> Result<(), CliError> {
    match verb {
        OfflineBackupVerb::Save(args) => print::show(format, false, &save::run(&args)?),
        OfflineBackupVerb::Status { directory } => {
            print::show(format, false, &WholeBackup::open(&directory)?)
        }
        OfflineBackupVerb::Restore(args) => restore::run(&args),
    }
}
