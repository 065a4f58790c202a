//! `archive restore`: a base, and the changes after it up to a restore point.

use std::{io::Seek, path::Path, sync::Arc};

use anyhow::{Context, anyhow, bail};
use clap::{ArgGroup, Args};
use quorate_archive_target::Target;
use quorate_cli_common::{
    CliError,
    flags::human,
    progress::{ProgressReporter, ProgressUnit, files::Metered},
};
use quorate_ctl::{
    args::bad_arguments, backup_scratch::Reserve, backup_source::BeforeCompaction,
    offline::restore::RestoreArgs,
};
use quorate_engine::Engine;
use quorate_etcd_archive::{
    Catalog, Error, Goal, Restore,
    lineage::{Ledger, timeline_of},
};
use quorate_etcd_disk::backup::{Database, NewMember};
use quorate_etcd_kv::Store;

use super::{
    descent::Descent,
    list::Listing,
    regions::{RegionRestore, explain_time, keys_time},
    shown_time,
    surroundings::Surroundings,
    unnamed::UnnamedFile,
};
use crate::encryption::Decrypt;
use crate::loader::{Loader, skip_regions};
use crate::offline::backup::restore::compare_archive;

#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("goal").required(true),
    mut_arg("file", |it| it.value_name("TARGET").help("The cluster's --archive-to")),
)]
pub(in crate::offline) struct ArchiveRestoreArgs {
    #[command(flatten)]
    pub(in crate::offline) goal: GoalArgs,
    /// Restore only etcd's keys, although the backup has regions
    #[arg(long)]
    pub(in crate::offline) skip_regions: bool,
    /// Restore the regions even if they are older than the chosen restore point
    #[arg(long, conflicts_with = "skip_regions")]
    pub(in crate::offline) accept_older: bool,
    #[command(flatten)]
    pub(in crate::offline) restore: RestoreArgs,
}

/// The flags that select a moment of a history.
#[derive(Debug, Args)]
pub(in crate::offline) struct GoalArgs {
    /// Point-in-time recovery: restore the last state that had this revision
    #[arg(long, value_name = "REVISION", group = "goal")]
    to_revision: Option<i64>,
    /// Point-in-time recovery: restore the state at this time, such as '2026-03-01 13:30 +01:00' or
    /// 2026-03-01T12:30:00Z
    #[arg(long, value_name = "TIME", group = "goal", value_parser = human::time_ms)]
    to_time: Option<u64>,
    /// Restore the newest state
    #[arg(long, group = "goal")]
    to_latest: bool,
    /// The archive to use, if there are several (a `history` line of `quorate backup list`)
    #[arg(long, value_name = "NAME")]
    pub(in crate::offline) history: Option<String>,
}

impl GoalArgs {
    pub(in crate::offline) fn goal(&self) -> Option<Goal> {
        let named = self.to_revision.map(Goal::Revision).or(self.to_time.map(Goal::Time));
        named.or(self.to_latest.then_some(Goal::Latest))
    }
}

pub(super) fn run(args: &ArchiveRestoreArgs) -> Result<(), CliError> {
    let [url] = args.restore.file.as_slice() else {
        return Err(bad_arguments("archive restore requires exactly one argument"));
    };
    let Some(goal) = args.goal.goal() else {
        return Err(bad_arguments("give --to-revision, --to-time or --to-latest"));
    };
    let member = args.restore.new_member()?;
    let (target, catalogs) = super::open(&url.to_string_lossy())?;
    let mut surroundings = Surroundings::default();
    let ledger = Ledger::read(&*target).context("read the timelines")?;
    surroundings.add_timelines(&ledger);
    surroundings.add_source(Arc::clone(&target));
    let catalog = choose(&catalogs, args.goal.history.as_deref())?;
    // The comparisons list the repository again, and one timeline has no successor.
    if ledger.records().len() > 1 || args.restore.description_file().is_some() {
        compare_archive(args, url, catalog.history(), goal)?;
    }
    let point = RestorePoint { shown: url, target, catalog, goal };
    restore(args, member, point, &surroundings, &|_| Ok(()))
}

