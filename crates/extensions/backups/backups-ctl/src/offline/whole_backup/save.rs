//! `backup save`: a whole backup from the directories of stopped members and stores.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail, ensure};
use quorate_age::BackupRecipients;
use quorate_cli_common::progress::{ProgressReporter, ProgressUnit, stages};
use quorate_ctl::{
    backup_file::{draft_of, publish},
    offline::import_export::scratch_for,
};
use quorate_duties::BackupPart;
use quorate_etcd_archive::copies::FullCopy;
use quorate_etcd_bft_server::StoppedBftMember;
use quorate_etcd_disk::backup::{MemberLocation, Provenance, StoppedMember};
use quorate_etcd_kv::Store;
use quorate_host::wall_clock_ms;
use quorate_sorted::SharedSort;
use quorate_tikv_api::{StoppedRegions, TikvMachine};
use quorate_tikv_backup::{DataSpace, RegionBackupWriter};
use quorate_tikv_store::StoppedStore;
use quorate_tikv_txn::LockOutcomes;

use super::{directories::StoppedCluster, readable_keys};
use crate::{
    encryption::{BackupSink, write_backup},
    manifest::{BackupManifest, WholeBackup, WholeBackupDraft, shortened},
    region_settings::RegionSettings,
    regions::check_written,
};

/// The settings of a backup of stopped members and stores.
#[derive(Debug)]
pub(in crate::offline) struct StoppedSave<'a> {
    pub(in crate::offline) data_dirs: &'a [PathBuf],
    pub(in crate::offline) allows_incomplete: bool,
    pub(in crate::offline) recipients: Option<&'a BackupRecipients>,
}

impl StoppedSave<'_> {
    /// Writes the backup to a new directory. Returns it, and its cluster, revision and times.
    pub(in crate::offline) fn write_to(&self, dir: &Path) -> Result<(WholeBackup, FullCopy)> {
        let cluster = StoppedCluster::open(self.data_dirs)?;
        let cluster_id = cluster.cluster_id();
        let read_ms = wall_clock_ms();
        let mut facts = FullCopy::default();
        let backup = write(self, cluster, dir, &mut facts)?;
        let time_of = |part| backup.file(part).map_or(0, |_| read_ms);
        let facts = FullCopy {
            cluster_id,
            keys_ms: time_of(BackupPart::Keys),
            regions_ms: time_of(BackupPart::Regions),
            ended_ms: read_ms,
            is_of_stopped: true,
            ..facts
        };
        Ok((backup, facts))
    }
}

