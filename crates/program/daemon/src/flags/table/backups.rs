//! The flags of backups on a schedule, which etcd does not have.

use std::time::Duration;

use quorate_age::BackupRecipients;
use quorate_cli_common::flags::values::{self, ValueError};

use super::{Effect, Flag, Kind};
use crate::flags::settings::Draft;

/// Backups are named by the second.
const BACKUP_INTERVAL_MIN: Duration = Duration::from_secs(1);

pub(super) const FLAGS: &[Flag] = &[
    Flag {
        name: "backup-dir",
        default: "''",
        kind: Kind::Text,
        effect: Effect::Set(dir, "Where verified backups are written; none without it."),
    },
    Flag {
        name: "backup-interval",
        default: "'1h'",
        kind: Kind::Duration,
        effect: Effect::Set(interval, "Time from one backup to the next."),
    },
    Flag {
        name: "backup-encrypt-to",
        default: "''",
        kind: Kind::Text,
        effect: Effect::Set(encrypt_to, "File of the public keys that backups are encrypted to."),
    },
    Flag {
        name: "backup-keep",
        default: "'24'",
        kind: Kind::Text,
        effect: Effect::Set(keep, "How many backups of this member are kept."),
    },
    Flag {
        name: "backup-regions-keep",
        default: "''",
        kind: Kind::Text,
        effect: Effect::Set(
            regions_keep,
            "How many backups of regions are kept, if not --backup-keep; 0 takes none.",
        ),
    },
];

#[allow(clippy::unnecessary_wraps, reason = "all setters have the type of those that can fail")]
fn dir(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.backups.dir = (!text.is_empty()).then(|| text.into());
    Ok(())
}

#[allow(clippy::unnecessary_wraps, reason = "all setters have the type of those that can fail")]
fn encrypt_to(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.backups.encrypt_to = (!text.is_empty()).then(|| text.into());
    Ok(())
}

impl Draft {
    /// Refuses keys that cannot be used, before the data directory is touched.
    pub(in crate::flags) fn check_backup_keys(&self) -> Result<(), String> {
        let Some(file) = &self.backups.encrypt_to else { return Ok(()) };
        BackupRecipients::read(file).map_err(|error| format!("--backup-encrypt-to: {error}"))?;
        if self.backups.dir.is_none() {
            let why = "--backup-encrypt-to needs --backup-dir: it encrypts only scheduled backups";
            return Err(why.to_owned());
        }
        Ok(())
    }
}

fn interval(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.backups.interval = values::duration(text)?;
    if draft.backups.interval < BACKUP_INTERVAL_MIN {
        return Err(format!("less than {BACKUP_INTERVAL_MIN:?}"));
    }
    Ok(())
}

fn keep(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    let count: usize = values::number(text)?;
    draft.backups.keep = count.try_into().map_err(|_| "at least one is kept".to_owned())?;
    Ok(())
}

fn regions_keep(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.backups.regions_keep = (!text.is_empty()).then(|| values::number(text)).transpose()?;
    Ok(())
}
