//! `quorate archive`: lists and restores a continuous backup.

pub(super) mod descent;
mod list;
pub(super) mod regions;
pub(super) mod restore;
pub(super) mod surroundings;
mod unnamed;

use std::sync::Arc;

use anyhow::{Context, anyhow, ensure};
use clap::Subcommand;
use quorate_archive_target::{Target, TargetUrl};
use quorate_cli_common::CliError;
use quorate_ctl::print::{self, Format};
use quorate_etcd_archive::{Catalog, histories};

pub(super) use quorate_ctl::print::shown_time;

#[derive(Debug, Subcommand)]
pub(super) enum ArchiveVerb {
    /// Print the revisions and times that can be restored, and the gaps between them
    List {
        /// The cluster's --archive-to
        target: String,
    },
    /// Restore a revision or a time into the data directory of a new cluster's member
    Restore(Box<restore::ArchiveRestoreArgs>),
}

pub(super) fn run(verb: ArchiveVerb, format: Format) -> Result<(), CliError> {
    match verb {
        ArchiveVerb::List { target } => {
            let (target, catalogs) = open(&target)?;
            print::show(format, false, &list::Listing::of(&catalogs).with_regions(&target)?)
        }
        ArchiveVerb::Restore(args) => restore::run(&args),
    }
}

/// Opens a target, and lists its histories.
fn open(url: &str) -> anyhow::Result<(Arc<dyn Target>, Vec<Catalog>)> {
    let target = TargetUrl::parse(url).map_err(|why| anyhow!(why))?.open()?;
    let read = |history: &String| Catalog::read(&*target, history);
    let catalogs: Vec<_> = histories(&*target)
        .and_then(|histories| histories.iter().map(read).collect())
        .with_context(|| format!("list {url}"))?;
    ensure!(!catalogs.is_empty(), "{url} holds no archive: give the cluster's --archive-to");
    Ok((target, catalogs))
}