/// Sets the position and the timeline in `facts` to those of etcd's keys, if they are saved.
fn write(
    args: &StoppedSave<'_>,
    mut cluster: StoppedCluster,
    dir: &Path,
    facts: &mut FullCopy,
) -> Result<WholeBackup> {
    let recipients = args.recipients;
    let mut draft = WholeBackupDraft::begin(dir, recipients.is_some())?;
    draft.manifest.warnings = [&cluster.member_problems[..], &cluster.store_problems].concat();
    let pending = cluster.pending_regions.iter().map(|path| path.display());
    draft.manifest.gaps.extend(pending.map(|it| format!("the regions in {it} are not loaded yet")));
    let newest = cluster.members.last().map(|(.., member)| member.applied_state());
    if let Some(loader) = newest.and_then(|state| state.unfinished_restore().loader) {
        draft.manifest.gaps.push(format!("member {loader:x} has not loaded the restored regions"));
    }
    let is_damaged = !cluster.member_problems.is_empty();
    if cluster.bft_members.is_empty() && !cluster.bft_states.is_empty() {
        cluster.bft_members = std::mem::take(&mut cluster.bft_states);
        let gap = "etcd's keys are those of the last checkpoint, and may lack later writes";
        draft.manifest.gaps.push(gap.to_owned());
    }
    if let Some(newest) = StoppedBftMember::newest(&cluster.bft_members) {
        let BackupManifest { gaps, warnings, .. } = &mut draft.manifest;
        if let lacking @ 1.. = newest.lacking(&cluster.bft_members) {
            let note = format!(
                "etcd's keys may lack their latest writes: give {lacking} more of the members"
            );
            if is_damaged { gaps } else { warnings }.push(note);
        }
        check_gaps(&draft.manifest, args.allows_incomplete, true)?;
        let path = draft.path_of(BackupPart::Keys);
        let provenance = newest.provenance(&cluster.bft_members, &mut draft.manifest.warnings)?;
        facts.timeline.clone_from(&provenance.timeline);
        write_backup(newest.store(), provenance, &path, recipients)?;
        facts.revision = newest.store().reader().revision();
        facts.index = newest.store().applied().index;
        return draft.publish();
    }
    let has_table = write_keys(cluster.members, is_damaged, recipients, &mut draft, facts);
    let has_regions = cluster.has_stores || has_table == Some(true);

    let (dirs, stores): (Vec<_>, Vec<_>) = cluster.stores.into_iter().unzip();
    let cluster_id = stores.first().map_or(0, |store| store.identity().cluster);
    let progress = ProgressReporter::begin("verify regions", ProgressUnit::Bytes, None);
    let stores = StoppedStore::replay_all(stores, &TikvMachine)?;
    let regions = has_regions.then(|| StoppedRegions::assemble(&stores));
    progress.finish();
    let mut is_damaged = !cluster.store_problems.is_empty();
    for (dir, store) in dirs.iter().zip(&stores) {
        is_damaged |= !store.has_log;
        let problems = store.problems.iter().map(|problem| format!("{}: {problem}", dir.display()));
        draft.manifest.warnings.extend(problems);
    }
    for report in regions.iter().flat_map(|regions| &regions.reports) {
        let BackupManifest { gaps, warnings, .. } = &mut draft.manifest;
        if report.is_loss() || is_damaged { gaps } else { warnings }.push(report.to_string());
    }
    let has_data = has_table.is_some() || !stores.is_empty();
    check_gaps(&draft.manifest, args.allows_incomplete, has_data)?;

    if let Some(regions) = regions.filter(|_| !stores.is_empty()) {
        let path = draft.path_of(BackupPart::Regions);
        write_regions(&regions, cluster_id, &path, recipients, &mut draft.manifest)
            .context("save the regions")?;
        if regions.has_placement() {
            RegionSettings::of_stopped(&regions)?
                .save(&draft.settings_path(), recipients)
                .context("save the regions' settings")?;
        } else {
            let warning =
                "no replica of placement was given: settings and zone rules are not saved";
            draft.manifest.warnings.push(warning.to_owned());
        }
    }
    check_gaps(&draft.manifest, args.allows_incomplete, has_data)?;
    draft.publish()
}

/// Saves etcd's keys from the newest of `members` that can be read. Returns whether its cluster has
/// stores, or `None` if none can be read.
fn write_keys(
    mut members: Vec<(PathBuf, u64, StoppedMember)>,
    mut is_damaged: bool,
    recipients: Option<&BackupRecipients>,
    draft: &mut WholeBackupDraft,
    facts: &mut FullCopy,
) -> Option<bool> {
    let path = draft.path_of(BackupPart::Keys);
    let manifest = &mut draft.manifest;
    let intact = || members.iter().filter(|(.., member)| !member.is_salvaged());
    let newest = intact().next_back().map(|(.., member)| member.last());
    let given: BTreeSet<_> = intact().map(|(_, id, _)| *id).collect();
    // The intact members of a majority have every acknowledged write, so they are tried first.
    if intact().next_back().is_some_and(|(.., member)| member.absent_majority(&given).is_empty()) {
        members.shared_sort_by_key(|(.., member)| !member.is_salvaged());
    }
    let mut save = |store: &Store| {
        let has_table = store.reader().store_table()?.is_some();
        write_backup(store, Provenance::default(), &path, recipients)?;
        let reader = store.reader();
        facts.revision = reader.revision();
        facts.locations = MemberLocation::all(&reader);
        facts.index = reader.applied().index;
        facts.timeline = reader.timeline()?;
        anyhow::Ok(has_table)
    };
    let mut unsaved = Vec::new();
    while let Some((dir, _, mut member)) = members.pop() {
        let absent = member.absent_majority(&given);
        let is_salvaged = member.is_salvaged();
        let is_newest = Some(member.last()) == newest;
        let written = scratch_for(&path, recipients.is_some()).and_then(|(_home, engine)| {
            let copy = stages::follow(|meter| member.copy_if_behind(engine, meter))?;
            save(copy.as_ref().unwrap_or(member.store()))
        });
        let has_table = match written {
            Ok(has_table) => has_table,
            Err(error) => {
                manifest.warnings.push(format!(
                    "etcd's keys in {} cannot be saved whole: {error:#}",
                    dir.display()
                ));
                is_damaged = true;
                unsaved.push((dir, member));
                continue;
            }
        };
        if is_salvaged {
            manifest.gaps.push(format!(
                "etcd's keys are from {}, whose log is damaged: they have revision {}, and may \
                 lack later writes",
                dir.display(),
                facts.revision
            ));
        } else if !is_newest {
            manifest.gaps.push(format!(
                "etcd's keys are from {}, whose log is not the newest",
                dir.display()
            ));
        } else if !absent.is_empty() {
            let absent: Vec<_> = absent.iter().map(|id| format!("{id:x}")).collect();
            let note = format!(
                "etcd's keys may lack their latest writes: also give member {}",
                absent.join(" or ")
            );
            if is_damaged { &mut manifest.gaps } else { &mut manifest.warnings }.push(note);
        }
        return Some(has_table);
    }
    for (dir, mut member) in unsaved {
        let written = scratch_for(&path, recipients.is_some()).and_then(|(_home, engine)| {
            let (store, lost) = readable_keys::copy(&member.applied_state(), engine)?;
            let store = stages::follow(|meter| member.replay(store, meter))?;
            Ok((save(&store)?, lost, store.reader().revision()))
        });
        let Ok((has_table, lost, revision)) = written else { continue };
        manifest.gaps.push(format!(
            "etcd's keys are from the damaged state in {} and its log: they have revision \
             {revision} and no earlier history, and lack {} damaged keys. The log's last writes \
             were applied as if those keys did not exist",
            dir.display(),
            lost.len()
        ));
        if member.is_salvaged() {
            manifest.gaps.push("that log is damaged too, and may lack later writes".to_owned());
        }
        let named = lost.iter().map(|key| format!("the key \"{}\" is lost", key.escape_ascii()));
        manifest.gaps.extend(named);
        return Some(has_table);
    }
    manifest.gaps.push("etcd's keys are missing: no given directory has them".to_owned());
    None
}

