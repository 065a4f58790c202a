//! `backup list`: the restore points that a source offers. It reads names and manifests, and needs
//! no key.

use std::{path::PathBuf, sync::Arc};

use anyhow::Result;
use clap::Args;
use quorate_archive_target::Target;
use quorate_cli_common::{go, output::listed};
use quorate_ctl::print::{Answer, Lines, Table};
use quorate_duties::BackupPart;
use quorate_etcd_archive::{
    Catalog, ClusterLabel, HistoryRecord, Offer, Stretch,
    lineage::{Ledger, Standing},
};
use quorate_etcd_kv::{Timeline, TimelineId};
use serde::Serialize;

use super::{copy::SavedCopy, source::Source};
use crate::offline::archive::{regions, shown_time};

const EXAMPLES: &str = "Examples:
  quorate backup list /srv/backups
  quorate backup list s3://saved/prod -w json";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::offline) struct ListArgs {
    #[arg(help = super::SOURCE_HELP)]
    source: PathBuf,
}

#[derive(Serialize)]
pub(super) struct Listing {
    histories: Vec<History>,
    copies: Vec<CopyRow>,
    unreadable: Vec<Unreadable>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct History {
    name: String,
    cluster: Option<Cluster>,
    timeline: Option<TimelineRow>,
    /// `None` for a history of release 0.2.0.
    lineage: Option<LineageRow>,
    is_forked: bool,
    has_regions: bool,
    /// A word that differs after each archived change of etcd's keys, leases or users.
    last_change: Option<String>,
    /// The restore points that cover all of the cluster's APIs.
    moments: Vec<Range>,
    /// The revisions to which etcd's keys restore, even if no time or regions go with them.
    keys: Vec<Range>,
    /// Each lies between its ends.
    gaps: Vec<Range>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct LineageRow {
    members: Vec<String>,
    keys: u64,
    parent: Option<ParentRow>,
    #[serde(skip)]
    text: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ParentRow {
    history: String,
    revision: i64,
    is_restore: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Range {
    from_time: String,
    to_time: String,
    from_revision: Option<i64>,
    to_revision: Option<i64>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CopyRow {
    name: String,
    keep: Option<String>,
    time: Option<String>,
    keys_time: Option<String>,
    regions_time: Option<String>,
    is_of_stopped: bool,
    revision: Option<i64>,
    cluster_id: Option<String>,
    cluster: Option<Cluster>,
    timeline: Option<TimelineRow>,
    parts: Vec<BackupPart>,
    size_bytes: u64,
    is_encrypted: bool,
    gaps: Vec<String>,
    warnings: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Cluster {
    id: String,
    token: String,
    members: Vec<String>,
    peer_urls: Vec<String>,
    #[serde(skip)]
    text: String,
}

impl Cluster {
    fn of(id: Option<u64>, label: ClusterLabel) -> Option<Self> {
        let id = format!("{:x}", id?);
        let text = format!("cluster {id}{label}");
        Some(Self {
            id,
            token: label.token,
            members: label.names,
            peer_urls: label.peer_urls,
            text,
        })
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TimelineRow {
    id: String,
    parent: Option<String>,
    /// Its role for a restore that names no backup.
    standing: &'static str,
}

impl TimelineRow {
    fn of(ledger: &Ledger, id: TimelineId) -> Option<Self> {
        let timeline = ledger.timeline(id)?;
        // A timeline has several tokens if its cluster's was changed.
        let standing_for = |token: &str| match ledger
            .standing(&Timeline { token: token.to_owned(), ..timeline.clone() })
        {
            Standing::Production => (3, "production"),
            Standing::Disputed(_)
                if ledger.contenders(token).contains(&id) && ledger.may_be_production(id) =>
            {
                (2, "disputed")
            }
            Standing::Disputed(_) => (1, "superseded"),
            Standing::Overruled => (0, "overruled"),
        };
        let best = ledger.tokens_of(id).into_iter().map(standing_for).max();
        let standing = best.map_or("drill", |(_, word)| word);
        Some(Self {
            id: id.to_string(),
            parent: timeline.parent.map(|it| it.to_string()),
            standing,
        })
    }

    fn simple(&self, out: &mut Lines) {
        out.line(format_args!("  timeline {}: {}", self.id, self.standing));
    }
}

#[derive(Serialize)]
struct Unreadable {
    name: String,
    error: String,
}

pub(super) fn run(args: &ListArgs) -> Result<Listing> {
    let Source { target, histories, copies, mut records, mut unreadable, inventory, .. } =
        Source::open(&args.source)?;
    let timeline = |name: &str| TimelineRow::of(&inventory.ledger, inventory.get(name)?.timeline?);
    let mut rows = Vec::new();
    for (target, catalog) in target.iter().cycle().zip(&histories) {
        match History::read(target, catalog, records.remove(catalog.history())) {
            Ok(row) => rows.push(History { timeline: timeline(catalog.history()), ..row }),
            Err(error) => unreadable.push((catalog.history().to_owned(), format!("{error:#}"))),
        }
    }
    Ok(Listing {
        histories: rows,
        copies: copies.into_iter().map(|copy| CopyRow::of(timeline(&copy.name), copy)).collect(),
        unreadable: unreadable
            .into_iter()
            .map(|(name, error)| Unreadable { name, error })
            .collect(),
    })
}

impl History {
    fn read(
        target: &Arc<dyn Target>,
        catalog: &Catalog,
        lineage: Option<HistoryRecord>,
    ) -> Result<Self> {
        let name = catalog.history();
        let (keys, gaps): (Vec<Stretch>, _) =
            catalog.stretches().into_iter().partition(|it| it.is_restorable);
        let last_change =
            keys.last().map(|Stretch { to, .. }| match catalog.last_mark(&**target) {
                Some(mark) => format!("{}-{mark:08x}", to.revision),
                None => format!("{}@{}", to.revision, to.index),
            });
        Ok(Self {
            last_change,
            name: name.to_owned(),
            cluster: Cluster::of(
                catalog.cluster_id(),
                lineage.as_ref().map_or_default(HistoryRecord::label),
            ),
            lineage: lineage.map(LineageRow::of),
            timeline: None,
            is_forked: catalog.is_forked(),
            has_regions: regions::stretches(target, name)?.is_some(),
            moments: regions::offers(target, catalog)?.iter().map(Range::of_offer).collect(),
            keys: keys.iter().map(Range::of_stretch).collect(),
            gaps: gaps.iter().map(Range::of_stretch).collect(),
        })
    }

    /// The ranges with their labels. Those of etcd's keys are left out if they add nothing.
    fn rows(&self) -> impl Iterator<Item = (&'static str, &Range)> {
        let adds = |own: &&Range| self.moments.iter().all(|it| it.revisions() != own.revisions());
        let moments = self.moments.iter().map(|range| ("restorable", range));
        let keys = self.keys.iter().filter(adds).map(|range| ("keys only", range));
        moments.chain(keys).chain(self.gaps.iter().map(|range| ("gap", range)))
    }

    fn simple(&self, out: &mut Lines) {
        let parts = if self.has_regions { "keys, regions" } else { "keys" };
        out.line(format_args!("history {}: {parts}", self.name));
        if let Some(lineage) = &self.lineage {
            out.line(format_args!("  {}", lineage.text));
        }
        if let Some(cluster) = &self.cluster {
            out.line(format_args!("  {}", cluster.text));
        }
        self.timeline.iter().for_each(|timeline| timeline.simple(out));
        if self.keys.is_empty() {
            out.line("  nothing is restorable: its first full backup is not complete");
        }
        for (kind, range) in self.rows() {
            let revisions = range.revisions().map(|it| format!("  revision {it}"));
            let Range { from_time, to_time, .. } = range;
            let revisions = revisions.unwrap_or_default();
            out.line(format_args!("  {kind:10}  {from_time} to {to_time}{revisions}"));
        }
        if self.is_forked {
            out.line("  ends at a fork: a clone of its cluster wrote to it too");
        }
    }
}

impl LineageRow {
    fn of(lineage: HistoryRecord) -> Self {
        let text = lineage.to_string();
        let parent = lineage.parent.map(|it| ParentRow {
            history: it.history,
            revision: it.revision,
            is_restore: it.is_restore,
        });
        Self { members: lineage.members, keys: lineage.keys, parent, text }
    }
}

impl Range {
    fn of_offer(Offer { times, revisions }: &Offer) -> Self {
        Self {
            from_time: shown_time(*times.start()),
            to_time: shown_time(*times.end()),
            from_revision: revisions.as_ref().map(|it| *it.start()),
            to_revision: revisions.as_ref().map(|it| *it.end()),
        }
    }

    fn of_stretch(Stretch { from, to, .. }: &Stretch) -> Self {
        Self {
            from_time: shown_time(from.time_ms),
            to_time: shown_time(to.time_ms),
            from_revision: Some(from.revision),
            to_revision: Some(to.revision),
        }
    }

    fn revisions(&self) -> Option<String> {
        Some(format!("{} to {}", self.from_revision?, self.to_revision?))
    }
}

impl CopyRow {
    fn of(timeline: Option<TimelineRow>, copy: SavedCopy) -> Self {
        let mut gaps = copy.gaps;
        gaps.extend(
            copy.lacks_regions.then(|| "no backup of the regions was taken with it".into()),
        );
        Self {
            name: copy.name,
            keep: copy.keep,
            time: copy.time_ms.map(shown_time),
            keys_time: copy.keys_ms.map(shown_time),
            regions_time: copy.regions_ms.map(shown_time),
            is_of_stopped: copy.is_of_stopped,
            revision: copy.revision,
            cluster_id: copy.cluster_id.map(|id| format!("{id:x}")),
            cluster: Cluster::of(copy.cluster_id, copy.label),
            timeline,
            parts: copy.parts,
            size_bytes: copy.size_bytes,
            is_encrypted: copy.is_encrypted,
            gaps,
            warnings: copy.warnings,
        }
    }

    fn simple(&self, out: &mut Lines) {
        let part = |part: &BackupPart| match part {
            BackupPart::Keys => "keys".to_owned(),
            BackupPart::Regions => "regions".to_owned(),
        };
        let facts = [
            Some(go::size(self.size_bytes)),
            self.is_encrypted.then(|| "encrypted".to_owned()),
            self.is_of_stopped.then(|| "of stopped members".to_owned()),
            self.keep.as_ref().map(|name| format!("kept as {name}")),
        ];
        let facts: Vec<_> =
            self.parts.iter().map(part).chain(facts.into_iter().flatten()).collect();
        out.line(format_args!("copy {}: {}", self.name, facts.join(", ")));
        if let Some(time) = &self.time {
            let revision = self.revision.map_or_default(|it| format!("  revision {it}"));
            out.line(format_args!("  restorable  {time}{revision}"));
        }
        if let Some(cluster) = &self.cluster {
            out.line(format_args!("  {}", cluster.text));
        }
        self.timeline.iter().for_each(|timeline| timeline.simple(out));
        for gap in &self.gaps {
            out.line(format_args!("  gap: {gap}"));
        }
        for warning in &self.warnings {
            out.line(format_args!("  warning: {warning}"));
        }
    }
}

impl Listing {
    /// The cells of [`COLUMNS`].
    fn rows(&self) -> impl Iterator<Item = Vec<String>> {
        let id = |cluster: &Option<Cluster>| listed(cluster.iter().map(|it| &it.id));
        let ranges = self.histories.iter().flat_map(move |history| {
            history.rows().map(move |(kind, range)| {
                let from = range.from_time.clone();
                let to = range.to_time.clone();
                let revisions = range.revisions().unwrap_or_default();
                vec![
                    history.name.clone(),
                    kind.to_owned(),
                    from,
                    to,
                    revisions,
                    id(&history.cluster),
                ]
            })
        });
        let copies = self.copies.iter().map(move |copy| {
            let kind = match &copy.keep {
                _ if !copy.gaps.is_empty() => "incomplete copy".to_owned(),
                Some(name) => format!("copy, kept as {name}"),
                None => "copy".to_owned(),
            };
            let time = copy.time.clone().unwrap_or_default();
            vec![
                copy.name.clone(),
                kind,
                time.clone(),
                time,
                listed(copy.revision),
                id(&copy.cluster),
            ]
        });
        let unreadable = self.unreadable.iter().map(|it| {
            [it.name.as_str(), "unreadable copy", "", "", "", ""].map(str::to_owned).into()
        });
        ranges.chain(copies).chain(unreadable)
    }
}

/// The table's headings, and the names of the same fields.
const COLUMNS: [(&str, &str); 6] = [
    ("NAME", "Name"),
    ("KIND", "Kind"),
    ("FROM", "From"),
    ("TO", "To"),
    ("REVISIONS", "Revisions"),
    ("CLUSTER", "Cluster"),
];

impl Answer for Listing {
    fn simple(&self, out: &mut Lines) {
        for history in &self.histories {
            history.simple(out);
        }
        for copy in &self.copies {
            copy.simple(out);
        }
        for Unreadable { name, error } in &self.unreadable {
            out.line(format_args!("copy {name}: not restorable, since {error}"));
        }
    }

    fn fields(&self, out: &mut Lines) {
        for ((_, name), cell) in self.rows().flat_map(|row| COLUMNS.into_iter().zip(row)) {
            out.quoted(name, cell.as_bytes());
        }
    }

    fn json(&self) -> impl Serialize {
        self
    }

    fn table(&self) -> Option<Table> {
        Some(Table::new(&COLUMNS.map(|(heading, _)| heading), self.rows()))
    }
}
