//! Flags for scheduled backups.

use std::{path::Path, time::Duration};

use quorate_age::BackupRecipients;
use quorate_archive_target::TargetUrl;
use quorate_cli_common::flags::{
    human,
    values::{self, ValueError},
};

use super::{Flag, Modes, Protects, duration, text};
use crate::flags::settings::Draft;

/// Backup names have a resolution of one second.
const BACKUP_INTERVAL_MIN: Duration = Duration::from_secs(1);

pub(super) const FLAGS: &[Flag] = &[
    text(
        "backup-dir",
        "DIR",
        "''",
        Modes::MEMBERS,
        Protects::Data,
        dir,
        "Write verified backups to this directory, or as full copies to the repository at this URL: a bucket, or file:///PATH. Without it, no backups are scheduled.",
    )
    .own(),
    duration(
        "backup-interval",
        "'1h'",
        Modes::MEMBERS,
        Protects::Data,
        interval,
        "Interval between backups. At least 1s.",
    )
    .own(),
    text(
        "backup-keep",
        "N",
        "'24'",
        Modes::MEMBERS,
        Protects::Data,
        keep,
        "Number of this member's backups to keep.",
    )
    .own(),
    text(
        "backup-regions-keep",
        "N",
        "''",
        Modes::MEMBERS,
        Protects::Data,
        regions_keep,
        "Number of region backups to keep; by default --backup-keep. 0 disables them.",
    )
    .own(),
    text(
        "backup-encrypt-to",
        "FILE",
        "''",
        Modes::MEMBERS,
        Protects::Access,
        encrypt_to,
        "Encrypt scheduled backups and the archive to the public keys in this file.",
    )
    .own(),
];

/// Whether a value of `--backup-dir` is anything but a plain path.
fn is_url(dir: &Path) -> bool {
    TargetUrl::local_path(dir).is_err()
}

fn dir(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    if !text.is_empty() && is_url(text.as_ref()) {
        TargetUrl::parse(text)?;
    }
    draft.backups.dir = (!text.is_empty()).then(|| text.into());
    Ok(())
}

#[allow(clippy::unnecessary_wraps, reason = "all setters share one signature")]
fn encrypt_to(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.backups.encrypt_to = (!text.is_empty()).then(|| text.into());
    Ok(())
}

impl Draft {
    /// A full copy holds etcd's keys and the regions, so they cannot be kept in different numbers.
    pub(in crate::flags) fn check_backup_counts(&self) -> Result<(), String> {
        let differs = |count: usize| count != 0 && count != self.backups.keep.get();
        if self.backups.dir.as_deref().is_some_and(is_url)
            && self.backups.regions_keep.is_some_and(differs)
        {
            let why = "a copy in a repository holds etcd's keys and the regions, and --backup-keep \
                       counts both: drop --backup-regions-keep, or set it to 0";
            return Err(why.to_owned());
        }
        Ok(())
    }

    /// Rejects unusable keys before the data directory is touched.
    pub(in crate::flags) fn check_backup_keys(&self) -> Result<(), String> {
        let Some(file) = &self.backups.encrypt_to else { return Ok(()) };
        BackupRecipients::read(file).map_err(|error| format!("--backup-encrypt-to: {error}"))?;
        if self.backups.dir.is_none() && self.backups.archive.to.is_none() {
            let why =
                "--backup-encrypt-to needs --backup-dir or --archive-to: it encrypts only those";
            return Err(why.to_owned());
        }
        Ok(())
    }
}

fn interval(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.backups.interval = human::duration(text)?;
    if draft.backups.interval < BACKUP_INTERVAL_MIN {
        return Err(format!("less than {BACKUP_INTERVAL_MIN:?}"));
    }
    Ok(())
}

fn keep(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    let count: usize = values::number(text)?;
    draft.backups.keep = count.try_into().map_err(|_| "must be at least 1".to_owned())?;
    Ok(())
}

fn regions_keep(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.backups.regions_keep = (!text.is_empty()).then(|| values::number(text)).transpose()?;
    Ok(())
}
