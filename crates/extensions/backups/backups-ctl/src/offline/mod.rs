//! `quorate backup`, `quorate archive` and `quorate snapshot keygen`.

mod archive;
mod backup;
mod keygen;
mod whole_backup;

use clap::Subcommand;
use quorate_cli_common::CliError;
use quorate_ctl::{
    extension::{FileInvocation, FileVerbs, Place},
    offline::{load, restore::BUMP_REVISIONS_DEFAULT},
};

pub(crate) use self::backup::keys::restore_keys;

// A restore from an archive advances the revision by multiples of the default.
const _: () = assert!(BUMP_REVISIONS_DEFAULT == quorate_etcd_archive::REVISION_STEP);

pub(crate) const VERBS: &[FileVerbs] = &[
    FileVerbs::of::<Verb>(Place::Before("snapshot"), run),
    FileVerbs::of::<SnapshotVerb>(Place::Below("snapshot"), run_keygen),
];

#[derive(Debug, Subcommand)]
enum Verb {
    /// Save, list, verify and restore backups, in a directory or a bucket
    #[command(subcommand)]
    Backup(backup::BackupVerb),
    /// Point-in-time recovery: list a continuous backup, and restore it to a revision or a time
    #[command(subcommand, hide = true)]
    Archive(archive::ArchiveVerb),
}

#[derive(Debug, Subcommand)]
enum SnapshotVerb {
    /// Generate a key pair for encrypted backups
    Keygen(keygen::KeygenArgs),
}

fn run(line: FileInvocation<'_>) -> Result<(), CliError> {
    match line.verb()? {
        Verb::Backup(verb) => backup::run(verb, line.format, line.read_config),
        Verb::Archive(verb) => archive::run(verb, line.format),
    }
}

fn run_keygen(line: FileInvocation<'_>) -> Result<(), CliError> {
    let SnapshotVerb::Keygen(args) = line.verb()?;
    Ok(keygen::run(args)?)
}
