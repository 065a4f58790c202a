//! `backup verify`: restores into scratch space, and compares the result with what was recorded.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use clap::Args;
use quorate_age::BackupIdentities;
use quorate_archive_target::Target;
use quorate_cli_common::{
    CliError,
    datadir::PENDING_REGIONS,
    flags::human,
    progress::{ProgressReporter, ProgressUnit, stages},
};
use quorate_ctl::{
    backup_keys::DecryptionArgs,
    backup_scratch::{check_room, scratch_engine, with_scratch},
    offline::restore::open_keys,
    print::{self, Format},
};
use quorate_etcd_archive::{Catalog, Goal, Leg, Restore};
use quorate_etcd_disk::backup::hash_kv;
use quorate_etcd_kv::{HashKv, Store};
use quorate_host::wall_clock_ms;
use quorate_tikv_backup::{CheckedBackup, RegionArchive};
use tempfile::TempDir;

use super::{
    age,
    choice::{Choice, Wanted, choose},
    copy::SavedCopy,
    report::{Outcome, Report},
    source::Source,
};
use crate::{
    encryption::Decrypt,
    offline::{
        self,
        archive::{
            regions::{self, RegionRestore},
            restore::{self as archive, GoalArgs},
            shown_time,
        },
    },
    region_settings::RegionSettings,
    regions as region_files,
};

const EXAMPLES: &str =
    "Unless you choose a restore point, it checks everything that `quorate backup list` shows.
Exit status: 0 if everything can be restored, 1 if something cannot, 7 if a check could not run.

Examples:
  quorate backup verify snapshot.db
  quorate backup verify s3://saved/prod --decrypt-with backup.key --scratch-dir /var/tmp
  quorate backup verify /srv/backups --to-latest --max-age 15m";

/// The room for a restored state, in sizes of its backup.
pub(super) const STATE_SIZE_FACTOR: u64 = 2;
/// The unreadable objects that are named for one full copy and its changes, or a history's regions.
const NAMED_OBJECTS_MAX: usize = 32;

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::offline) struct VerifyArgs {
    #[arg(help = super::SOURCE_HELP)]
    source: PathBuf,
    #[command(flatten)]
    goal: GoalArgs,
    /// Verify only this full backup. Give its id, or the name that it got from --keep
    #[arg(long, value_name = "NAME", group = "goal", conflicts_with = "history")]
    copy: Option<String>,
    /// Also fail if a cluster's newest backup is older than this, such as 15m or 2d
    #[arg(long, value_name = "DURATION", value_parser = human::duration)]
    max_age: Option<Duration>,
    /// Where to restore; it holds unencrypted data until the command ends [default: $TMPDIR]
    #[arg(long, value_name = "DIR")]
    scratch_dir: Option<PathBuf>,
    /// Accept a file whose hash is missing or wrong, such as a copy of etcd's member/snap/db
    #[arg(long)]
    skip_hash_check: bool,
    #[command(flatten)]
    decryption: DecryptionArgs,
}

struct Verifier<'a> {
    args: &'a VerifyArgs,
    identities: Option<BackupIdentities>,
    scratch: &'a Path,
}

pub(super) fn run(args: VerifyArgs, format: Format) -> Result<(), CliError> {
    let parent = args.scratch_dir.clone().unwrap_or_else(std::env::temp_dir);
    with_scratch(&parent, move |scratch| {
        let verifier = Verifier { args: &args, identities: args.decryption.identities()?, scratch };
        let source = Source::open(&args.source)?;
        let listed_ms = wall_clock_ms();
        let mut report = verifier.source(&source)?;
        if let Some(max_age) = args.max_age {
            let named = args.goal.history.as_deref().or(args.copy.as_deref());
            age::check(&source, named, max_age, listed_ms, &mut report);
        }
        print::show(format, false, &report)?;
        report.exit()
    })
}

