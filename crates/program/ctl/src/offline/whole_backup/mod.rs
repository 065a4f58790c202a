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
    /// Back up etcd's keys and the regions from stopped members and stores, without changing them
    Save(save::StoppedSaveArgs),
    /// Verify a backup's files against its manifest, and show its contents
    Status { directory: PathBuf },
    /// Restore a backup into the data directory of a new cluster's member; the regions are loaded
    /// at its first start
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