fn check_gaps(manifest: &BackupManifest, allows_incomplete: bool, has_data: bool) -> Result<()> {
    let notes = [shortened(manifest.gaps.clone()), shortened(manifest.warnings.clone())].concat();
    let notes = notes.join("\n  ");
    ensure!(has_data, "the directories have no data that can be read:\n  {notes}");
    if !manifest.gaps.is_empty() && !allows_incomplete {
        bail!(
            "the backup would be incomplete:\n  {notes}\nGive more directories with --data-dir, or \
             save the rest with --allow-incomplete"
        );
    }
    Ok(())
}

fn write_regions(
    regions: &StoppedRegions,
    cluster_id: u64,
    path: &Path,
    recipients: Option<&BackupRecipients>,
    manifest: &mut BackupManifest,
) -> Result<()> {
    let draft = draft_of(path)?;
    let mut sink = BackupSink::begin(draft.as_file(), recipients)?;
    let used = regions.highest_used()?;
    let timestamp = regions.timestamp_bound(used)?;
    let mut writer =
        RegionBackupWriter::begin(&mut sink, timestamp, cluster_id, &regions.boundaries)?;
    let progress = ProgressReporter::begin("save regions", ProgressUnit::Bytes, None);
    let mut locks = LockOutcomes::default();
    let saved = regions.read(|state| {
        for space in DataSpace::ALL {
            let push = &mut |key: bytes::Bytes, value: bytes::Bytes, expiry_ms| {
                progress.add((key.len() + value.len()) as u64);
                anyhow::Ok(writer.push(space, key, value, expiry_ms)?)
            };
            if space == DataSpace::Txn {
                locks = state.visit_transactional(push)?;
            } else {
                state.visit_raw(space == DataSpace::RawV2, &space.column_family(), push)?;
            }
        }
        anyhow::Ok(())
    });
    progress.end(saved)?;
    if writer.met_unfinished_restore() {
        manifest
            .gaps
            .push("the regions hold a restore or an import that did not finish".to_owned());
    }
    let LockOutcomes { committed, rolled_back, undecided } = locks;
    if committed + rolled_back > 0 {
        manifest.warnings.push(format!(
            "locks of open transactions are resolved: {committed} committed, {rolled_back} rolled back"
        ));
    }
    if undecided > 0 {
        manifest.gaps.push(format!(
            "{undecided} locked keys keep their earlier values: the outcome is in a missing range"
        ));
    }
    writer.finish(regions.keyspaces(used)?)?;
    check_written(draft.path(), sink.finish()?.as_ref())?;
    publish(draft, path)
}
