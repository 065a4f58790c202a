//! `quorate backup`: one command for every kind of backup.

mod expire;
mod save;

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
    /// Save a full copy of a running or a stopped cluster, in a directory or a bucket
    Save(Box<save::SaveArgs>),

    /// Restore a backup into the data directory of a new cluster's member; the regions are loaded
    /// at its first start
    Restore(RestoreArgs),
    /// Verify a backup's files against its manifest, and show its contents
    Status { directory: PathBuf },
    /// Remove old backups from a repository
    Expire(expire::ExpireArgs),
    /// Generate a key pair for encrypted backups
    Keygen(super::keygen::KeygenArgs),
}

pub(super) fn run(verb: BackupVerb, format: Format) -> Result<(), CliError> {
    match verb {
        BackupVerb::Save(args) => save::run(*args, format),

        BackupVerb::Restore(args) => whole_backup::restore::run(&args),
        BackupVerb::Status { directory } => {
            print::show(format, false, &WholeBackup::open(&directory)?)
        }
        BackupVerb::Expire(args) => expire::run(&args, format),
        BackupVerb::Keygen(args) => Ok(super::keygen::run(args)?),
    }
}