impl Verifier<'_> {
    fn source(&self, source: &Source) -> Result<Report> {
        let VerifyArgs { goal, copy, .. } = self.args;
        let history = goal.history.as_deref();
        let copy = copy.as_deref();
        let goal = goal.goal();
        let mut report = Report::default();
        if goal.is_some() || copy.is_some() {
            match choose(source, Wanted { goal, history, copy, owner: None })? {
                Choice::Copy(copy) => self.copy(copy, &mut report),
                Choice::History(target, catalog, goal) => {
                    report.record(catalog.history(), self.restore_point(target, catalog, goal));
                }
            }
            return Ok(report);
        }
        let histories = match history {
            Some(_) => std::slice::from_ref(archive::choose(&source.histories, history)?),
            None => &source.histories,
        };
        for (target, catalog) in source.target.iter().cycle().zip(histories) {
            self.keys_of(target, catalog, &mut report);
            // An earlier history may have been given up before its first full copy.
            let is_newest =
                source.histories.last().map(Catalog::history) == Some(catalog.history());
            let without_copy = if is_newest { Outcome::Failed } else { Outcome::Warning };
            if catalog.stretches().is_empty() {
                report.add(catalog.history(), without_copy, NO_FULL_COPY.to_owned());
            }
            if let Err(error) = self.regions_of(target, catalog, without_copy, &mut report) {
                report.record(catalog.history(), Err(error));
            }
        }
        if history.is_none() {
            for copy in &source.copies {
                self.copy(copy, &mut report);
            }
            for (name, why) in &source.unreadable {
                report.add(name, Outcome::Failed, why.clone());
            }
        }
        Ok(report)
    }

    fn copy(&self, copy: &SavedCopy, report: &mut Report) {
        if copy.is_encrypted && self.identities.is_none() {
            let why = "it is encrypted: give its private key with --decrypt-with FILE";
            return report.add(&copy.name, Outcome::Unchecked, why.to_owned());
        }
        match self.restore_copy(copy) {
            Err(_) if copy.has_expired() => {
                report.add(&copy.name, Outcome::Warning, EXPIRED.into());
            }
            restored => _ = report.record(&copy.name, restored),
        }
        for gap in &copy.gaps {
            report.add(&copy.name, Outcome::Warning, format!("it is incomplete: {gap}"));
        }
        if copy.lacks_regions {
            let why = "no backup of the regions was taken with it: a restore needs --skip-regions";
            report.add(&copy.name, Outcome::Warning, why.to_owned());
        }
    }

    fn restore_copy(&self, copy: &SavedCopy) -> Result<String> {
        // A directory may have backups from before encryption was switched on.
        let decryption = &self.args.decryption.only_if(copy.is_encrypted);
        let (found, _download) = copy.files(decryption, self.scratch, check_room)?;
        let mut details = Vec::new();
        if let Some(file) = &found.keys {
            let database = open_keys(file, decryption, self.args.skip_hash_check)?;
            check_room(self.scratch, database.size_bytes().saturating_mul(STATE_SIZE_FACTOR))?;
            let home = TempDir::new_in(self.scratch)?;
            let engine = scratch_engine(home.path())?;
            let store = offline::load(&database, engine)?;
            let revision = store.revision();
            let recorded = copy.revision;
            if let Some(recorded) = recorded {
                ensure!(revision == recorded, "it restores to revision {revision}, not {recorded}");
            }
            details.push(described(&store)?);
        }
        if let Some(file) = &found.regions {
            details.push(regions_described(&region_files::check(file, decryption)?));
        }
        if let Some(file) = &found.settings {
            RegionSettings::read(file, decryption)?;
        }
        Ok(details.join("; "))
    }

    /// Restores a history to one point, as `backup restore` would.
    fn restore_point(
        &self,
        target: &Arc<dyn Target>,
        catalog: &Catalog,
        goal: Goal,
    ) -> Result<String> {
        let identities = self.identities.as_ref();
        let restore = Restore::plan(&**target, identities, catalog, goal);
        let mut restore = restore.map_err(|error| archive::explain(error, catalog))?;
        let restore_point = restore.restore_point().clone();
        let regions = RegionRestore::plan(target, catalog, &restore_point, goal, false)?;
        let leg = catalog.legs().into_iter().rfind(|leg| leg.base.index <= restore_point.index);
        // The restore reports an unusable manifest, or falls back to an earlier one.
        let base_bytes = leg.and_then(|leg| leg.base_bytes_max(&**target, catalog).ok());
        let keys = self.replay(&mut restore, base_bytes.unwrap_or(0), |_| Ok(()))?;
        let mut details = format!("{}: {keys}", shown_time(restore_point.time_ms));
        if let Some(regions) = regions {
            let home = TempDir::new_in(self.scratch)?;
            regions.write(identities, home.path())?;
            let file = home.path().join(PENDING_REGIONS);
            let checked = region_files::check_written(&file, None)?;
            details = format!("{details}; {}", regions_described(&checked));
        }
        Ok(details)
    }

    fn replay(
        &self,
        restore: &mut Restore<'_>,
        base_bytes: u64,
        compare: impl FnOnce(&Store) -> Result<()>,
    ) -> Result<String> {
        // The download, and the state.
        check_room(self.scratch, base_bytes.saturating_mul(1 + STATE_SIZE_FACTOR))?;
        let home = TempDir::new_in(self.scratch)?;
        let engine = scratch_engine(home.path())?;
        let store = archive::load(restore, self.scratch, engine, &|_| Ok(()))?;
        compare(&store)?;
        described(&store)
    }

    /// Restores each full copy of etcd's keys, and replays its changes up to the next one.
    fn keys_of(&self, target: &Arc<dyn Target>, catalog: &Catalog, report: &mut Report) {
        let name = catalog.history();
        let target = &**target;
        let identities = self.identities.as_ref();
        for leg in catalog.legs() {
            let restored =
                leg.base_bytes_max(target, catalog).map_err(Into::into).and_then(|bytes| {
                    let compare = |store: &Store| Ok(leg.compare(target, catalog, store)?);
                    self.replay(&mut leg.restore(target, identities, catalog), bytes, compare)
                });
            if restored.is_err() && leg.has_expired(target, catalog).unwrap_or(false) {
                report.add(name, Outcome::Warning, format!("{}: {EXPIRED}", span(&leg)));
                continue;
            }
            let first = restored.as_ref().err().map(|error| format!("{error:#}"));
            let restored = restored.map(|end| format!("{}: {end}", span(&leg)));
            match report.record(name, restored.with_context(|| span(&leg))) {
                Outcome::Ok | Outcome::Warning => continue,
                Outcome::Unchecked => return,
                Outcome::Failed => {}
            }
            // The replay has stopped at the first fault.
            for error in leg.unreadable(target, identities, catalog).take(NAMED_OBJECTS_MAX) {
                if !first.as_ref().is_some_and(|it| it.contains(&error.to_string())) {
                    report.record(name, Err(error.into()));
                }
            }
        }
        let stretches = catalog.stretches();
        for (number, gap) in (1..).zip(&stretches).filter(|(_, it)| !it.is_restorable) {
            let from = gap.from.revision;
            let to = gap.to.revision;
            let (outcome, detail) = if number == stretches.len() {
                (Outcome::Failed, "and no full backup follows it")
            } else {
                (Outcome::Warning, "which cannot be restored")
            };
            report.add(name, outcome, format!("a gap from revision {from} to {to}, {detail}"));
        }
    }

    /// Reads all full copies and increments of the regions, and restores to the newest point.
    /// `without_copy` is the outcome for regions that have no full copy.
    fn regions_of(
        &self,
        target: &Arc<dyn Target>,
        catalog: &Catalog,
        without_copy: Outcome,
        report: &mut Report,
    ) -> Result<()> {
        let name = catalog.history();
        let identities = self.identities.as_ref();
        let regions = RegionArchive::new(Arc::clone(target), name, None);
        if !regions.catalog()?.has_regions() || catalog.stretches().is_empty() {
            return Ok(());
        }
        if identities.is_none() && regions.is_encrypted()? {
            let why = "its regions are encrypted: give the private key with --decrypt-with FILE";
            report.add(name, Outcome::Unchecked, why.to_owned());
            return Ok(());
        }
        let progress =
            ProgressReporter::begin("read regions", ProgressUnit::Items("objects"), None);
        let told = |done, total| progress.set(done, total);
        let faults = regions.check_all(identities, NAMED_OBJECTS_MAX, &told);
        for (object, error) in progress.end(faults)? {
            report.record(name, Err(error).with_context(|| format!("read {object}")));
        }
        if let Some(newest) = regions::offers(target, catalog)?.last() {
            let goal = Goal::Time(*newest.times.end());
            report.record(name, self.restore_point(target, catalog, goal));
        } else {
            let has_copy = regions.newest_base()?.is_some();
            let outcome = if has_copy { Outcome::Failed } else { without_copy };
            report.add(name, outcome, "the regions are not restorable".to_owned());
        }
        Ok(())
    }
}

