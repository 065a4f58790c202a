//! Creates a new member's directory from the files of a full copy, like `snapshot restore`.
//!
//! One member's directory also gets a copy of the regions, which its server writes into the new
//! cluster. Every host picks the same member, so the command is the same on all.

use std::path::{Path, PathBuf};

use quorate_cli_common::{
    CliError,
    datadir::{PENDING_REGIONS, PENDING_SETTINGS},
    output,
};
use quorate_ctl::{
    args::bad_arguments,
    offline::{load, restore::RestoreArgs},
};
use quorate_duties::BackupPart;
use quorate_etcd_disk::backup::{Database, NewMember};
use quorate_etcd_kv::{Store, Timeline};

use crate::{
    loader::{Loader, leave_file},
    manifest::WholeBackup,
    offline::archive::descent::Descent,
    region_settings::RegionSettings,
    regions,
};

/// The files of one restore point.
#[derive(Clone, Debug, Default)]
pub(in crate::offline) struct BackupFiles {
    pub(in crate::offline) keys: Option<PathBuf>,
    pub(in crate::offline) regions: Option<PathBuf>,
    /// The regions' settings and zone rules.
    pub(in crate::offline) settings: Option<PathBuf>,
}

impl BackupFiles {
    pub(in crate::offline) fn of(backup: &WholeBackup) -> Self {
        let keys = backup.file(BackupPart::Keys);
        let regions = backup.file(BackupPart::Regions);
        Self { keys, regions, settings: backup.settings_file() }
    }

    pub(in crate::offline) fn alone(part: BackupPart, path: &Path) -> Self {
        let file = |own| (own == part).then(|| path.to_owned());
        Self { keys: file(BackupPart::Keys), regions: file(BackupPart::Regions), settings: None }
    }
}

/// Creates the directory of `member` from `files`, which messages call `name`. `database` is the
/// file of etcd's keys.
pub(in crate::offline) fn restore(
    args: &RestoreArgs,
    mut member: NewMember,
    name: &Path,
    files: &BackupFiles,
    database: Option<&Database>,
    descent: Option<&Descent>,
    timeline: Timeline,
) -> Result<(), CliError> {
    let data_dir = args.member.data_dir();
    let regions = files.regions.as_ref();
    if regions.is_some() && args.is_for_bft() {
        return Err(bad_arguments(
            "the backup has regions, which --consensus bft does not serve: add --skip-regions",
        ));
    }
    if regions.is_some() {
        args.check_level_for_regions()?;
    }
    let regions = regions.map(|file| regions::check(file, &args.member.decryption)).transpose()?;
    let settings = files.settings.as_ref().filter(|_| regions.is_some());
    let settings =
        settings.map(|it| RegionSettings::read(it, &args.member.decryption)).transpose()?;
    let loader = regions.is_some().then(|| Loader::appoint(&mut member)).transpose()?;
    let had_regions = regions.is_some() || database.and_then(Database::had_regions) == Some(true);
    args.make_member(name, member, timeline, had_regions, |engine| {
        descent.map_or(Ok(()), |descent| descent.write(&data_dir))?;
        if let Some((regions, loader)) = regions.zip(loader.as_ref()) {
            loader.prepare(&data_dir, || {
                leave_file(&mut regions.into_plaintext()?, &data_dir, PENDING_REGIONS)?;
                let Some(settings) = &settings else { return Ok(()) };
                leave_file(&mut settings.to_json()?.as_slice(), &data_dir, PENDING_SETTINGS)
            })?;
        }
        match database {
            Some(database) => load(database, engine),
            None => Ok(Store::open(engine)?),
        }
    })?;
    output::line(format_args!("Restored {} into {}", name.display(), data_dir.display()))?;
    if let Some(loader) = loader {
        output::line(format_args!(
            "Start all members with --tikv. Member {} then loads the regions, and `quorate ctl \
             doctor` reports restore-unfinished until they are verified.",
            loader.name
        ))?;
    }
    if settings.is_some_and(|settings| settings.has_rules()) {
        output::line(format_args!(
            "The backup's zone rules are restored too: give the stores their zones with \
             --tikv-labels, or replace the rules with `quorate ctl place`."
        ))?;
    }
    Ok(())
}
