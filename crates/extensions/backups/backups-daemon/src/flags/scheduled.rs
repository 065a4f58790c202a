//! Flags for scheduled backups.

use std::{path::Path, time::Duration};

use quorate_age::BackupRecipients;
use quorate_archive_target::TargetUrl;
use quorate_cli_common::flags::{
    human,
    values::{self, ValueError},
};

use quorate_daemon::flags::table::{Draft, Flag, Modes, Protects, duration, text};

use super::schedule;
use crate::BackupSchedule;

/// Backup names have a resolution of one second.
const BACKUP_INTERVAL_MIN: Duration = Duration::from_secs(1);

pub(crate) const FLAGS: &[Flag] = &[
    text(
        "backup-dir",
        "DIR",
        "''",
        Modes::MEMBERS,
        Protects::Data,
        dir,
        "Write verified full backups to this directory, or to the repository at this URL: a \
         bucket, or file:///PATH. Without it, no backups are scheduled.",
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
    .needs(&["backup-dir"])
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
    .needs(&["backup-dir"])
    .retention()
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
    .needs(&["backup-dir"])
    .retention()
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
    .needs(&["backup-dir", "archive-to"])
    .per_member()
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
    schedule(draft).dir = (!text.is_empty()).then(|| text.into());
    Ok(())
}

#[allow(clippy::unnecessary_wraps, reason = "all setters share one signature")]
fn encrypt_to(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    schedule(draft).encrypt_to = (!text.is_empty()).then(|| text.into());
    Ok(())
}

impl BackupSchedule {
    /// A full copy holds etcd's keys and the regions, so they cannot be kept in different numbers.
    pub(crate) fn check_counts(&self) -> Result<(), String> {
        let differs = |count: usize| count != 0 && count != self.keep.get();
        if self.dir.as_deref().is_some_and(is_url) && self.regions_keep.is_some_and(differs) {
            let why = "a full backup in a repository holds etcd's keys and the regions, and \
                       --backup-keep counts both: drop --backup-regions-keep, or set it to 0";
            return Err(why.to_owned());
        }
        Ok(())
    }

    /// Rejects unusable keys before the data directory is touched.
    pub(crate) fn check_keys(&self) -> Result<(), String> {
        let Some(file) = &self.encrypt_to else { return Ok(()) };
        BackupRecipients::read(file).map_err(|error| format!("--backup-encrypt-to: {error}"))?;
        if self.dir.is_none() && self.archive.to.is_none() {
            let why =
                "--backup-encrypt-to needs --backup-dir or --archive-to: it encrypts only those";
            return Err(why.to_owned());
        }
        Ok(())
    }
}

fn interval(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    schedule(draft).interval = human::duration(text)?;
    if schedule(draft).interval < BACKUP_INTERVAL_MIN {
        return Err(format!("less than {BACKUP_INTERVAL_MIN:?}"));
    }
    Ok(())
}

fn keep(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    let count: usize = values::number(text)?;
    schedule(draft).keep = count.try_into().map_err(|_| "must be at least 1".to_owned())?;
    Ok(())
}

fn regions_keep(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    schedule(draft).regions_keep = (!text.is_empty()).then(|| values::number(text)).transpose()?;
    Ok(())
}