const EXPIRED: &str = "it has expired meanwhile";
const NO_FULL_COPY: &str =
    "it restores nothing: its first full backup is not complete yet, or all of them are lost";

fn span(leg: &Leg) -> String {
    format!("the full backup of {} and its changes", shown_time(leg.base.time_ms))
}

fn described(store: &Store) -> Result<String> {
    let HashKv { hash, hash_revision, .. } = stages::follow(|meter| hash_kv(store, 0, meter))?;
    Ok(format!("revision {hash_revision}, HashKV {hash}"))
}

fn regions_described(backup: &CheckedBackup) -> String {
    let info = backup.info();
    format!("{} keys of regions, checksum {}", info.contents.total().keys, info.checksum)
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;
    use quorate_archive_target::Directory;

    use super::*;

    #[test]
    fn newest_history_without_a_full_copy_fails() {
        let home = tempfile::tempdir().unwrap();
        let grammar = VerifyArgs::augment_args(clap::Command::new("verify"));
        let args = VerifyArgs::from_arg_matches(&grammar.get_matches_from(["verify", "."]));
        let target = Arc::new(Directory::new(home.path().to_owned()));
        let histories = ["old", "new"].map(|name| Catalog::read(&*target, name).unwrap()).into();
        let source = Source { histories, target: Some(target), ..Source::default() };
        let verifier = Verifier { args: &args.unwrap(), identities: None, scratch: home.path() };
        let report = serde_json::to_value(verifier.source(&source).unwrap()).unwrap();
        assert_eq!([0, 1].map(|at| &report["checks"][at]["outcome"]), ["warning", "failed"]);
    }
}
