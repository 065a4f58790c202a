//! `archive restore`: a base, and the changes after it up to a moment.

use std::path::Path;

use anyhow::{Context, anyhow, bail};
use clap::{ArgGroup, Args};
use quorate_cli_common::{
    CliError,
    progress::{ProgressReporter, ProgressUnit, files::Metered},
};
use quorate_engine::Engine;
use quorate_etcd_archive::{Catalog, Error, Goal, Restore};
use quorate_etcd_disk::backup::Database;
use quorate_etcd_kv::Store;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{list::Listing, regions::RegionRestore, shown_time, unnamed::UnnamedFile};
use crate::{args::bad_arguments, offline::restore::RestoreArgs};

#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("goal").required(true),
    mut_arg("file", |it| it.value_name("TARGET").help("The cluster's --archive-to")),
)]
pub(in crate::offline) struct ArchiveRestoreArgs {
    /// Restore the last state that had this revision
    #[arg(long, value_name = "REVISION", group = "goal")]
    to_revision: Option<i64>,
    /// Restore the state at this time, such as 2026-03-01T12:30:00Z
    #[arg(long, value_name = "TIME", group = "goal", value_parser = time_ms)]
    to_time: Option<u64>,
    /// Restore the newest archived state
    #[arg(long, group = "goal")]
    to_latest: bool,
    /// The history to restore, if the target has several (see `quorate archive list`)
    #[arg(long, value_name = "NAME")]
    history: Option<String>,
    /// Restore only etcd's keys, although the archive has regions
    #[arg(long)]
    skip_regions: bool,
    #[command(flatten)]
    restore: RestoreArgs,
}

pub(super) fn run(args: &ArchiveRestoreArgs) -> Result<(), CliError> {
    let [url] = args.restore.file.as_slice() else {
        return Err(bad_arguments("archive restore requires exactly one argument"));
    };
    let member = args.restore.new_member()?;
    let identities = args.restore.member.decryption.identities()?;
    let (target, catalogs) = super::open(&url.to_string_lossy())?;
    let catalog = choose(&catalogs, args.history.as_deref())?;
    let goal = args.to_revision.map(Goal::Revision).or(args.to_time.map(Goal::Time));
    let goal = goal.unwrap_or(Goal::Latest);
    let restore = Restore::plan(&*target, identities.as_ref(), catalog, goal);
    let mut restore = restore.map_err(|error| explain(error, catalog))?;
    let moment = restore.moment().clone();
    let (history, revision, time) = (&moment.history, moment.revision, shown_time(moment.time_ms));
    tracing::info!(history, revision, time, "restoring from the archive");
    let data_dir = args.restore.member.data_dir();
    let plan = || RegionRestore::plan(&target, catalog, moment.time_ms, goal);
    let Some(regions) = (if args.skip_regions { None } else { plan()? }) else {
        return Ok(args
            .restore
            .make_member(url, member, |engine| load(&mut restore, &data_dir, engine))?);
    };
    if args.restore.is_for_bft() {
        return Err(bad_arguments(
            "the archive has regions, which --consensus bft does not serve: add --skip-regions",
        ));
    }
    args.restore.check_level_for_regions()?;
    let loader = member.identity.members.values().find(|it| !it.id.is_witness());
    let loader = loader.map(|it| (it.name.clone(), it.id == member.identity.me));
    let (loader, is_loader) = loader.context("--initial-cluster has no member with data")?;
    args.restore.make_member(url, member, |engine| {
        if is_loader {
            regions.write(identities.as_ref(), &data_dir)?;
        }
        load(&mut restore, &data_dir, engine)
    })?;
    Ok(quorate_cli_common::output::line(format_args!("{}", regions.summary(&loader)))?)
}

/// The base is copied to the data directory, where its plaintext belongs.
fn load(
    restore: &mut Restore<'_>,
    data_dir: &Path,
    engine: Box<dyn Engine>,
) -> anyhow::Result<Store> {
    let copy = UnnamedFile::create_in(data_dir)
        .with_context(|| format!("make a temporary file in {}", data_dir.display()))?;
    let progress = ProgressReporter::begin("download full copy", ProgressUnit::Bytes, None);
    let mut reached = progress.end(restore.download(copy.file()))?.revision;
    let database = Database::open_backup(&Metered(copy), Path::new(UnnamedFile::PATH))?;
    let mut store = crate::offline::load(&database, engine)?;
    drop(database);
    let revisions = restore.moment().revision.abs_diff(reached);
    let progress = ProgressReporter::begin(
        "replay changes",
        ProgressUnit::Items("revisions"),
        Some(revisions),
    );
    let tell = &mut |revision: i64| {
        progress.add(revision.abs_diff(std::mem::replace(&mut reached, revision)));
    };
    let replayed = restore.replay(&mut store, tell);
    progress.end(replayed)?;
    Ok(store)
}

/// The named history, or the only one. One without a range counts, since it may be the newest.
fn choose<'a>(catalogs: &'a [Catalog], name: Option<&str>) -> anyhow::Result<&'a Catalog> {
    let is_meant = |catalog: &&Catalog| name.is_none_or(|name| catalog.history() == name);
    let problem = match (catalogs.iter().filter(is_meant).collect::<Vec<_>>().as_slice(), name) {
        ([only], _) => return Ok(only),
        (_, Some(name)) => format!("the target has no history {name:?}"),
        (_, None) => "the target has several histories: choose one with --history".to_owned(),
    };
    bail!("{problem}\n{}", Listing::of(catalogs))
}

fn explain(error: Error, catalog: &Catalog) -> anyhow::Error {
    if !matches!(error, Error::NotCovered | Error::EndsInGap) {
        return error.into();
    }
    let listing = Listing::of(std::slice::from_ref(catalog));
    anyhow!("{error}: choose a revision or a time in a restorable range\n{listing}")
}

fn time_ms(text: &str) -> Result<u64, String> {
    let time = OffsetDateTime::parse(text, &Rfc3339)
        .map_err(|_| "expected a time with its zone, such as 2026-03-01T12:30:00Z".to_owned())?;
    u64::try_from(time.unix_timestamp_nanos() / 1_000_000).map_err(|_| "before 1970".to_owned())
}