/// A goal in one history.
pub(in crate::offline) struct RestorePoint<'a> {
    /// The repository, for messages.
    pub(in crate::offline) shown: &'a Path,
    pub(in crate::offline) target: Arc<dyn Target>,
    pub(in crate::offline) catalog: &'a Catalog,
    pub(in crate::offline) goal: Goal,
}

/// Makes the decisions of a restore that need no data, and sets the bump of `member`. Returns the log index
/// and the description of the state that it would restore.
pub(in crate::offline) fn resolve(
    args: &ArchiveRestoreArgs,
    member: &mut NewMember,
    point: &RestorePoint<'_>,
    surroundings: &Surroundings,
) -> anyhow::Result<(u64, String)> {
    let RestorePoint { target, catalog, goal, .. } = point;
    let identities = args.restore.member.decryption.identities()?;
    let restore = Restore::plan(&**target, identities.as_ref(), catalog, *goal);
    let restore = restore.map_err(|error| explain(error, catalog))?;
    let restore_point = restore.restore_point();
    Descent::plan(surroundings, &restore_point.history, restore_point.revision, member)?;
    let regions = plan_regions(args, &restore, target, catalog, *goal)?;
    let regions_time = regions.map_or_default(|it| format!("\n{}", it.time()));
    Ok((restore_point.index, keys_time(&restore) + &regions_time))
}

/// The regions that come with `restore`. If there are none, it checks that none are lost.
fn plan_regions(
    args: &ArchiveRestoreArgs,
    restore: &Restore<'_>,
    target: &Arc<dyn Target>,
    catalog: &Catalog,
    goal: Goal,
) -> anyhow::Result<Option<RegionRestore>> {
    let plan =
        || RegionRestore::plan(target, catalog, restore.restore_point(), goal, args.accept_older);
    let regions = if args.skip_regions { None } else { plan()? };
    if regions.is_none() {
        args.restore.check_without_regions(restore.had_regions()?, args.skip_regions)?;
    }
    Ok(regions)
}

/// Creates the directory of `member` from a history. `confirm` may refuse its base before that is
/// loaded.
pub(in crate::offline) fn restore(
    args: &ArchiveRestoreArgs,
    mut member: NewMember,
    point: RestorePoint<'_>,
    surroundings: &Surroundings,
    confirm: &dyn Fn(&Database) -> anyhow::Result<()>,
) -> Result<(), CliError> {
    let RestorePoint { shown: url, target, catalog, goal } = point;
    let identities = args.restore.member.decryption.identities()?;
    let restore = Restore::plan(&*target, identities.as_ref(), catalog, goal);
    let mut restore = restore.map_err(|error| explain(error, catalog))?;
    let restore_point = restore.restore_point().clone();
    let history = &restore_point.history;
    let revision = restore_point.revision;
    let time = shown_time(restore_point.time_ms);
    tracing::info!(history, revision, time, "restoring from the archive");
    let data_dir = args.restore.member.data_dir();
    let keys_time = keys_time(&restore);
    let descent = Descent::plan(surroundings, history, revision, &mut member)?;
    let parent = timeline_of(&*target, history).context("read the timeline's record")?;
    let timeline = surroundings.timeline(parent.as_ref(), history);
    let regions = plan_regions(args, &restore, &target, catalog, goal)?;
    let descent = descent.with_regions(regions.as_ref().map(|it| it.source.clone()));
    let had_regions =
        regions.is_some() || restore.had_regions().map_err(anyhow::Error::new)? == Some(true);
    let mut load = |engine| {
        // A Byzantine-safe member does not archive.
        if !args.restore.is_for_bft() {
            descent.write(&data_dir)?;
        }
        load(&mut restore, &data_dir, engine, confirm)
    };
    if args.skip_regions {
        skip_regions(&mut member);
    }
    let Some(regions) = regions else {
        args.restore.make_member(url, member, timeline, had_regions, load)?;
        return Ok(quorate_cli_common::output::line(format_args!("{keys_time}"))?);
    };
    if args.restore.is_for_bft() {
        return Err(bad_arguments(
            "the archive has regions, which --consensus bft does not serve: add --skip-regions",
        ));
    }
    args.restore.check_level_for_regions()?;
    let loader = Loader::appoint(&mut member)?;
    args.restore.make_member(url, member, timeline, had_regions, |engine| {
        loader.prepare(&data_dir, || regions.write(identities.as_ref(), &data_dir))?;
        load(engine)
    })?;
    Ok(quorate_cli_common::output::line(format_args!(
        "{keys_time}\n{}",
        regions.summary(&loader.name)
    ))?)
}

