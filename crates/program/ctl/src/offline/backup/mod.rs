//! `quorate backup`: one command for every kind of backup.

use std::path::PathBuf;

use clap::Subcommand;
use quorate_cli_common::CliError;

use super::{restore::RestoreArgs, whole_backup};
use crate::{
    backup_manifest::WholeBackup,
    print::{self, Format},
};

/// `backup`
#[derive(Debug, Subcommand)]
pub(super) enum BackupVerb {
    /// Back up etcd's keys and the regions from stopped members and stores, without changing them
    Save(whole_backup::save::StoppedSaveArgs),

    /// Restore a backup into the data directory of a new cluster's member; the regions are loaded
    /// at its first start
    Restore(RestoreArgs),
    /// Verify a backup's files against its manifest, and show its contents
    Status { directory: PathBuf },
}

pub(super) fn run(verb: BackupVerb, format: Format) -> Result<(), CliError> {
    match verb {
        BackupVerb::Save(args) => print::show(format, false, &whole_backup::save::run(&args)?),

        BackupVerb::Restore(args) => whole_backup::restore::run(&args),
        BackupVerb::Status { directory } => {
            print::show(format, false, &WholeBackup::open(&directory)?)
        }
    }
}
