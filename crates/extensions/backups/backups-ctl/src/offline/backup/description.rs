//! Refuses a `--description` that is older than one which a repository knows of.
//!
//! The restored backup shows only the description of its own time. The repository's records show
//! the newest. For a lineage without a record, as release 0.5.0 leaves it, the newest backup does.

use std::{collections::BTreeSet, os::unix::fs::PermissionsExt, path::Path};

use anyhow::{Context, Result};
use quorate_age::BackupIdentities;
use quorate_archive_target::{Directory, Target, TargetUrl};
use quorate_cli_common::output;
use quorate_ctl::{backup_source::Reach, offline::restore::RestoreArgs};
use quorate_description::{Declaration, Record, SavedRecord};
use quorate_etcd_archive::{
    ClusterLabel, Goal,
    descriptions::DescriptionName,
    lineage::{Backup, LOOSE_FILES_FOLDER, Owner},
};
use quorate_vfs::{RealVfs, Vfs};

use super::{
    choice::{Choice, Wanted, choose},
    keys,
    source::Source,
};
use crate::encryption::Decrypt;

/// The backup that is about to be restored.
#[derive(Clone, Copy)]
pub(super) struct Restored<'a> {
    /// `None` for a file outside any repository.
    pub(super) backup: Option<&'a Backup>,
    /// It is restored up to its end, so the restore itself compares with its last record.
    pub(super) is_whole: bool,
    /// A dry run reads no backup.
    pub(super) is_dry: bool,
}

/// Checks `--description` against the records at `places`. `sources` are those of them that have
/// backups.
pub(super) fn check(
    args: &RestoreArgs,
    places: &[&Path],
    sources: &[&Source],
    restored: Restored<'_>,
) -> Result<()> {
    let Some(file) = args.description_file() else { return Ok(()) };
    let declared = quorate_setup_ctl::read(file)?;
    let token = &declared.record.token;
    let identities = args.member.decryption.identities()?;
    let mut saved = Vec::new();
    for place in places.iter().filter(|it| !it.is_file()) {
        if let Err(error) = read_records(place, token, identities.as_ref(), &mut saved) {
            warn(&error);
        }
    }
    let lineage = restored.backup.map_or(0, Backup::lineage);
    declared.check_saved(&saved, lineage)?;
    if restored.is_dry {
        return Ok(());
    }
    let recorded: BTreeSet<_> = saved.iter().map(|it| it.lineage).collect();
    // The configuration may name the source in another spelling.
    let mut read = BTreeSet::new();
    for source in sources {
        let backups = unrecorded(source, token, &recorded, restored).into_iter();
        for backup in backups.filter(|it| read.insert((&it.name, it.end.index))) {
            args.check_vacant()?;
            saved.extend(read_backup(args, &declared, source, backup)?);
        }
    }
    Ok(declared.check_saved(&saved, lineage)?)
}

/// Adds the newest records at `place`. A lineage gets all of its records or none.
fn read_records(
    place: &Path,
    token: &str,
    identities: Option<&BackupIdentities>,
    saved: &mut Vec<SavedRecord>,
) -> Result<()> {
    let url = crate::upload::location(place)?;
    let mut read = |target: &dyn Target| -> Result<()> {
        let get = |name: &DescriptionName| -> Result<SavedRecord> {
            let record = Record::from_json(&name.get(target, identities)?);
            let record = record.context("it has a later format: use the release that wrote it")?;
            Ok(SavedRecord { lineage: name.lineage, record })
        };
        for names in DescriptionName::newest(target, token)?.chunk_by(|a, b| a.lineage == b.lineage)
        {
            match names.iter().map(get).collect::<Result<Vec<_>>>() {
                Ok(records) => saved.extend(records),
                Err(error) => warn(&error.context(format!("read a description in {url}"))),
            }
        }
        Ok(())
    };
    let context = || format!("list the descriptions in {url}");
    if let TargetUrl::Directory(dir) = &url {
        read(&Directory::new(dir.join(LOOSE_FILES_FOLDER))).with_context(context)?;
    }
    read(&*url.open()?).with_context(context)
}

/// The backups that alone show the newest description of their lineages.
fn unrecorded<'s>(
    source: &'s Source,
    token: &str,
    recorded: &BTreeSet<u64>,
    restored: Restored<'_>,
) -> Vec<&'s Backup> {
    let label = ClusterLabel { token: token.to_owned(), ..ClusterLabel::default() };
    let mut newest = source.inventory.newest_of_lineages(&Owner { label, cluster_id: 0 });
    // The backups without a timeline are older than the timelines that an upgrade has begun.
    if newest.len() > 1 && restored.backup.is_none_or(|it| it.timeline.is_some()) {
        newest.remove(&0);
    }
    let is_restored = |backup: &Backup| {
        restored.is_whole
            && restored.backup.is_some_and(|it| it.name == backup.name && it.end == backup.end)
    };
    newest
        .into_values()
        .filter(|it| !recorded.contains(&it.lineage()) && !is_restored(it))
        .collect()
}

/// The records in a backup. Damage only warns, since it may be why an earlier one is restored.
fn read_backup(
    args: &RestoreArgs,
    declared: &Declaration,
    source: &Source,
    backup: &Backup,
) -> Result<Vec<SavedRecord>> {
    let lineage = backup.lineage();
    match load_records(args, source, backup) {
        Ok(records) => {
            return Ok(records.into_iter().map(|record| SavedRecord { lineage, record }).collect());
        }
        Err(error) if is_wrong_key(&error) => declared.check_undecrypted(lineage)?,
        Err(error) => warn(&error.context(format!("read the newest backup, {}", backup.name))),
    }
    Ok(Vec::new())
}

/// Loads the backup below the new data directory, where its plaintext belongs.
fn load_records(args: &RestoreArgs, source: &Source, backup: &Backup) -> Result<Vec<Record>> {
    let data_dir = args.member.data_dir();
    let context = || format!("make a directory in {}", data_dir.display());
    RealVfs.create_dir_all(&data_dir).with_context(context)?;
    let private = PermissionsExt::from_mode(0o700);
    let scratch = tempfile::Builder::new().permissions(private).tempdir_in(&data_dir);
    let scratch = scratch.with_context(context)?;
    let name = Some(backup.name.as_str());
    let wanted = if backup.is_history {
        // An archive that ends in a gap has no latest state.
        let goal = backup.ranges.last().map(|[_, to]| Goal::Revision(to.revision));
        Wanted { goal, history: name, ..Wanted::default() }
    } else {
        Wanted { copy: name, ..Wanted::default() }
    };
    let decryption = &args.member.decryption;
    let keys = match choose(source, wanted)? {
        Choice::History(target, catalog, goal) => {
            let reach = Reach::State(Some(goal));
            keys::of_history(decryption, &**target, catalog, reach, scratch.path(), &mut |_| Ok(()))
        }
        Choice::Copy(copy) => keys::of_copy(decryption, copy, scratch.path()).map(|it| it.0),
    }?;
    Ok(Record::stored_in(keys.store.reader().auth()))
}

pub(super) fn is_wrong_key(error: &anyhow::Error) -> bool {
    error.chain().any(|it| matches!(it.downcast_ref(), Some(quorate_age::Error::WrongKey)))
}

fn warn(error: &anyhow::Error) {
    output::complain(format_args!(
        "Warning: {error:#}. So --description may be outdated without a refusal: make sure that it \
         is from the newest directory of `quorate init`"
    ));
}
