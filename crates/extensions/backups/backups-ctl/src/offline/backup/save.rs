//! `backup save`: a full copy of a running or a stopped cluster.

use std::path::PathBuf;

use clap::{ArgMatches, Args, Command, FromArgMatches, parser::ValueSource};
use quorate_cli_common::CliError;
use quorate_ctl::{
    args::{Global, bad_arguments},
    backup_keys::EncryptionArgs,
    print::{self, Format},
};

use crate::{
    encryption::Encrypt,
    offline::whole_backup::save::StoppedSave,
    regions::PaceArgs,
    upload::{CopyUpload, keep_name, location, names_repository, staging_dir},
    verbs::whole_backup::save_running,
};

const EXAMPLES: &str = "Examples:
  quorate backup save backups --endpoints 10.0.0.1:2379
  quorate backup save s3://bucket/prod --keep before-upgrade --encrypt-to backup.pub
  quorate backup save file:///mnt/backups --data-dir n1,n2

The backup is first written below TMPDIR. With --data-dir and without --keep, a plain path that
holds no backups gets a single backup as loose files, and does not become a repository.";

#[derive(Debug, Args)]
#[command(
    after_help = EXAMPLES,
    // The variable never set this command's format. Without a heading, the help shows the flag.
    mut_arg("write_out", |it| it.env(None).help_heading(None).help("Output format: fields, json or simple")),
    mut_arg("hex", |it| it.hide(true)),
    mut_arg("consistency_level", |it| it.hide(true)),
    mut_arg("session_file", |it| it.hide(true)),
)]
pub(in crate::offline) struct SaveArgs {
    /// The repository: a directory or a bucket's URL. It may hold other full backups and an archive
    target: PathBuf,
    /// Keep the backup under this name; no retention removes it
    #[arg(long, value_name = "NAME", value_parser = keep_name)]
    keep: Option<String>,
    /// Read stopped members and stores, not a running cluster; may be repeated or comma-separated
    #[arg(long, value_delimiter = ',')]
    data_dir: Vec<PathBuf>,
    /// With --data-dir, save the rest even if etcd's keys or some of the regions are missing or
    /// damaged
    #[arg(long)]
    allow_incomplete: bool,
    #[command(flatten)]
    encryption: EncryptionArgs,
    #[command(flatten)]
    pace: PaceArgs,
    /// Precedes `client`, which consumes the flag's value.
    #[command(flatten)]
    endpoints_flag: EndpointsFlag,
    #[command(flatten)]
    client: Global,
}

/// Whether `--endpoints` is on the command line. Clap's own conflicts also count the variable,
/// which may well be set in a shell that saves stopped members.
#[derive(Debug)]
struct EndpointsFlag {
    is_given: bool,
}

impl FromArgMatches for EndpointsFlag {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self { is_given: matches.value_source("endpoints") == Some(ValueSource::CommandLine) })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|updated| *self = updated)
    }
}

impl Args for EndpointsFlag {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

pub(super) fn run(args: SaveArgs, format: Format) -> Result<(), CliError> {
    let SaveArgs { target, keep, data_dir, allow_incomplete, encryption, pace, client, .. } = args;
    let recipients = encryption.recipients()?;
    if data_dir.is_empty() {
        if allow_incomplete {
            return Err(bad_arguments("--allow-incomplete needs --data-dir"));
        }
        let upload = CopyUpload { url: location(&target)?, keep };
        return save_running(client, upload, recipients, pace);
    }
    if args.endpoints_flag.is_given || pace != PaceArgs::default() {
        return Err(bad_arguments(
            "--data-dir reads stopped members: leave out either it, or --endpoints, --concurrency \
             and --rate-limit",
        ));
    }
    let stopped = StoppedSave {
        data_dirs: &data_dir,
        allows_incomplete: allow_incomplete,
        recipients: recipients.as_ref(),
    };
    // Scripts for 0.2.0 expect the files of a whole backup here.
    if keep.is_none() && !names_repository(&target) {
        return print::show(format, false, &stopped.write_to(&target)?.0);
    }
    let upload = CopyUpload { url: location(&target)?, keep };
    upload.check(recipients.is_some())?;
    let staging = staging_dir()?;
    let (backup, facts) = stopped.write_to(&staging.path().join("backup"))?;
    print::show(format, false, &upload.store(&backup, facts, || None)?)
}
