//! `quorate backup`: one command for every kind of backup.
//!
//! `source` recognizes a location and reduces it to histories and full copies (`copy`, and
//! `scheduled` for a `--backup-dir`). `choice` finds the one that a goal means, for `restore`,
//! `verify` and `keys`.

mod age;
mod choice;
mod copy;
mod description;
mod expire;
pub(super) mod keys;
mod list;
mod report;
pub(super) mod restore;
mod save;
mod scheduled;
mod source;
mod verify;

use std::path::PathBuf;

use clap::Subcommand;
use quorate_cli_common::{CliError, configured_member::ConfigReader};
use quorate_ctl::print::{self, Format};

use crate::manifest::WholeBackup;

const SOURCE_HELP: &str =
    "A repository (a directory or a bucket's URL), or an older backup's file or directory";

/// `backup`
#[derive(Debug, Subcommand)]
pub(super) enum BackupVerb {
    /// Save a full backup of a running or a stopped cluster, in a directory or a bucket
    Save(Box<save::SaveArgs>),
    /// List the archives, full backups and restore points of a repository or a backup file
    List(list::ListArgs),
    /// Restore into scratch space, and compare the result with the recorded hashes
    Verify(Box<verify::VerifyArgs>),
    /// Restore a backup into the data directory of a new cluster's member; the regions are loaded
    /// at its first start
    Restore(Box<restore::BackupRestoreArgs>),
    /// Verify a backup's files against its manifest, and show its contents
    #[command(hide = true)]
    Status { directory: PathBuf },
    /// Remove old backups from a repository
    Expire(expire::ExpireArgs),
    /// Generate a key pair for encrypted backups
    Keygen(super::keygen::KeygenArgs),
}

pub(super) fn run(
    verb: BackupVerb,
    format: Format,
    read_config: ConfigReader,
) -> Result<(), CliError> {
    match verb {
        BackupVerb::Save(args) => save::run(*args, format),
        BackupVerb::List(args) => print::show(format, false, &list::run(&args)?),
        BackupVerb::Verify(args) => verify::run(*args, format),
        BackupVerb::Restore(args) => restore::run(*args, read_config),
        BackupVerb::Status { directory } => {
            print::show(format, false, &WholeBackup::open(&directory)?)
        }
        BackupVerb::Expire(args) => expire::run(&args, format),
        BackupVerb::Keygen(args) => Ok(super::keygen::run(args)?),
    }
}