/// The base is copied to the data directory, where its plaintext belongs.
pub(in crate::offline) fn load(
    restore: &mut Restore<'_>,
    data_dir: &Path,
    engine: Box<dyn Engine>,
    confirm: &dyn Fn(&Database) -> anyhow::Result<()>,
) -> anyhow::Result<Store> {
    load_observed(restore, data_dir, engine, confirm, &mut |_| Ok(()))
}

/// Like [`load`], for a caller that reads the changes before they are compacted.
pub(in crate::offline) fn load_observed(
    restore: &mut Restore<'_>,
    data_dir: &Path,
    engine: Box<dyn Engine>,
    confirm: &dyn Fn(&Database) -> anyhow::Result<()>,
    observe: BeforeCompaction<'_>,
) -> anyhow::Result<Store> {
    let copy = UnnamedFile::create_in(data_dir)
        .with_context(|| format!("make a temporary file in {}", data_dir.display()))?;
    let progress = ProgressReporter::begin("download full backup", ProgressUnit::Bytes, None);
    let mut file = copy.file();
    let clear = |_: &mut _| copy.file().set_len(0).and_then(|()| copy.file().rewind());
    let base = restore.download_into(&mut Reserve::of_restore(data_dir).guard(&mut file), clear);
    let mut reached = progress.end(base)?.revision;
    let database = Database::open_backup(&Metered(copy), Path::new(UnnamedFile::PATH))?;
    confirm(&database)?;
    let mut store = quorate_ctl::offline::load(&database, engine)?;
    drop(database);
    let revisions = restore.restore_point().revision.abs_diff(reached);
    let progress = ProgressReporter::begin(
        "replay changes",
        ProgressUnit::Items("revisions"),
        Some(revisions),
    );
    let tell = &mut |revision: i64| {
        progress.add(revision.abs_diff(std::mem::replace(&mut reached, revision)));
    };
    let replayed = restore.replay_observed(&mut store, tell, observe);
    progress.end(replayed)?;
    Ok(store)
}

/// The named history, or the only one. One without a range counts, since it may be the newest.
pub(in crate::offline) fn choose<'a>(
    catalogs: &'a [Catalog],
    name: Option<&str>,
) -> anyhow::Result<&'a Catalog> {
    let is_meant = |catalog: &&Catalog| name.is_none_or(|name| catalog.history() == name);
    let problem = match (catalogs.iter().filter(is_meant).collect::<Vec<_>>().as_slice(), name) {
        ([only], _) => return Ok(only),
        (_, Some(name)) => format!("the target has no archive {name:?}"),
        (_, None) => "the target has several archives: choose one with --history; \
                      `quorate backup list` shows where each comes from"
            .to_owned(),
    };
    bail!("{problem}\n{}", Listing::of(catalogs))
}

pub(in crate::offline) fn explain(error: Error, catalog: &Catalog) -> anyhow::Error {
    if let Some(refusal) = explain_time(&error) {
        return anyhow!(refusal);
    }
    if !matches!(error, Error::NotCovered | Error::EndsInGap) {
        return error.into();
    }
    let listing = Listing::of(std::slice::from_ref(catalog));
    anyhow!(
        "{error}: choose a revision or a time in a restorable range, or another --history\n{listing}"
    )
}
